//! A lab (`shoal lab`) of several hosts. [`Lab::up`] starts the lab, and dropping the value removes
//! it.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::process::Command;

use anyhow::{Context, ensure};
use shoal_engine_sys::netns::Namespace;

use crate::command::{CommandOutput, command, run, run_with_input};
use crate::wait::until;

/// Returns the path of the tested binary.
pub fn binary() -> String {
    std::env::var("SHOAL_BINARY").unwrap_or_else(|_| {
        concat!(env!("CARGO_MANIFEST_DIR"), "/../target/release/shoal").to_owned()
    })
}

/// Sends a request to the Engine API at a `unix://` address. Returns the status and the answer.
pub fn request_at(
    socket: &str,
    version: &str,
    method: &str,
    path: &str,
    body: &str,
) -> anyhow::Result<(u16, serde_json::Value)> {
    let mut stream = UnixStream::connect(socket.trim_start_matches("unix://"))?;
    stream.set_read_timeout(Some(std::time::Duration::from_secs(30)))?;
    let length = body.len();
    write!(
        stream,
        "{method} /v{version}{path} HTTP/1.0\r\nHost: shoal\r\nConnection: close\r\n\
         Content-Type: application/json\r\nContent-Length: {length}\r\n\r\n"
    )?;
    stream
        .write_all(body.as_bytes())
        .with_context(|| format!("sending {length} bytes to {path}"))?;
    let mut answer = Vec::new();
    stream
        .read_to_end(&mut answer)
        .with_context(|| format!("{method} {path}: no answer"))?;
    let text = String::from_utf8(answer)?;
    let (head, body) = text
        .split_once("\r\n\r\n")
        .context("the answer has no end of the header")?;
    let status = head
        .split(' ')
        .nth(1)
        .and_then(|status| status.parse().ok())
        .context("no status")?;
    Ok((status, serde_json::from_str(body).unwrap_or_default()))
}

/// Several hosts on this machine, each with its own daemon.
#[derive(Debug)]
pub struct Lab {
    pub name: String,
    down: bool,
}

impl Lab {
    /// Starts a cluster with the given numbers of managers (`m1`, …) and workers (`w1`, …).
    ///
    /// # Errors
    /// Fails if the cluster does not become ready.
    pub fn up(name: &str, managers: u32, workers: u32) -> anyhow::Result<Self> {
        Self::up_with(name, managers, workers, &[])
    }

    /// Starts a cluster as [`Lab::up`] does, with additional arguments for `shoal lab up`.
    ///
    /// # Errors
    /// Fails if the cluster does not become ready.
    pub fn up_with(name: &str, managers: u32, workers: u32, more: &[&str]) -> anyhow::Result<Self> {
        let lab = Self {
            name: name.to_owned(),
            down: false,
        };
        lab.shoal(&["down"])?
            .ok()
            .context("cannot remove the lab of an earlier run")?;
        let managers = managers.to_string();
        let workers = workers.to_string();
        let mut args = vec!["up", "--managers", &managers, "--workers", &workers];
        // The free space of this machine must not decide a test. Other daemons do not know the option.
        let has_own_rule = |word: &&str| {
            matches!(*word, "--engine" | "--program") || word.contains("--min-free-disk")
        };
        if !more.iter().any(has_own_rule) {
            args.push("--daemon-argument=--min-free-disk=off");
        }
        args.extend(more);
        lab.shoal(&args)?.ok().context("lab up")?;
        Ok(lab)
    }

    /// Switches the encryption of all networks off, for a test of plain ones.
    ///
    /// # Errors
    /// Fails if the cluster refuses the setting.
    pub fn in_clear(self) -> anyhow::Result<Self> {
        self.own_cli("m1", "swarm update --encrypt-networks=false")?
            .ok()?;
        Ok(self)
    }

    /// Runs `shoal lab VERB --name NAME …`. The first argument is the verb.
    pub fn shoal(&self, args: &[&str]) -> anyhow::Result<CommandOutput> {
        let (verb, rest) = args.split_first().context("no verb")?;
        let mut all = vec!["lab", verb, "--name", &self.name];
        all.extend(rest);
        run(&binary(), &all)
    }

    /// Returns the folder of the hosts' data.
    pub fn dir(&self) -> String {
        format!("/var/lib/shoal-lab/{}", self.name)
    }

    /// Returns the API socket of a host's daemon.
    pub fn socket(&self, host: &str) -> String {
        format!("unix:///run/shoal-lab/{}/{host}.sock", self.name)
    }

