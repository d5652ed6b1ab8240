# Checks each pull request. release.yml runs this, too, before it publishes.
name: check
on:
  pull_request:
  workflow_call:
permissions:
  contents: read
env:
  # Everything is compiled once, and nobody debugs these programs. Both settings also spare the runner's disk.
  CARGO_INCREMENTAL: 0
  CARGO_PROFILE_DEV_DEBUG: false

jobs:
  fast:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - name: Install the compiler
        run: |
          rustup toolchain install 1.95 --profile minimal --component clippy,rustfmt
          rustup default 1.95
      - run: tests/run fast
      - run: tests/run advisories
