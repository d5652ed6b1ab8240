#!/usr/bin/env bash
# Delivers the folder app as an image of the given name. The first step that fails ends the run.
set -euo pipefail
export IMAGE=${1:?usage: pipeline.sh IMAGE}

shoal build --quiet --tag "$IMAGE" app
shoal image scan --fail-on high "$IMAGE"
shoal push --quiet "$IMAGE"
shoal image sign --key cosign.key "$IMAGE"
shoal --context production stack deploy shop
