//! Network namespace in which tests start daemons in the same way as scripts start dockerd.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, ensure};
use shoal_tests::command::{CommandOutput, command, run, run_with_input};
use shoal_tests::image;
use shoal_tests::lab::binary;
use shoal_tests::wait::until;

/// Network namespace for the daemons of a test and the folder for their files. Both are removed
/// when the value is dropped.
pub(super) struct Host {
    pub(super) name: String,
    pub(super) folder: PathBuf,
}

impl Host {
    pub(super) fn new(name: &str) -> anyhow::Result<Self> {
        let host = Self {
            name: format!("shoal-{name}"),
            folder: PathBuf::from(format!("/tmp/shoal-daemon-{name}")),
        };
        host.remove();
        std::fs::create_dir_all(&host.folder)?;
        run("ip", &["netns", "add", &host.name])?.ok()?;
        host.run(&["ip", "link", "set", "lo", "up"])?.ok()?;
        Ok(host)
    }

    /// Runs each daemon with `--teardown`, which removes its containers, networks and mounts. Then
    /// removes the namespace and the folder.
    fn remove(&self) {
        for entry in std::fs::read_dir(&self.folder)
            .into_iter()
            .flatten()
            .flatten()
        {
            let name = entry.file_name().to_string_lossy().into_owned();
            if entry.path().join("exec").exists() {
                drop(
                    self.dockerd().and_then(|program| {
                        self.run(&self.words(&program, &name, &["--teardown"]))
                    }),
                );
            }
        }
        drop(run("ip", &["netns", "del", &self.name]));
        drop(std::fs::remove_dir_all(&self.folder));
    }

    /// Returns the command line of a daemon.
    pub(super) fn words(&self, program: &str, name: &str, more: &[&str]) -> Vec<String> {
        let of = |ending: &str| self.path(&format!("{name}{ending}"));
        let named = [
            ("--data-root", of("/data")),
            ("--exec-root", of("/exec")),
            ("--pidfile", of(".pid")),
            ("--host", format!("unix://{}", of(".sock"))),
            ("--cgroup-parent", format!("/{}-{name}", self.name)),
            ("--config-file", of(".json")),
        ];
        let named = named
            .into_iter()
            .flat_map(|(flag, value)| [flag.to_owned(), value]);
        std::iter::once(program.to_owned())
            .chain(named)
            .chain(more.iter().map(|word| (*word).to_owned()))
            .collect()
    }

    pub(super) fn path(&self, name: &str) -> String {
        self.folder.join(name).display().to_string()
    }

    pub(super) fn write(&self, name: &str, text: &str) -> anyhow::Result<String> {
        std::fs::write(self.folder.join(name), text)?;
        Ok(self.path(name))
    }

    /// Runs a program in the network namespace.
    pub(super) fn run<S: AsRef<str>>(&self, words: &[S]) -> anyhow::Result<CommandOutput> {
        run_with_input(self.command(words), b"")
    }

    /// Prepares to run a program in the network namespace.
    pub(super) fn command<S: AsRef<str>>(&self, words: &[S]) -> Command {
        // `ip netns exec` would hide the cgroups, because it mounts a new `/sys`.
        let namespace = format!("--net=/run/netns/{}", self.name);
        let all: Vec<&str> = std::iter::once(namespace.as_str())
            .chain(words.iter().map(AsRef::as_ref))
            .collect();
        command("nsenter", &all)
    }

    /// Creates a link with the name `dockerd` to the tested binary and returns its path.
    pub(super) fn dockerd(&self) -> anyhow::Result<String> {
        let link = self.folder.join("dockerd");
        if !link.exists() {
            std::os::unix::fs::symlink(std::fs::canonicalize(binary())?, &link)?;
        }
        Ok(link.display().to_string())
    }

