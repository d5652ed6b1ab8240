#!/usr/bin/env bash
# Requests pages until tcpdump has recorded 300 packets between this node and others, and looks for
# the pages' text in the record.
set -euo pipefail
record=$(mktemp)
trap 'rm "$record"' EXIT

# Plain overlay networks use the first port, and encrypted ones the second.
timeout 30 tcpdump -i eth0 -nA --immediate-mode -c 300 'udp port (4789 or 7946)' &>"$record" &
while kill -0 $! 2>/dev/null; do
  curl -fsS --max-time 2 -o /dev/null http://127.0.0.1:8002/
done
wait $! || { tail -n 3 "$record" >&2 && exit 1; }

if grep -q 'served by' "$record"; then
  echo "the pages are readable on the wire"
else
  echo "no page is readable on the wire"
fi
