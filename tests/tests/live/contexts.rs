//! Tests that a context learns the cluster's managers and takes another one, over TLS and over ssh.
//! The client runs on the worker `w1`, so that a cut parts it from a manager.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};

use anyhow::ensure;
use shoal_tests::command::{CommandOutput, Process, command, run};
use shoal_tests::lab::{Lab, binary};
use shoal_tests::wait::{now, until};

/// Runs the unpacked sshd of `$1` with the keys in `$2` on the address `$3`. In its mount namespace,
/// the socket `$4` is the default socket. The programs get new paths, because they may lie below `/run`.
const SSHD: &str = r#"cd "$2"
mount --bind passwd /etc/passwd
mount --bind shadow /etc/shadow
mount --bind "$1/usr/lib/openssh" /usr/lib/openssh
mkdir -p "$3/sshd" "$3/shoal" "$3/lab" "$3/openssh" "$3/bin"
touch "$3/bin/shoal"
mount --bind shoal "$3/bin/shoal"
mount --bind "$1" "$3/openssh"
mount --bind "$(dirname "$4")" "$3/lab"
ln -s "/run/lab/$(basename "$4")" "$3/shoal/shoal.sock"
mount --rbind "$3" /run
exec /run/openssh/usr/sbin/sshd -D -e -f /dev/null -h "$2/key" -o "ListenAddress=$3" -o LogLevel=error \
  -o "AuthorizedKeysFile=$2/key.pub" -o AuthenticationMethods=publickey -o StrictModes=no \
  -o "SetEnv=PATH=/run/bin:/usr/bin:/bin""#;

/// A user's machine. Its folder has the configuration, and comes first in the `PATH`.
struct Laptop<'a> {
    lab: &'a Lab,
    folder: String,
}

impl Laptop<'_> {
    fn run(&self, program: &str, line: &str) -> anyhow::Result<CommandOutput> {
        let path = format!("PATH={}:{}", self.folder, std::env::var("PATH")?);
        let mut words = vec!["env", &path, program, "--config", &self.folder];
        words.extend(line.split(' '));
        self.lab.on("w1", &words)
    }

    /// Runs a command with the context `lab`.
    fn shoal(&self, line: &str) -> anyhow::Result<CommandOutput> {
        self.run(&binary(), &format!("--context lab {line}"))
    }

    /// Uses the context until it knows exactly these addresses.
    fn until_it_knows(&self, addresses: &[&String]) -> anyhow::Result<()> {
        until(60, "the context follows the cluster", || {
            self.shoal("service ls")?.ok()?;
            let known = self.shoal("context inspect -f {{json(.Managers)}}")?.ok()?;
            let mut known: Vec<String> = serde_json::from_str(&known)?;
            known.sort();
            ensure!(known.iter().eq(addresses.iter().copied()), "{known:?}");
            Ok(())
        })?;
        Ok(())
    }

    /// Runs a write that must succeed at another manager than `failed`.
    fn writes_without(&self, failed: &str, label: &str) -> anyhow::Result<()> {
        let start = now();
        let output = self.shoal(&format!("node update --label-add {label}=1 w1"))?;
        println!("{label}: {:?}", start.elapsed());

        let note = output.err.clone();
        output.ok()?;
        ensure!(note.contains(&format!("instead of {failed}")), "{note}");
        Ok(())
    }
}

fn addresses(lab: &Lab, format: impl Fn(String) -> String) -> anyhow::Result<[String; 3]> {
    let [m1, m2, m3] = ["m1", "m2", "m3"].map(|host| lab.address(host).map(&format));
    Ok([m1?, m2?, m3?])
}

fn until_all_are_reachable(lab: &Lab) -> anyhow::Result<()> {
    until(60, "three managers are reachable", || {
        let listed = lab.ok("m1", "node ls --format {{.Status}}:{{.ManagerStatus}}")?;
        let count = listed.matches("Ready:Reachable").count();
        ensure!(count == 2 && listed.contains("Ready:Leader"), "{listed}");
        Ok(())
    })?;
    Ok(())
}

