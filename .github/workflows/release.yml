# Publishes a release for each tag such as v0.6.0. Its address is that of the repository in which this runs.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
env:
  ADDRESS: ${{ github.server_url }}/${{ github.repository }}/releases/download/${{ github.ref_name }}
  SHOAL_ARCHITECTURE: amd64 arm64
  SHOAL_GIT_COMMIT: ${{ github.sha }}

jobs:
  check:
    uses: ./.github/workflows/check.yml

  linux:
    runs-on: ubuntu-latest
    # The programs must start with the glibc of Debian 12 and Ubuntu 22.04.
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v4
      - name: Check that the tag names the version
        run: grep -qx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Install the compilers
        run: |
          dpkg --add-architecture arm64
          apt-get update
          apt-get install -y gcc-aarch64-linux-gnu libseccomp-dev libseccomp-dev:arm64 qemu-user
          rustup target add aarch64-unknown-linux-gnu
      - run: deploy/release "$ADDRESS" files
      - uses: actions/upload-artifact@v4
        with: { name: linux, path: files }

  macos:
    needs: [check, linux]
    runs-on: macos-latest
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with: { name: linux, path: files }
      - name: Install the compilers
        run: |
          rustup toolchain install 1.95 --profile minimal --target x86_64-apple-darwin,aarch64-apple-darwin
          rustup default 1.95
      - run: deploy/release "$ADDRESS" files
      - name: Check that the client starts
        run: files/shoal-client-darwin-arm64 --version
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          gh release create "$GITHUB_REF_NAME" files/* --verify-tag --notes "curl -fsSL $ADDRESS/install.sh | sh"
