# shellcheck shell=bash
# Part of tests/run: installs the packages and programs that the checks need.

# Installs the given Debian packages if they are missing. A user needs sudo without a password for that.
need() {
  local missing=() as_root=()
  # A library can be installed for several architectures.
  for package; do
    dpkg-query -W -f '${Architecture} ${db:Status-Status}\n' "$package" 2>/dev/null |
      grep -qxE "($(dpkg --print-architecture)|all) installed" || missing+=("$package")
  done
  ((${#missing[@]})) || return 0
  say "installing ${missing[*]}"
  [ "$(id -u)" = 0 ] || as_root=(sudo --non-interactive)
  "${as_root[@]}" true 2>/dev/null ||
    { echo "these Debian packages are missing; install them as root: ${missing[*]}" >&2; exit 1; }
  "${as_root[@]}" apt-get update -qq
  "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive \
    apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null
}

need_root() { [ "$(id -u)" = 0 ] || { echo "$1 need root" >&2; exit 1; }; }

# Installs the packages that a lab of hosts and the clients in the tests need.
need_hosts() {
  need gcc make pkg-config libseccomp-dev nftables iptables iproute2 busybox-static \
    procps util-linux curl openssl tini python3 tcpdump apache2-utils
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

need_nextest() { need_cargo nextest 0.9.132; }

need_deny() { need_cargo deny 0.19.0; }

# Installs today's docker CLI, buildx and compose, which Debian 12 does not have.
need_build_clients() {
  SHOAL_BUILD_CLIENTS=$(from_conda docker-cli=29.5.2 docker-buildx=0.34.1 docker-compose=5.5.1)
  export SHOAL_BUILD_CLIENTS
}

need_cosign() {
  SHOAL_COSIGN=$(from_conda cosign=3.0.4)/bin/cosign
  export SHOAL_COSIGN
}

need_syft() {
  SHOAL_SYFT=$(from_conda syft=1.44.0)/bin/syft
  export SHOAL_SYFT
}

need_restic() {
  SHOAL_RESTIC=$(from_conda restic=0.18.1 rclone)/bin
  export SHOAL_RESTIC
}

need_podman() {
  SHOAL_PODMAN=$(from_conda podman=5.8.2 crun runc)
  export SHOAL_PODMAN
}

need_traefik() {
  SHOAL_TRAEFIK=$(from_conda traefik=3.7.1)/bin/traefik
  export SHOAL_TRAEFIK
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

# Installs the pinned tools for the dashboard's scripts. They work with Node.js 18, which Debian 12 has.
need_script_tools() {
  has npm || need nodejs npm
  if ! cmp --silent deploy/dashboard/{,node_modules/}package-lock.json; then
    say "installing the tools for the dashboard"
    (cd deploy/dashboard && npm ci --include dev --no-audit --no-fund --loglevel error)
    cp deploy/dashboard/{,node_modules/}package-lock.json
  fi
}

need_socket_io() {
  has npm || need nodejs npm
  SHOAL_SOCKET_IO=$(target_folder)/tools/socket.io-4.8.4
  export SHOAL_SOCKET_IO
  [ ! -e "$SHOAL_SOCKET_IO/complete" ] || return 0
  say "installing socket.io"
  mkdir -p "$SHOAL_SOCKET_IO"
  npm install --prefix "$SHOAL_SOCKET_IO" --ignore-scripts --no-audit --no-fund --loglevel error socket.io{,-client}@4.8.4
  touch "$SHOAL_SOCKET_IO/complete"
}

need_browser() {
  need chromium
  need_script_tools
}

# Prints the dependencies of Debian packages whose names match a pattern: dependencies PATTERN PACKAGE...
dependencies() { LC_ALL=C apt-cache depends "${@:2}" | sed -n 's/^ *Depends: //p' | grep -E "$1" | sort -u; }

# Unpacks PostgreSQL, nginx and Prometheus for the tests, and installs only their libraries. Installing the
# packages themselves would start the servers on this machine.
need_servers() {
  local postgres packages libraries file
  SHOAL_SERVERS=$(target_folder)/tools/servers
  export SHOAL_SERVERS
  if [[ ! -e $SHOAL_SERVERS/complete || ! -e $SHOAL_SERVERS/usr/bin/promtool ]]; then
    say "unpacking PostgreSQL, nginx and Prometheus"
    apt-get update -qq
    postgres=$(dependencies '^postgresql-[0-9]+$' postgresql)
    packages=("$postgres" "${postgres/-/-client-}" nginx prometheus)
    # Since Debian 13, promtool has a package of its own.
    ! apt-cache show promtool 2>/dev/null | grep -q ^Package || packages+=(promtool)
    rm -rf "$SHOAL_SERVERS"
    mkdir -p "$SHOAL_SERVERS"
    (cd "$SHOAL_SERVERS" && apt-get download -qq "${packages[@]}")
    for file in "$SHOAL_SERVERS"/*.deb; do dpkg-deb --extract "$file" "$SHOAL_SERVERS"; done
    # Only PostgreSQL's optional compiler of queries needs LLVM, which is large. Only Prometheus' pages need libjs.
    dependencies '^z?lib' "${packages[@]}" | grep -vE 'llvm|^libjs' >"$SHOAL_SERVERS/libraries"
    touch "$SHOAL_SERVERS/complete"
  fi
  mapfile -t libraries <"$SHOAL_SERVERS/libraries"
  need redis-tools "${libraries[@]}"
}

# Unpacks etcd. Installing its package would start it on this machine.
need_etcd() {
  local folder
  folder=$(target_folder)/tools/etcd
  export SHOAL_ETCD=$folder/usr/bin/etcd
  [ ! -x "$SHOAL_ETCD" ] || return 0
  say "unpacking etcd"
  apt-get update -qq
  mkdir -p "$folder"
  (cd "$folder" && apt-get download -qq etcd-server && dpkg-deb --extract etcd-server_*.deb .)
}

# Unpacks sshd, for the same reason.
need_sshd() {
  local libraries
  SHOAL_OPENSSH=$(target_folder)/tools/openssh
  export SHOAL_OPENSSH
  if [ ! -x "$SHOAL_OPENSSH/usr/sbin/sshd" ]; then
    say "unpacking sshd"
    apt-get update -qq
    mkdir -p "$SHOAL_OPENSSH"
    (cd "$SHOAL_OPENSSH" && apt-get download -qq openssh-server && dpkg-deb --extract openssh-server_*.deb .)
  fi
  mapfile -t libraries < <(dependencies '^z?lib' openssh-server)
  need openssh-client "${libraries[@]}"
}

# Unpacks Debian's Pebble, an ACME server for tests, into two folders. The one of this system may lack renewal
# information (RFC 9773), as that of Debian 12 does. The one of Debian unstable has it, and needs only libc.
need_pebble() {
  local folder mirror
  folder=$(target_folder)/tools/pebble
  export SHOAL_PEBBLE=$folder/unstable/usr/bin/pebble SHOAL_SYSTEM_PEBBLE=$folder/system/usr/bin/pebble
  [[ ! -x $SHOAL_PEBBLE || ! -x $SHOAL_SYSTEM_PEBBLE ]] || return 0
  say "unpacking Pebble"
  need debian-archive-keyring
  apt-get update -qq
  rm -rf "$folder"
  mkdir -p "$folder"/{system,unstable,apt/lists/partial}
  (cd "$folder/system" && apt-get download -qq pebble && dpkg-deb --extract pebble_*.deb .)

  # shellcheck disable=SC2016 # apt expands the variable
  mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' 'Origin: Debian' | sed -n '/security/!p' | sed -n 1p)
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] ${mirror:-http://deb.debian.org/debian} sid main" >"$folder/apt/sources.list"
  # With lists of its own, apt never offers these packages to the machine.
  local apt=(apt-get -qq -o "Dir::Etc::SourceList=$folder/apt/sources.list" -o Dir::Etc::SourceParts=-
    -o "Dir::State::Lists=$folder/apt/lists" -o "Dir::Cache=$folder/apt" -o Acquire::Languages=none)
  "${apt[@]}" update
  (cd "$folder/unstable" && "${apt[@]}" download pebble && dpkg-deb --extract pebble_*.deb .)
  rm -rf "$folder/apt"
}

need_live() {
  need_root "the live tests"
  need_hosts
  # docker.io provides dockerd for comparisons and a second version of docker's command line.
  need runc docker.io docker-registry skopeo umoci podman containerd criu git golang-cfssl wireguard-go wireguard-tools
  need e2fsprogs xfsprogs keepalived
  need_servers
  need_pebble
  need_sshd
  need sudo
  need_python_clients
  need_browser
  need_socket_io
  if has micromamba; then
    need liblog4j2-java
    need_syft
    need_build_clients
    need_cosign
    need_traefik
    need_restic
  fi
}
