//! Tests the files of a release. Installs, uses, removes and purges the Debian package, and checks
//! that nothing is left.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, ensure};
use shoal_tests::command::{CommandOutput, command, run, run_with_input};
use shoal_tests::image;
use shoal_tests::lab::binary;
use shoal_tests::wait::until;

const NAMESPACE: &str = "shoal-package";
/// Paths that the package or its daemon creates and that must not exist after a purge.
const TRACES: [&str; 9] = [
    "/etc/shoal",
    "/run/shoal",
    "/run/shoal.pid",
    "/var/lib/shoal",
    "/usr/bin/shoal",
    "/usr/share/man/man1/shoal.1.gz",
    "/etc/systemd/system/shoal.service",
    "/etc/systemd/system/multi-user.target.wants/shoal.service",
    "/etc/systemd/system/sockets.target.wants/shoal.socket",
];

/// Purges the package and removes the network namespace when the value is dropped.
struct Installed;

impl Drop for Installed {
    fn drop(&mut self) {
        drop(run("dpkg", &["--purge", "shoal"]));
        drop(run("ip", &["netns", "del", NAMESPACE]));
    }
}

/// Runs a command in the test's network namespace. `line` is split at spaces.
fn inside(line: &str) -> anyhow::Result<String> {
    let namespace = format!("--net=/run/netns/{NAMESPACE}");
    let words: Vec<&str> = std::iter::once(namespace.as_str())
        .chain(line.split(' '))
        .collect();
    run("nsenter", &words)?
        .ok()
        .with_context(|| line.to_owned())
}

/// Runs `deploy/package` with the tested binary, which may need a glibc up to the version `glibc`.
fn build_release(folder: &str, glibc: &str) -> anyhow::Result<CommandOutput> {
    let program = std::fs::canonicalize(binary())?;
    let words = [
        &format!("SHOAL_BINARY={}", program.display()),
        &format!("SHOAL_GLIBC={glibc}"),
        // Compressing a debug build takes a minute.
        "DPKG_DEB_COMPRESSOR_TYPE=none",
        concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/package"),
        folder,
    ];
    run("env", &words)
}

/// Returns the version of this machine's glibc, which may be newer than releases allow.
fn own_glibc() -> anyhow::Result<String> {
    let named = run("getconf", &["GNU_LIBC_VERSION"])?.ok()?;
    Ok(named.trim_start_matches("glibc ").to_owned())
}

#[test]
fn a_release_replaces_the_former_one_unless_it_needs_too_new_a_glibc() -> anyhow::Result<()> {
    let temporary = tempfile::tempdir()?;
    let folder = temporary.path().display().to_string();
    let shell = |line: &str| run("sh", &["-ec", &format!("cd {folder}; {line}")])?.ok();
    shell("touch notes shoal-amd64 shoal-arm64 shoal_0.0.1_amd64.deb shoal_0.0.1_arm64.deb")?;
    let former = shell("ls -As")?;

    let refusal = build_release(&folder, "2.17")?.refused()?;
    ensure!(refusal.contains("SHOAL_GLIBC=2."), "{refusal}");
    assert_eq!(shell("ls -As")?, former);

    let path = build_release(&folder, &own_glibc()?)?.ok()?;
    let architecture = shell("dpkg --print-architecture")?;
    let program = format!("shoal-{architecture}");
    let package = format!("shoal_{}_{architecture}.deb", env!("CARGO_PKG_VERSION"));
    assert_eq!(path, format!("{folder}/{package}"));
    assert_eq!(
        shell("LC_ALL=C ls -A")?,
        format!("SHA256SUMS\nnotes\n{program}\n{package}")
    );
    assert_eq!(
        shell("cat SHA256SUMS")?,
        shell(&format!("sha256sum {program} {package}"))?
    );

    shell(&format!("./{program} --version"))?;
    shell(&format!(
        "dpkg-deb --fsys-tarfile {package} | tar -xO ./usr/bin/shoal | cmp - {program}"
    ))?;
    ensure!(!shell(&format!("readelf --sections {program}"))?.contains(".symtab"));

    let depends = shell(&format!("dpkg-deb --field {package} Depends"))?;
    let (_, needed) = refusal.split_once("SHOAL_GLIBC=").context("no cure")?;
    let needed = needed.split_whitespace().next().context("no version")?;
    for library in [&format!("libc6 (>= {needed})"), "libseccomp2 (>= 2."] {
        ensure!(depends.contains(library), "{depends}");
    }
    Ok(())
}

