//! Test hosts that look like rented servers: each has sshd, its own `/etc`, `/run`, `/usr/local` and `/var`, and no
//! Shoal. This machine is the laptop, with a configuration of its own for ssh and for contexts.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};

use crate::command::{CommandOutput, Process, command, run, run_with_input};
use crate::image;
use crate::lab::{Lab, binary};
use crate::wait::{pause, until};

const BOOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/machines/boot");

/// The path of the tested program on the hosts.
pub const TESTED: &str = "/usr/local/tested";
/// The path of the program in `SHOAL_RELEASED` on the hosts.
pub const RELEASED: &str = "/usr/local/released";

/// The hosts `m1`, `m2`, …, which are also ssh's aliases for them. `tests/machines/boot` lists their users.
#[derive(Debug)]
pub struct Machines {
    servers: Vec<Process>,
    pub names: Vec<String>,
    /// The laptop's folder.
    pub folder: String,
    /// Its hosts have no daemons. It can cut and mend them.
    pub lab: Lab,
}

impl Machines {
    pub fn up(name: &str, count: u32) -> anyhow::Result<Self> {
        let openssh = std::env::var("SHOAL_OPENSSH")
            .context("SHOAL_OPENSSH names no folder: use tests/run")?;
        let lab = Lab::up_with(name, count, 0, &["--no-cluster"])?;
        let names = Vec::from_iter((1..=count).map(|number| format!("m{number}")));
        let stop = Vec::from_iter(["kill"].into_iter().chain(names.iter().map(String::as_str)));
        lab.shoal(&stop)?.ok()?;

        let folder = format!("{}/laptop", lab.dir());
        let mut machines = Self {
            servers: Vec::new(),
            names,
            folder,
            lab,
        };
        machines.configure_ssh()?;
        for host in &machines.names {
            let key = format!("{}/key", machines.folder);
            let cgroup = format!("/shoal-lab/{name}/{host}");
            let root = machines.path(host, "");
            let boot = [
                "unshare",
                "--mount",
                BOOT,
                &root,
                &key,
                &openssh,
                &cgroup,
                &binary(),
            ];
            let mut sshd = command(&binary(), &["lab", "run", "--name", name, host, "--"]);
            machines.servers.push(Process(sshd.args(boot).spawn()?));
        }
        for host in &machines.names {
            until(60, "sshd answers", || {
                machines.on(host, "true")?.ok().map(drop)
            })?;
        }
        Ok(machines)
    }

    fn configure_ssh(&self) -> anyhow::Result<()> {
        let folder = &self.folder;
        fs::create_dir_all(format!("{folder}/bin"))?;
        let key = format!("{folder}/key");
        run("ssh-keygen", &["-q", "-t", "ed25519", "-N", "", "-f", &key])?.ok()?;

        let public = fs::read_to_string(format!("{key}.pub"))?;
        let mut config = String::new();
        let mut known = String::new();
        for host in &self.names {
            let address = self.lab.address(host)?;
            config += &format!("Host {host}\n  HostName {address}\n");
            known += &format!("{address} {public}");
        }
        config += &format!(
            "Host *\n  User root\n  IdentityFile {key}\n  IdentityAgent none\n  UserKnownHostsFile {folder}/known_hosts\n  \
             GlobalKnownHostsFile none\n  KexAlgorithms curve25519-sha256\n"
        );
        fs::write(format!("{folder}/config"), config)?;
        fs::write(format!("{folder}/known_hosts"), known)?;

        // ssh finds the user's own file without any variable, so only its command line can name another.
        write_program(
            &format!("{folder}/bin/ssh"),
            &format!("#!/bin/sh\nexec /usr/bin/ssh -F {folder}/config \"$@\"\n"),
        )
    }

    /// Returns the place on this machine of a host's `etc/…`, `local/…` or `var/…`.
    pub fn path(&self, host: &str, path: &str) -> String {
        format!("{}/{host}/machine/{path}", self.lab.dir())
    }

