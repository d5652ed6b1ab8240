# shellcheck shell=bash
# Part of tests/run: builds the tests, runs those that this machine can run, and counts the results.

passed=0 failed=0 skips=()

# Builds every program and test with clippy as the compiler, because a separate run of clippy would
# analyse each crate again. It always selects all crates: another selection has other features of the
# dependencies, and cargo would compile everything again.
whole() { SHOAL_NO_PIE=1 RUSTC_WORKSPACE_WRAPPER=clippy-driver cargo "$@" --workspace --locked; }

need_units() {
  need_compilers
  # A unit test compares the order of versions with this library of pip.
  need python3-packaging
  # rsync judges the copies of volumes, and Python writes to their mapped files.
  need rsync python3
}

build() {
  need_units
  say "build"
  whole build --all-targets
  # The debug build shares its parts with the tests, and it stops when a number overflows.
  SHOAL_BINARY=$(realpath "${SHOAL_BINARY:-$(target_folder)/debug/shoal}")
  export SHOAL_BINARY
}

# Makes a release of the debug build, which the live tests publish on a test host.
build_release() {
  SHOAL_TEST_RELEASE=$(target_folder)/test-release
  export SHOAL_TEST_RELEASE
  [ ! "$SHOAL_TEST_RELEASE/SHA256SUMS" -nt "$SHOAL_BINARY" ] || return 0
  say "release for the tests"
  SHOAL_NO_PIE=1 RUSTC_WORKSPACE_WRAPPER=clippy-driver SHOAL_CLIENT_BUILD="--workspace --bins --test live" \
    SHOAL_GLIBC=$(getconf GNU_LIBC_VERSION | cut -d' ' -f2) DPKG_DEB_COMPRESSOR_TYPE=none \
    deploy/release https://releases.test/v1 "$SHOAL_TEST_RELEASE" >/dev/null
}

# Builds the tests while their packages are installed, and starts a command beside both: prepare_live COMMAND...
prepare_live() {
  local installing
  need_root "the live tests"
  need_units
  cargo fetch --locked --quiet
  mkdir -p "$(target_folder)"
  "$@"
  need_live &
  installing=$!
  build
  build_release
  wait "$installing"
  # Everything is there now, but the variables were set in another process.
  need_live
}

# Runs a command as one test: step NAME COMMAND...
step() {
  say "$1"
  if "${@:2}"; then ((++passed)); else echo "FAILED: $1" && ((++failed)); fi
}

# Adds the last numbers before "passed" and "failed" in a log: count LOG EXIT-STATUS
count() {
  local line bad=0
  line=$(grep -E '^( +Summary .* run: )?[0-9]+ passed' "$1" | tail -n 1) || true
  [[ ! $line =~ ([0-9]+)\ passed ]] || passed=$((passed + BASH_REMATCH[1]))
  [[ ! $line =~ ([0-9]+)\ failed ]] || bad=${BASH_REMATCH[1]}
  [[ ! $line =~ ([0-9]+)\ timed\ out ]] || bad=$((bad + BASH_REMATCH[1]))
  # A runner that crashes prints no numbers.
  failed=$((failed + (bad ? bad : $2 != 0)))
}

# Notes the tests that nextest lists for these arguments as skipped: note_skips REASON ARGUMENTS...
note_skips() {
  local names name
  names=$(whole nextest list --cargo-quiet --color never --message-format oneline "${@:2}")
  [ -n "$names" ] || return 0
  while read -r name; do skips+=("$name: $1"); done <<<"$names"
}

# Takes tests out of $selected: skip REASON FILTERSET
skip() {
  note_skips "$1" --filterset "($selected) & ($2)"
  selected="($selected) - ($2)"
}

# A test fails if something that it needs is missing. Only this function may spare it.
skip_the_impossible() {
  local cgroup_v2=/sys/fs/cgroup/cgroup.controllers
  note_skips "measures or writes files, and is run by hand" --run-ignored only --filterset "$selected"
  [ -n "${SHOAL_RELEASED:-}" ] ||
    skip "SHOAL_RELEASED names no program of the previous release" 'binary(live) & test(/^upgrade::|::with_previous_release_/)'
  [ -n "${SHOAL_BUILD_CLIENTS:-}" ] ||
    skip "needs buildx and compose, which only micromamba installs" 'test(::with_plugins_)'
  [ -n "${SHOAL_COSIGN:-}" ] ||
    skip "needs cosign, which only micromamba installs" 'test(::with_cosign_)'
  [ -n "${SHOAL_SYFT:-}" ] ||
    skip "needs syft, which only micromamba installs" 'test(::with_syft_)'
  [ -n "${SHOAL_TRAEFIK:-}" ] ||
    skip "needs Traefik, which only micromamba installs" 'test(::with_traefik_)'
  [ -n "${SHOAL_RESTIC:-}" ] ||
    skip "needs restic and rclone, which only micromamba installs" 'binary(live) & test(/^(backups|year)::/) - test(::standby::)'
  criu check >/dev/null 2>&1 ||
    skip "'criu check' fails on this kernel" 'test(daemon::checkpoint::) - test(need_experimental_mode)'
  [ -e $cgroup_v2 ] ||
    skip "needs cgroup v2; tests/run vm runs it" 'test(execs_enter_containers_with_cgroups_of_their_own)'
  [[ -e $cgroup_v2 && -e /run/systemd/system ]] ||
    skip "needs systemd and cgroup v2; tests/run vm runs it" 'test(a_slice_as_parent)'
  [[ -e $cgroup_v2 || -e /sys/fs/cgroup/unified/cgroup.controllers ]] ||
    skip "needs a hierarchy of cgroup v2" 'test(as_root_it_is_in_force)'
  dpkg --compare-versions "$(uname -r | cut -d- -f1)" ge 6.15 ||
    skip "needs Linux 6.15" '(kind(test) & test(/^remap::|steps_have_mapped_users/)) | test(as_root_mapped_)'
  unshare --net ip link add type wireguard 2>/dev/null ||
    skip "needs the kernel's WireGuard; tests/run vm runs it" 'test(the_kernels_wireguard)'
  grep -qs ' lo$' /proc/net/if_inet6 ||
    skip "needs IPv6" 'test(every_address_is_of_both_versions)'
}