#[test]
fn the_package_installs_runs_and_leaves_nothing() -> anyhow::Result<()> {
    // Refuse to run on a machine with an installed Shoal, because the purge would delete its data.
    for trace in TRACES {
        ensure!(
            !Path::new(trace).exists(),
            "{trace} exists already: Shoal is installed on this machine"
        );
    }
    ensure!(
        run("getent", &["group", "shoal"])?.code != 0,
        "the group shoal exists already"
    );
    // At the end, the parent cgroup must be gone if it did not exist before. If it exists already,
    // another daemon on this machine may be using it.
    let cgroup = Path::new("/sys/fs/cgroup/memory/shoal");
    let cgroup_is_ours = !cgroup.exists();
    let folder = format!("/tmp/shoal-package-{}", std::process::id());
    let package = build_release(&folder, &own_glibc()?)?.ok()?;
    drop(run("ip", &["netns", "del", NAMESPACE]));
    run("ip", &["netns", "add", NAMESPACE])?.ok()?;
    let installed = Installed;
    inside("ip link set lo up")?;
    inside(&format!("dpkg -i {package}"))?;
    std::fs::remove_dir_all(&folder)?;
    ensure!(inside("getent group shoal")?.starts_with("shoal:"));
    ensure!(
        inside("dpkg -V shoal")?.is_empty(),
        "files differ from the package"
    );
    let version = inside("/usr/bin/shoal --version")?;
    let described = inside("dpkg -s shoal")?;
    ensure!(
        described.contains(version.trim_start_matches("shoal")),
        "{described}"
    );
    inside("bash -n /usr/share/bash-completion/completions/shoal")?;
    inside(
        "gzip -t /usr/share/man/man1/shoal-service-create.1.gz /usr/share/doc/shoal/changelog.gz",
    )?;

    let namespace = format!("--net=/run/netns/{NAMESPACE}");
    let mut daemon = command(
        "nsenter",
        &[&namespace, "/usr/bin/shoal", "daemon", "--group", "shoal"],
    )
    .stdout(Stdio::null())
    .stderr(Stdio::null())
    .spawn()?;
    until(20, "the daemon answers", || {
        inside("/usr/bin/shoal version").map(drop)
    })?;
    ensure!(inside("stat -c %G:%a /run/shoal/shoal.sock")? == "shoal:660");
    run_with_input(
        command("/usr/bin/shoal", &["import", "-", image::NAME]),
        &image::busybox()?,
    )?
    .ok()?;
    inside(&format!(
        "/usr/bin/shoal run -d --name web -p 8080:80 --restart always {} sleep 1000",
        image::NAME
    ))?;
    let process: u32 = inside("/usr/bin/shoal inspect -f {{.State.Pid}} web")?.parse()?;

    inside("dpkg -r shoal")?;
    until(10, "the daemon exits", || {
        daemon
            .try_wait()?
            .map(drop)
            .context("the daemon is still running")
    })?;
    ensure!(
        !Path::new(&format!("/proc/{process}")).exists(),
        "a container is still running after the removal of the package"
    );
    ensure!(inside("nft list tables")?.is_empty(), "rules are left");
    ensure!(inside("ip -o link")?.lines().count() == 1, "links are left");
    ensure!(!cgroup_is_ours || !cgroup.exists(), "a cgroup is left");
    ensure!(
        Path::new("/var/lib/shoal/containers").exists(),
        "only a purge may delete the data"
    );
    ensure!(
        Path::new("/etc/shoal/daemon.json").exists(),
        "only a purge may delete the configuration"
    );

    inside("dpkg -P shoal")?;
    for trace in TRACES {
        ensure!(!Path::new(trace).exists(), "{trace} is left");
    }
    ensure!(
        run("getent", &["group", "shoal"])?.code != 0,
        "the group is left"
    );
    let mounts = std::fs::read_to_string("/proc/self/mounts")?;
    ensure!(
        !mounts.contains("/run/shoal/") && !mounts.contains("/var/lib/shoal/"),
        "mounts are left: {mounts}"
    );
    drop(installed);
    Ok(())
}