    /// Prepares a command of the docker CLI for the daemon of `host`.
    pub fn docker_command(&self, host: &str, args: &[&str]) -> Command {
        let socket = self.socket(host);
        let mut all = vec!["-H", &socket];
        all.extend(args);
        command("docker", &all)
    }

    /// Runs a command of the docker CLI for the daemon of `host`.
    pub fn docker(&self, host: &str, args: &[&str]) -> anyhow::Result<CommandOutput> {
        run_with_input(self.docker_command(host, args), b"")
    }

    /// Runs a command of the docker CLI that must succeed, and returns its output. `line` is split
    /// at spaces.
    pub fn ok(&self, host: &str, line: &str) -> anyhow::Result<String> {
        let args: Vec<&str> = line.split(' ').filter(|word| !word.is_empty()).collect();
        self.docker(host, &args)?
            .ok()
            .with_context(|| format!("docker {line} on {host}"))
    }

    /// Returns the JSON answer of the host's API to a GET request. Faster than the docker CLI.
    ///
    /// # Errors
    /// Fails if the status is not 200 or the answer is not JSON.
    pub fn get(&self, host: &str, path: &str) -> anyhow::Result<serde_json::Value> {
        let socket = self.socket(host);
        let mut stream = UnixStream::connect(socket.trim_start_matches("unix://"))?;
        // With HTTP/1.0, the answer is not chunked and ends when the connection closes.
        write!(
            stream,
            "GET /v1.51{path} HTTP/1.0\r\nHost: shoal\r\nUser-Agent: shoal\r\nConnection: close\r\n\r\n"
        )?;
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer)?;
        let text = String::from_utf8(answer)?;
        let (head, body) = text
            .split_once("\r\n\r\n")
            .context("the answer has no end of the header")?;
        let status = head.split(' ').nth(1).unwrap_or_default();
        ensure!(status == "200", "GET {path}: {status}: {body}");
        Ok(serde_json::from_str(body)?)
    }

    /// Sends a request to the host's API and returns the status and the JSON answer, or null if the
    /// answer is not JSON.
    pub fn request(
        &self,
        method: &str,
        host: &str,
        path: &str,
        body: &str,
    ) -> anyhow::Result<(u16, serde_json::Value)> {
        self.request_of_version("1.51", method, host, path, body)
    }

    /// Sends a request as [`Lab::request`] does, but with another version of the API, for
    /// comparisons with an older dockerd.
    pub fn request_of_version(
        &self,
        version: &str,
        method: &str,
        host: &str,
        path: &str,
        body: &str,
    ) -> anyhow::Result<(u16, serde_json::Value)> {
        request_at(&self.socket(host), version, method, path, body)
    }

    /// Returns the process id of the host's daemon. Fails if the daemon is not running.
    pub fn daemon(&self, host: &str) -> anyhow::Result<u32> {
        let pid = self.status(host, "PID")?;
        pid.parse()
            .with_context(|| format!("no daemon on {host}: {pid:?}"))
    }

    /// Returns the address of a host on the lab's network.
    pub fn address(&self, host: &str) -> anyhow::Result<String> {
        self.status(host, "Address")
    }

    /// Returns a field of a host from the output of `shoal lab status`.
    fn status(&self, host: &str, field: &str) -> anyhow::Result<String> {
        let format = format!("{{{{.Host}}}} {{{{.{field}}}}}");
        let said = self.shoal(&["status", "--format", &format])?.ok()?;
        let found = said
            .lines()
            .find_map(|line| line.strip_prefix(host)?.strip_prefix(' '));
        found
            .map(str::to_owned)
            .with_context(|| format!("no host {host}: {said}"))
    }

    /// Returns the process ids of the host's shims.
    pub fn shims(&self, host: &str) -> anyhow::Result<Vec<u32>> {
        self.processes(host, "shim")
    }

    /// Returns the process ids of the host's proxies. There are two while one hands over to the next.
    pub fn proxies(&self, host: &str) -> anyhow::Result<Vec<u32>> {
        self.processes(host, "proxy")
    }

    fn processes(&self, host: &str, verb: &str) -> anyhow::Result<Vec<u32>> {
        let folder = format!("/run/shoal-lab/{}/{host}/", self.name);
        let said = run("pgrep", &["-f", &format!("{verb} .*{folder}")])?;
        Ok(said
            .out
            .lines()
            .filter_map(|line| line.parse().ok())
            .collect())
    }

    /// Creates a service of the test image without waiting for its tasks. `flags` is split at
    /// spaces. Tasks get only one second to stop, because a shell or a `sleep` as process 1 ignores
    /// SIGTERM.
    pub fn service(
        &self,
        host: &str,
        name: &str,
        flags: &str,
        command: &[&str],
    ) -> anyhow::Result<String> {
        let mut args = vec![
            "service",
            "create",
            "-d",
            "--stop-grace-period",
            "1s",
            "--name",
            name,
        ];
        args.extend(flags.split_whitespace());
        args.push(crate::image::NAME);
        args.extend(command);
        self.docker(host, &args)?
            .ok()
            .with_context(|| format!("service create --name {name} on {host}"))
    }

    /// Runs Shoal's own command line against a host. The line is split at spaces.
    pub fn own_cli(&self, host: &str, line: &str) -> anyhow::Result<CommandOutput> {
        let socket = self.socket(host);
        let mut args = vec!["-H", &socket];
        args.extend(line.split_whitespace());
        run(&binary(), &args)
    }

    /// Returns the number of a service's tasks that DNS names in one of its containers on a host.
    pub fn backends(&self, host: &str, service: &str) -> anyhow::Result<usize> {
        let containers = self.ok(host, &format!("ps -q --filter name=^{service}[.]"))?;
        let container = containers.lines().next().context("no container")?;
        let answer = self.ok(
            host,
            &format!("exec {container} nslookup -type=a tasks.{service}."),
        )?;
        Ok(answer.matches("Name:").count())
    }

    /// Returns the network namespace of a running container.
    pub fn container_network(&self, host: &str, container: &str) -> anyhow::Result<Namespace> {
        let found = self.get(host, &format!("/containers/{container}/json"))?;
        let path = format!("/proc/{}/ns/net", found["State"]["Pid"]);
        Namespace::open(path.as_ref()).with_context(|| format!("{container} does not run"))
    }

    /// Runs a program in the network namespace of a host.
    pub fn on(&self, host: &str, program: &[&str]) -> anyhow::Result<CommandOutput> {
        let mut args = vec!["run", host, "--"];
        args.extend(program);
        self.shoal(&args)
    }

    /// Loads the test image on the given hosts. All get the same image, with the same ID.
    pub fn load_image(&self, hosts: &[&str]) -> anyhow::Result<()> {
        let Some((first, others)) = hosts.split_first() else {
            return Ok(());
        };
        let name = crate::image::NAME;
        let import = self.docker_command(first, &["import", "-", name]);
        run_with_input(import, &crate::image::busybox()?)?
            .ok()
            .with_context(|| format!("import on {first}"))?;
        if others.is_empty() {
            return Ok(());
        }
        let archive = format!("{}/image.tar", self.dir());
        self.ok(first, &format!("save -o {archive} {name}"))?;
        for host in others {
            self.ok(host, &format!("load -i {archive}"))
                .with_context(|| format!("load on {host}"))?;
        }
        Ok(())
    }

    /// Returns the number of bytes that a host has sent over the lab's network.
    pub fn sent_bytes(&self, host: &str) -> anyhow::Result<u64> {
        let table = self.on(host, &["cat", "/proc/net/dev"])?.ok()?;
        let mut sent = 0;
        for line in table.lines().skip(2) {
            let (name, numbers) = line.split_once(':').unwrap_or_default();
            // The ninth number counts the sent bytes.
            if name.trim().starts_with("eth") {
                let number = numbers.split_whitespace().nth(8).unwrap_or("0");
                sent += number.parse::<u64>()?;
            }
        }
        ensure!(sent > 0, "{host} has sent nothing: {table}");
        Ok(sent)
    }

    /// Waits until the given hosts have no containers, neither running nor stopped.
    ///
    /// # Errors
    /// Fails if a container still exists after 30 s.
    pub fn until_empty(&self, hosts: &[&str]) -> anyhow::Result<()> {
        until(30, "the hosts have no containers", || {
            for host in hosts {
                let left = self.ok(host, "ps -aq")?;
                ensure!(left.is_empty(), "{host} still has {left}");
            }
            Ok(())
        })
        .map(drop)
    }

    /// Removes the lab. Fails if `shoal lab down` finds leftovers, and lists them in the error.
    pub fn down(mut self) -> anyhow::Result<()> {
        self.down = true;
        let said = self.shoal(&["down"])?;
        ensure!(
            said.code == 0,
            "leftovers after lab down: {}{}",
            said.out,
            said.err
        );
        Ok(())
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if !self.down && std::env::var_os("SHOAL_KEEP_LAB").is_none() {
            drop(self.shoal(&["down"]));
        }
    }
}
