//! Tests the Debian package: builds, installs, uses, removes and purges it, and checks that nothing
//! is left.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, ensure};
use shoal_tests::command::{command, run, run_with_input};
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
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/package");
    let build = command(
        "env",
        &[
            &format!(
                "SHOAL_BINARY={}",
                std::fs::canonicalize(binary())?.display()
            ),
            // Compressing a debug build takes a minute.
            "DPKG_DEB_COMPRESSOR_TYPE=none",
            script,
            &folder,
        ],
    );
    let package = run_with_input(build, b"")?.ok()?;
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
