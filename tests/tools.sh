# shellcheck shell=bash
# Part of tests/run: installs the packages and programs that the checks need.

# Installs the given Debian packages if they are missing.
need() {
  local missing=()
  # A library can be installed for several architectures.
  for package; do
    dpkg-query -W -f '${Architecture} ${db:Status-Status}\n' "$package" 2>/dev/null |
      grep -qxE "($(dpkg --print-architecture)|all) installed" || missing+=("$package")
  done
  ((${#missing[@]})) || return 0
  say "installing ${missing[*]}"
  [ "$(id -u)" = 0 ] || { echo "these Debian packages are missing; install them as root: ${missing[*]}" >&2; exit 1; }
  apt-get update -qq
  DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null
}

need_root() { [ "$(id -u)" = 0 ] || { echo "$1 need root" >&2; exit 1; }; }

# Installs the packages that a lab of hosts and the clients in the tests need.
need_hosts() {
  need gcc make pkg-config libseccomp-dev nftables iptables iproute2 busybox-static \
    procps util-linux curl openssl tini python3
}

need_compilers() { need gcc g++ make pkg-config libseccomp-dev; }

has() { command -v "$1" >/dev/null; }

# Prints a folder that has these packages of conda-forge. Other versions get another folder.
from_conda() {
  local folder
  folder=$(target_folder)/tools/$(cksum <<<"$*" | cut -d' ' -f1)
  if [ ! -e "$folder/complete" ]; then
    say "installing $*" >&2
    rm -rf "$folder"
    micromamba create --yes --quiet --prefix "$folder" --channel conda-forge "$@" >/dev/null || return
    touch "$folder/complete"
  fi
  echo "$folder"
}

# Installs a command of cargo, unless that version or a later one is there: need_cargo COMMAND VERSION.
# Compiling it takes minutes, so that is done only where micromamba is missing.
need_cargo() {
  local folder present
  present=$(cargo "$1" --version 2>/dev/null | awk 'NR == 1 { print $2 }') || true
  dpkg --compare-versions "$present" lt "$2" || return 0
  if has micromamba; then
    folder=$(from_conda "cargo-$1=$2")
  else
    say "installing cargo-$1"
    folder=$(target_folder)/tools/cargo
    cargo install --debug --locked --quiet --root "$folder" "cargo-$1@$2"
  fi
  PATH=$folder/bin:$PATH
}

# Installs today's docker CLI, buildx and compose, which Debian 12 does not have.
need_build_clients() {
  SHOAL_BUILD_CLIENTS=$(from_conda docker-cli=29.5.2 docker-buildx=0.34.1 docker-compose=5.5.1)
  export SHOAL_BUILD_CLIENTS
}

need_python_clients() {
  need python3-venv
  local folder
  folder=$(target_folder)/tools/python
  export SHOAL_PYTHON=$folder/bin/python
  if ! cmp --silent {tests,"$folder"}/requirements.txt; then
    say "installing clients for Python"
    /usr/bin/python3 -m venv --clear "$folder"
    "$folder/bin/pip" install --quiet --requirement tests/requirements.txt
    cp tests/requirements.txt "$folder"
  fi
}

need_live() {
  need_root "the live tests"
  need_hosts
  # docker.io provides dockerd for comparisons and a second version of docker's command line.
  need runc docker.io docker-registry skopeo umoci podman containerd criu git redis-tools golang-cfssl
  need_python_clients
  if has micromamba; then need_build_clients; fi
}
