#!/bin/sh
# Installs Shoal's client from a release, on Linux or macOS. Needs curl.
#   sh install.sh [ADDRESS]           installs the client as "shoal". A release's own copy knows its address.
#   sh install.sh --whole [ADDRESS]   installs the whole program instead, on Linux
#   SHOAL_INSTALL_DIR=FOLDER          default: /usr/local/bin if you may write there, or else ~/.local/bin
set -eu

# deploy/release fills this in.
own_address=

fail() {
  printf 'install.sh: %s\n' "$*" >&2
  exit 1
}

# Prints the name of the release's file for this machine.
file_name() {
  case $(uname -m) in
    x86_64 | amd64) architecture=amd64 ;;
    aarch64 | arm64) architecture=arm64 ;;
    *) fail "there is no program for the processor $(uname -m)" ;;
  esac
  case $(uname -s):$kind in
    Linux:whole) echo "shoal-$architecture" ;;
    Linux:client) echo "shoal-client-linux-$architecture" ;;
    Darwin:client) echo "shoal-client-darwin-$architecture" ;;
    *) fail "there is no such program for $(uname -s); on Windows, use WSL" ;;
  esac
}

download() {
  curl --fail --silent --show-error --location --proto =https --proto-redir =https --retry 2 \
    --connect-timeout 20 --speed-limit 1 --speed-time 60 --output "$work/$1" "$address/$1" ||
    fail "cannot download $address/$1"
}

digest() {
  if command -v sha256sum >/dev/null; then sha256sum; else shasum -a 256; fi <"$1" | cut -d' ' -f1
}

# A script that has arrived in part must do nothing, so the work begins in the last line.
main() {
  kind=client
  [ "${1:-}" != --whole ] || { kind=whole && shift; }
  address=${1:-$own_address}
  address=${address%/}
  case $address in
    https://*) ;;
    *) fail "name the address of a release, which begins with https://" ;;
  esac
  command -v curl >/dev/null || fail "curl is missing"
  name=$(file_name)

  folder=${SHOAL_INSTALL_DIR:-/usr/local/bin}
  [ -n "${SHOAL_INSTALL_DIR:-}" ] || [ -w "$folder" ] || folder=$HOME/.local/bin
  if grep -qs "^ExecStart=$folder/shoal " /etc/systemd/system/shoal.service; then
    fail "$folder/shoal is this machine's daemon: set SHOAL_INSTALL_DIR, and run 'swarm upgrade' from there"
  fi

  # In the same folder, the new file replaces the old one in one step.
  mkdir -p "$folder"
  work=$(mktemp -d "$folder/.shoal.XXXXXX")
  trap 'rm -rf "$work"' EXIT
  trap 'exit 1' HUP INT TERM
  download SHA256SUMS
  wanted=$(tr -d '\r*' <"$work/SHA256SUMS" | awk -v name="$name" '$2 == name { print $1 }')
  [ -n "$wanted" ] || fail "the release has no $name"
  download "$name"
  [ "$(digest "$work/$name")" = "$wanted" ] || fail "$name is damaged: its digest is not that in SHA256SUMS"
  chmod 755 "$work/$name"
  version=$("$work/$name" --version) || fail "the program does not start on this machine"
  mv -f "$work/$name" "$folder/shoal"

  echo "Installed $version as $folder/shoal."
  [ "$(command -v shoal)" = "$folder/shoal" ] || echo "Put its folder first in your PATH: export PATH=\"$folder:\$PATH\""
}

main "$@"