# Runs the tests that a filterset of nextest selects. .config/nextest.toml says which run side by side.
run_tests() {
  local selected=$1 status=0 log
  log=$(target_folder)/tests.log
  need_nextest
  say "tests"
  skip_the_impossible
  whole nextest run --cargo-quiet --color never --filterset "$selected" 2>&1 | tee "$log" || status=$?
  count "$log" "$status"
  # After a failure, its output has to stay at the end.
  ((status)) || list_slowest "$log"
}

# Prints the unit tests that `fast` runs, each with the arguments for cargo that build it.
list_units() {
  grep -rlE '#\[(tokio::)?test' --include='*.rs' --exclude-dir={node_modules,target} agent deploy engine manager proto tests |
    grep -E '/src/|/tests/server[./]' | xargs awk -f tests/units.awk | grep -vE '::(as_root|in_long_runs)_'
}

# Builds only the crates whose unit tests have one of these names in theirs, and runs those tests: run_units NAME...
run_units() {
  # The package shoal has no library, so it adds nothing to build. But with it, the dependencies have nearly
  # the features of `whole`, and cargo does not compile them again for each selection of crates.
  local all name found targets=(--package=shoal)
  all=$(list_units)
  for name; do
    found=$(awk -v name="$name" 'index($1, name) { print $2; print $3 }' <<<"$all")
    [ -n "$found" ] || { echo "no unit test has '$name' in its name; 'tests/run live' runs those that need root" >&2; exit 1; }
    mapfile -t -O "${#targets[@]}" targets <<<"$found"
  done
  mapfile -t targets < <(printf '%s\n' "${targets[@]}" | sort -u)

  need_units
  need_nextest
  say "tests (${targets[*]})"
  cargo nextest run --locked "${targets[@]}" --no-tests=fail --filterset 'not test(/::(as_root|in_long_runs)_/)' "$@"
}

list_slowest() {
  say "the slowest tests"
  sed -nE 's/^ *PASS \[ *([0-9]+)\.[0-9]+s\] \([^)]*\)/\1 s/p' "$1" | sort -rn | sed -n 1,20p
}

# Cargo repeats the warnings of a build that is up to date.
has_no_warnings() {
  local messages
  messages=$(whole build --all-targets --color never 2>&1) && ! grep -A 20 '^warning' <<<"$messages"
}

lints() {
  need shellcheck
  need_deny
  need_script_tools
  step clippy has_no_warnings
  step format cargo fmt --all --check
  step shellcheck shellcheck .ci/run deploy/{debian/{postinst,postrm,prerm},install.sh,package,quickstart,release} \
    tests/{run,*.sh,vm,vm-*} tests/builds/toolchain/bin/* deploy/provision/src/*.sh tests/machines/* \
    deploy/examples/{import-busybox,*/*.sh}
  if has micromamba; then
    step workflows "$(from_conda actionlint=1.7)/bin/actionlint"
  else
    skips+=("workflows: needs actionlint, which only micromamba installs")
  fi
  step "dashboard: types, lints, format and libraries" npm --prefix deploy/dashboard run --silent check
  step "dashboard: unit tests" npm --prefix deploy/dashboard test --silent
  step "licenses and sources" cargo deny --log-level error --locked check licenses bans sources
}

# Starts the simulation, which gets the processors only while nothing else needs them: its results do not
# depend on the load. It has a process group of its own, so that an interrupted check ends it.
start_simulation() {
  set -m
  chrt --idle 0 tests/run simulate "$@" >"$(target_folder)/simulation.log" 2>&1 </dev/null &
  set +m
  simulation=$!
  trap 'kill -- "-$simulation" 2>/dev/null' EXIT
}

await_simulation() {
  local status=0 log
  log=$(target_folder)/simulation.log
  say "waiting for the simulation"
  wait "$simulation" || status=$?
  trap - EXIT
  grep -v '^ *Compiling ' "$log"
  count "$log" "$status"
}

# Prints the skips and the sums, and ends the check.
report() {
  say "result"
  ((!${#skips[@]})) || printf 'skipped %s\n' "${skips[@]}"
  echo "$passed passed, $failed failed, ${#skips[@]} skipped"
  exit $((failed > 0))
}
