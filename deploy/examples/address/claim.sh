#!/bin/sh
# Asks the provider to send the address to this node. Adapt the request to your provider's API.
set -eu
# On the command line, every user of the node could read the token.
echo "Authorization: Bearer $(cat /run/secrets/provider_token)" |
  curl -fsS --max-time 5 --retry 3 --retry-all-errors -H @- -X POST "$PROVIDER_URL?address=$ADDRESS&server=$NODE"
