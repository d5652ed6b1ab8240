# For networks without multicast, whose provider moves the address on request.
services:
  keepalived:
    configs: [{source: claim, target: /claim.sh}]
    secrets: [provider_token]
    environment:
      PEERS: ${PEERS:?list the own addresses of all nodes that may hold the address}
      PROVIDER_URL: ${PROVIDER_URL:?}
      CLAIM_EVERY: ${CLAIM_EVERY:-60}
      NODE: "{{.Node.Hostname}}"

configs:
  claim: {file: claim.sh}

secrets:
  provider_token: {environment: PROVIDER_TOKEN}