    /// Starts a daemon under the name `dockerd` and waits until it answers.
    pub(super) fn start(&self, name: &str, more: &[&str]) -> anyhow::Result<Daemon<'_>> {
        self.start_with(name, more, &[])
    }

    /// Starts a daemon with more environment variables.
    pub(super) fn start_with(
        &self,
        name: &str,
        more: &[&str],
        variables: &[(&str, &str)],
    ) -> anyhow::Result<Daemon<'_>> {
        let (socket, file) = (
            format!("unix://{}", self.path(&format!("{name}.sock"))),
            self.path(&format!("{name}.json")),
        );
        if !Path::new(&file).exists() {
            std::fs::write(&file, "{}")?;
        }
        let mut words = self.words(&self.dockerd()?, name, more);
        // The free space of this machine must not decide a test.
        words.push("--min-free-disk=off".to_owned());
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(self.folder.join(format!("{name}.log")))?;
        let process = self
            .command(&words)
            .envs(variables.iter().copied())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()?;
        let daemon = Daemon {
            host: self,
            name: name.to_owned(),
            socket,
            process,
        };
        until(20, "the daemon answers", || {
            daemon.docker(&["version"])?.ok().map(drop)
        })
        .with_context(|| daemon.log())?;
        Ok(daemon)
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.remove();
        if !std::thread::panicking() {
            assert!(!self.folder.exists(), "{} is left", self.folder.display());
            let cgroups = std::fs::read_dir("/sys/fs/cgroup/memory")
                .into_iter()
                .flatten()
                .flatten();
            let names: Vec<_> = cgroups
                .map(|entry| entry.file_name().to_string_lossy().into_owned())
                .collect();
            let own = format!("{}-", self.name);
            assert!(
                !names.iter().any(|name| name.starts_with(&own)),
                "a cgroup is left: {names:?}"
            );
        }
    }
}

/// Running daemon on a [`Host`].
pub(super) struct Daemon<'a> {
    host: &'a Host,
    pub(super) name: String,
    pub(super) socket: String,
    process: Child,
}

impl Daemon<'_> {
    pub(super) fn docker(&self, args: &[&str]) -> anyhow::Result<CommandOutput> {
        let all: Vec<&str> = ["-H", &self.socket]
            .into_iter()
            .chain(args.iter().copied())
            .collect();
        run("docker", &all)
    }

    pub(super) fn ok(&self, args: &[&str]) -> anyhow::Result<String> {
        self.docker(args)?
            .ok()
            .with_context(|| format!("docker {args:?}: {}", self.log()))
    }

    /// Runs `docker` with the words of `line`, in which `IMAGE` stands for the image of the tests.
    pub(super) fn line(&self, line: &str) -> anyhow::Result<String> {
        let line = line.replace("IMAGE", image::NAME);
        self.ok(&Vec::from_iter(line.split_whitespace()))
    }

    /// Runs a shell script in a new container with these flags of `docker run`.
    pub(super) fn script(&self, flags: &str, script: &str) -> anyhow::Result<String> {
        let words = ["run"].into_iter().chain(flags.split_whitespace());
        self.ok(&Vec::from_iter(words.chain([
            image::NAME,
            "sh",
            "-c",
            script,
        ])))
    }

    pub(super) fn load_image(&self) -> anyhow::Result<()> {
        let import = command("docker", &["-H", &self.socket, "import", "-", image::NAME]);
        run_with_input(import, &image::busybox()?)?.ok().map(drop)
    }

    pub(super) fn log(&self) -> String {
        std::fs::read_to_string(self.host.folder.join(format!("{}.log", self.name)))
            .unwrap_or_default()
    }

    pub(super) fn signal(&self, signal: &str) -> anyhow::Result<()> {
        let pid = std::fs::read_to_string(self.host.folder.join(format!("{}.pid", self.name)))?;
        run("kill", &[signal, pid.trim()])?.ok().map(drop)
    }

    pub(super) fn reload(&self, file: &str) -> anyhow::Result<()> {
        self.host.write(&format!("{}.json", self.name), file)?;
        self.signal("-HUP")
    }

    /// Stops the daemon and waits until it has exited.
    pub(super) fn stop(mut self) -> anyhow::Result<()> {
        self.signal("-TERM")?;
        let mut ended = None;
        until(30, "the daemon exits", || {
            ended = self.process.try_wait()?;
            ended.map(drop).context("the daemon is still running")
        })
        .with_context(|| self.log())?;
        ensure!(
            ended.is_some_and(|status| status.success()),
            "{}",
            self.log()
        );
        Ok(())
    }
}

impl Drop for Daemon<'_> {
    fn drop(&mut self) {
        if !matches!(self.process.try_wait(), Ok(Some(_))) {
            // The test failed. Remove the containers of the daemon, because they would keep
            // running.
            drop(self.docker(&["ps", "-aq"]).map(|said| {
                said.out
                    .lines()
                    .for_each(|id| drop(self.docker(&["rm", "-f", id])));
            }));
            drop(self.signal("-TERM"));
            drop(self.process.wait());
        }
    }
}
