//! Tests the command `shoal lab`: starts labs, disconnects hosts, kills daemons, and checks that
//! `lab down` leaves nothing on the machine, even if parts of the lab are missing.
//!
//! The tests need root. With `SHOAL_LAB_ENGINE=dockerd`, the hosts of the labs run dockerd instead
//! of Shoal.

use std::path::Path;
use std::process::{Command, Output};

#[expect(
    clippy::disallowed_methods,
    reason = "the test runs the binary and checks the machine with other programs"
)]
fn output_of(program: &str, words: &[&str]) -> Output {
    Command::new(program)
        .args(words)
        .output()
        .unwrap_or_else(|error| panic!("cannot start {program}: {error}"))
}

fn output(program: &str, words: &str) -> Output {
    output_of(program, &words.split_whitespace().collect::<Vec<_>>())
}

/// Returns the path of the tested binary.
fn binary() -> String {
    std::env::var("SHOAL_BINARY").unwrap_or_else(|_| env!("CARGO_BIN_EXE_shoal").to_owned())
}

/// Name of a lab. If the test panics, the lab is removed when this value is dropped.
struct Lab(&'static str);

impl Lab {
    /// Starts a lab without a cluster. `words` are additional arguments of `lab up`.
    fn up(name: &'static str, words: &str) -> Self {
        let lab = Self(name);
        let engine = std::env::var("SHOAL_LAB_ENGINE").unwrap_or_else(|_| "shoal".to_owned());
        lab.ok("down", "");
        lab.ok("up", &format!("--no-cluster --engine {engine} {words}"));
        lab
    }

    /// Runs `shoal lab VERB --name NAME WORDS…`.
    fn run(&self, verb: &str, words: &str) -> Output {
        output(&binary(), &format!("lab {verb} --name {} {words}", self.0))
    }

    /// Runs a command as [`Self::run`] does and returns its standard output. Panics if it fails.
    fn ok(&self, verb: &str, words: &str) -> String {
        let output = self.run(verb, words);
        let out = String::from_utf8_lossy(&output.stdout);
        let err = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "lab {verb} {words}: {out}{err}");
        out.into_owned()
    }

    /// Returns a field of the host, such as `Daemon`, from the output of `lab status`.
    fn status(&self, host: &str, field: &str) -> String {
        let lines = self.ok(
            "status",
            &format!("--format {{{{.Host}}}}={{{{.{field}}}}}"),
        );
        let value = lines
            .lines()
            .find_map(|line| line.strip_prefix(&format!("{host}=")));
        value
            .unwrap_or_else(|| panic!("lab status does not list host {host}: {lines}"))
            .to_owned()
    }

    /// Returns whether packets from one host reach the other. Connects to a port on which no
    /// process listens: a connected host refuses the connection, a disconnected host does not
    /// answer.
    fn reaches(&self, from: &str, to: &str) -> bool {
        let script = format!("exec 3<>/dev/tcp/{}/9", self.status(to, "Address"));
        let words = format!("lab run --name {} {from} -- timeout 2 bash -c", self.0);
        let words: Vec<&str> = words.split_whitespace().chain([script.as_str()]).collect();
        String::from_utf8_lossy(&output_of(&binary(), &words).stderr).contains("refused")
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if std::thread::panicking() {
            drop(self.run("down", ""));
        }
    }
}

/// Lists the folders, mounts and cgroups on this machine that belong to the lab.
fn left_of(name: &str) -> Vec<String> {
    let mut left: Vec<String> = [
        format!("/run/shoal-lab/{name}"),
        format!("/var/lib/shoal-lab/{name}"),
    ]
    .into_iter()
    .filter(|path| Path::new(path).exists())
    .collect();
    let mounts = mounts();
    left.extend(
        mounts
            .lines()
            .filter(|line| line.contains(&format!("/shoal-lab/{name}/")))
            .map(str::to_owned),
    );
    let cgroups = cgroup_roots()
        .into_iter()
        .map(|root| format!("{root}/shoal-lab/{name}"));
    left.extend(cgroups.filter(|path| Path::new(path).exists()));
    left
}

fn mounts() -> String {
    std::fs::read_to_string("/proc/self/mountinfo")
        .unwrap_or_else(|error| panic!("cannot read /proc/self/mountinfo: {error}"))
}

/// Returns the mount points of all cgroup hierarchies.
fn cgroup_roots() -> Vec<String> {
    let mounts = mounts();
    let lines = mounts.lines().filter(|line| line.contains(" - cgroup"));
    lines
        .filter_map(|line| line.split(' ').nth(4))
        .map(str::to_owned)
        .collect()
}

#[test]
fn hosts_can_be_disconnected_killed_and_added() {
    let lab = Lab::up("test-life", "--managers 1 --workers 1");
    assert_eq!(lab.ok("run", "w1 -- hostname").trim(), "w1");
    assert_eq!(lab.run("run", "m1 -- false").status.code(), Some(1));
    assert!(
        lab.ok("run", "m1 -- ip address show eth0")
            .contains("10.201.")
    );
    assert!(lab.reaches("m1", "w1"));

    lab.ok("cut", "w1");
    assert_eq!(lab.status("w1", "Cable"), "cut");
    assert_eq!(lab.status("w1", "Daemon"), "up");
    assert!(!lab.reaches("m1", "w1"), "m1 reaches w1 after `lab cut w1`");
    lab.ok("mend", "w1");
    assert!(
        lab.reaches("m1", "w1"),
        "m1 does not reach w1 after `lab mend w1`"
    );

    let before = lab.status("m1", "PID");
    lab.ok("kill", "m1 -9");
    assert_eq!(lab.status("m1", "Daemon"), "down");
    assert!(
        !lab.run("kill", "m1").status.success(),
        "`lab kill` succeeded although the daemon is not running"
    );
    lab.ok("start", "m1");
    assert_ne!(lab.status("m1", "PID"), before);

    // A repeated `lab up` adds the missing host.
    lab.ok(
        "up",
        &format!(
            "--no-cluster --managers 1 --workers 2 --engine {}",
            std::env::var("SHOAL_LAB_ENGINE").unwrap_or_else(|_| "shoal".to_owned())
        ),
    );
    assert_eq!(lab.status("w2", "Daemon"), "up");
    lab.ok("down", "");
    assert_eq!(left_of("test-life"), Vec::<String>::new());
    assert!(lab.ok("down", "").contains("is not running"));
}

#[test]
fn a_damaged_lab_is_removed_completely() {
    let lab = Lab::up("test-half", "--managers 1 --workers 1");
    // Unmount a network namespace, damage the description of the lab, and add an unknown cgroup.
    output("umount", "/run/shoal-lab/test-half/ns/test-half-w1");
    std::fs::write("/run/shoal-lab/test-half/lab.json", "not json").unwrap();
    std::fs::create_dir_all(format!(
        "{}/shoal-lab/test-half/w1/stray",
        cgroup_roots()[0]
    ))
    .unwrap();
    lab.ok("down", "");
    assert_eq!(left_of("test-half"), Vec::<String>::new());
}

#[test]
fn missing_labs_and_invalid_options_are_refused() {
    for words in [
        "lab status --name test-absent",
        "lab cut --name test-absent w1",
        "lab up --name ../x",
        "lab up --name test-absent --managers 0",
    ] {
        let output = output(&binary(), words);
        assert!(!output.status.success(), "{words}");
    }
    let lab = Lab("test-absent");
    lab.ok("down", "");
}