    /// Prepares a program on the laptop.
    pub fn laptop(&self, program: &str, args: &[&str]) -> Command {
        let path = std::env::var("PATH").unwrap_or_default();
        let mut command = command(program, args);
        command.env("PATH", format!("{}/bin:{path}", self.folder));
        command.env("DOCKER_CONFIG", format!("{}/docker", self.folder));
        for name in [
            "SHOAL_HOST",
            "DOCKER_HOST",
            "SHOAL_CONTEXT",
            "DOCKER_CONTEXT",
        ] {
            command.env_remove(name);
        }
        command
    }

    /// Prepares `shoal` on the laptop. The line is split at spaces.
    pub fn shoal_command(&self, line: &str) -> Command {
        self.laptop(&binary(), &Vec::from_iter(line.split_whitespace()))
    }

    pub fn shoal(&self, line: &str) -> anyhow::Result<CommandOutput> {
        run_with_input(self.shoal_command(line), b"")
    }

    /// Runs a command of `shoal` that must succeed, and returns its output.
    pub fn ok(&self, line: &str) -> anyhow::Result<String> {
        self.shoal(line)?
            .ok()
            .with_context(|| format!("shoal {line}"))
    }

    /// Runs `shoal` with `input`, and kills it when it prints a line with `words`. Fails if it ends before.
    pub fn kill_at(&self, line: &str, input: &str, words: &str) -> anyhow::Result<()> {
        let mut client = self.shoal_command(line);
        let mut client = Process(
            client
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()?,
        );
        client
            .0
            .stdin
            .take()
            .context("no standard input")?
            .write_all(input.as_bytes())?;

        let output = BufReader::new(client.0.stdout.take().context("no standard output")?);
        let mut lines = output.lines().map_while(Result::ok);
        ensure!(
            lines.any(|line| line.contains(words)),
            "shoal {line} has ended before '{words}'"
        );
        // The step has to reach the machine, or the kill would only repeat the one of the step before.
        pause(Duration::from_millis(100));
        Ok(())
    }

    /// Imports the test image on the context's manager.
    pub fn load_image(&self) -> anyhow::Result<()> {
        let import = self.shoal_command(&format!("import - {}", image::NAME));
        run_with_input(import, &image::busybox()?)?.ok().map(drop)
    }

    /// Runs a line of the shell as root on a host.
    pub fn on(&self, host: &str, script: &str) -> anyhow::Result<CommandOutput> {
        let ssh = format!("{}/bin/ssh", self.folder);
        run(&ssh, &["-o", "BatchMode=yes", host, script])
    }

    /// Writes a release for this architecture whose program is a file of this machine, and returns its folder.
    pub fn release_of(&self, name: &str, program: &str) -> anyhow::Result<String> {
        let folder = format!("{}/{name}", self.folder);
        let script = r#"mkdir -p "$1"; file=shoal-$(dpkg --print-architecture); cp "$2" "$1/$file"; cd "$1"; sha256sum "$file" >SHA256SUMS"#;
        run("sh", &["-ec", script, "sh", &folder, program])?.ok()?;
        Ok(folder)
    }

    /// Writes a small release: a script that runs `lines` and then `program`, which is [`TESTED`] or [`RELEASED`].
    pub fn release_around(&self, name: &str, lines: &str, program: &str) -> anyhow::Result<String> {
        let script = format!("{}/{name}.sh", self.folder);
        write_program(
            &script,
            &format!("#!/bin/sh\n# {name}\n{lines}\nexec {program} \"$@\"\n"),
        )?;
        self.release_of(name, &script)
    }

    /// Removes the hosts. Fails if anything is left.
    pub fn down(self) -> anyhow::Result<()> {
        drop(self.servers);
        self.lab.down()
    }
}

fn write_program(path: &str, text: &str) -> anyhow::Result<()> {
    fs::write(path, text)?;
    Ok(fs::set_permissions(
        path,
        fs::Permissions::from_mode(0o755),
    )?)
}
