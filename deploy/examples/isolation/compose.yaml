x-greedy: &greedy
  image: busybox:1.37
  init: true
  entrypoint: sh /greedy.sh
  volumes: ["./greedy.sh:/greedy.sh:ro"]

services:
  processor:
    <<: *greedy
    command: compute
    cpus: 0.05

  memory:
    <<: *greedy
    command: allocate 64M
    mem_limit: 32m
    # The sum of memory and swap, so the container gets no swap.
    memswap_limit: 32m

  disk:
    <<: *greedy
    command: write
    profiles: [disk]
    # The program overwrites this device. Never name a disk that holds data.
    devices: ["${SCRATCH_DISK:-/dev/null}:/dev/scratch"]
    blkio_config:
      device_write_bps:
        - {path: "${SCRATCH_DISK:-/dev/null}", rate: 1mb}

  network:
    <<: *greedy
    command: download
    labels:
      shoal.limit-bandwidth: 8mbit
    depends_on:
      files: {condition: service_healthy}

  # The server for the download has no limits.
  files:
    image: busybox:1.37
    init: true
    command: sh -c 'truncate -s 3M /tmp/large; exec httpd -f -h /tmp'
    healthcheck: {test: "wget -q --spider http://127.0.0.1/large", interval: 1s, retries: 30}