#[test]
fn a_users_context_knows_all_managers_and_takes_another() -> anyhow::Result<()> {
    let lab = Lab::up_for_users("context-tls", 3, 1)?;
    until_all_are_reachable(&lab)?;
    let [m1, m2, m3] = addresses(&lab, |address| format!("tcp://{address}:2376"))?;
    let ann = lab.user("m1", "ann", "--role admin")?;
    let laptop = Laptop {
        lab: &lab,
        folder: ann.config,
    };

    // The docker CLI keeps the list, and uses the first manager.
    laptop.run("docker", "context rm lab")?.ok()?;
    let import = format!("context import lab {}", ann.archive);
    laptop.run("docker", &import)?.ok()?;
    let name = laptop.run("docker", "--context lab info -f {{.Name}}")?;
    assert_eq!(name.ok()?, "m1");

    lab.shoal(&["cut", "m1"])?.ok()?;
    laptop.writes_without(&m1, "silent")?;
    laptop.writes_without(&m1, "remembered")?;
    let containers = laptop.shoal("ps")?;
    ensure!(containers.err.contains("that machine"), "{containers:?}");
    let refusal = laptop.shoal("swarm leave --force")?.refused()?;
    ensure!(refusal.contains("changes one machine"), "{refusal}");

    lab.shoal(&["mend", "m1"])?.ok()?;
    until_all_are_reachable(&lab)?;
    let update = format!("context update lab --manager {m1}");
    laptop.shoal(&update)?.ok()?;
    laptop.until_it_knows(&[&m1, &m2, &m3])?;

    laptop.shoal("node demote m3")?.ok()?;
    laptop.until_it_knows(&[&m1, &m2])?;
    lab.down()
}

/// Writes the keys, the files for sshd, and an `ssh` that accepts only the known hosts.
fn prepare_ssh(folder: &str) -> anyhow::Result<()> {
    fs::create_dir(folder)?;
    let key = format!("{folder}/key");
    run("ssh-keygen", &["-q", "-t", "ed25519", "-N", "", "-f", &key])?.ok()?;

    let users = "root:*:0:0::/:/bin/sh\nsshd:*:999:999::/:/bin/false\n";
    fs::write(format!("{folder}/passwd"), users)?;
    fs::write(format!("{folder}/shadow"), "root:*:::::::\n")?;
    symlink(fs::canonicalize(binary())?, format!("{folder}/shoal"))?;

    let ssh = format!("{folder}/ssh");
    let options =
        format!("-F none -i {key} -o IdentityAgent=none -o UserKnownHostsFile={folder}/hosts");
    fs::write(
        &ssh,
        format!("#!/bin/sh\nexec /usr/bin/ssh {options} \"$@\"\n"),
    )?;
    Ok(fs::set_permissions(ssh, fs::Permissions::from_mode(0o755))?)
}

fn start_sshd(lab: &Lab, folder: &str, host: &str) -> anyhow::Result<Process> {
    let unpacked = std::env::var("SHOAL_OPENSSH")?;
    let address = lab.address(host)?;
    let socket = lab.socket(host).replace("unix://", "");

    let sshd = command(&binary(), &["lab", "run", "--name", &lab.name, host, "--"])
        .args(["unshare", "--mount", "sh", "-ec", SSHD, "-"])
        .args([&unpacked, folder, &address, &socket])
        .spawn()?;
    Ok(Process(sshd))
}

#[test]
fn a_context_over_ssh_learns_the_logins_and_leaves_a_manager_without_a_majority()
-> anyhow::Result<()> {
    let lab = Lab::up("context-ssh", 3, 1)?;
    let folder = format!("{}/laptop", lab.dir());
    prepare_ssh(&folder)?;
    let public_key = fs::read_to_string(format!("{folder}/key.pub"))?;
    let trust = |hosts: &str| fs::write(format!("{folder}/hosts"), format!("{hosts} {public_key}"));

    let mut servers = Vec::new();
    for host in ["m1", "m2", "m3"] {
        servers.push(start_sshd(&lab, &folder, host)?);
        let label = format!("shoal.login=root@{}", lab.address(host)?);
        lab.ok("m1", &format!("node update --label-add {label} {host}"))?;
    }

    let [m1, m2, m3] = addresses(&lab, |address| format!("ssh://root@{address}"))?;
    let laptop = Laptop {
        lab: &lab,
        folder: folder.clone(),
    };
    trust(&lab.address("m1")?)?;
    let create = format!("context create lab --manager {m1}");
    laptop.run(&binary(), &create)?.ok()?;
    laptop.until_it_knows(&[&m1, &m2, &m3])?;
    until_all_are_reachable(&lab)?;

    // A learned address gets no trust from the cluster.
    lab.shoal(&["kill", "m1"])?.ok()?;
    let refusal = laptop.shoal("node ls")?.refused()?;
    ensure!(refusal.contains("Host key verification"), "{refusal}");
    lab.shoal(&["start", "m1"])?.ok()?;
    until_all_are_reachable(&lab)?;
    trust("*")?;

    for host in ["m2", "m3"] {
        let address = lab.address(host)?;
        let block = ["ip", "route", "add", "blackhole", &address];
        lab.on("m1", &block)?.ok()?;
    }
    laptop.writes_without(&m1, "minority")?;
    assert_eq!(laptop.shoal("info -f {{.Name}}")?.ok()?, "m1");

    lab.shoal(&["cut", "m1"])?.ok()?;
    let start = now();
    let name = laptop.shoal("info -f {{.Name}}")?.ok()?;
    println!("silent: {:?}", start.elapsed());
    ensure!(["m2", "m3"].contains(&name.as_str()), "{name}");

    drop(servers);
    lab.down()
}
