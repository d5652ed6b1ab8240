//! Environment of a test: a root file system with busybox, and functions that create and run
//! containers in it.

use std::future::Future;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use oci_spec::runtime::Spec;
use shoal_runtime::shim::client::{AttachEvent, AttachOptions, Shim, ShimError, ShimProgram};
use shoal_runtime::shim::config::{ExitRecord, LogSink, RuntimeKind, ShimConfig};
use shoal_runtime::spec::{self, SpecInput};

/// The runtime that creates the containers of a test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Backend {
    Builtin,
    Runc,
}

impl Backend {
    pub(crate) const ALL: [Self; 2] = [Self::Builtin, Self::Runc];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Builtin => "builtin",
            Self::Runc => "runc",
        }
    }

    fn kind(self) -> RuntimeKind {
        match self {
            Self::Builtin => RuntimeKind::Builtin,
            Self::Runc => RuntimeKind::Binary {
                path: PathBuf::from(RUNC),
                args: Vec::new(),
            },
        }
    }
}

const RUNC: &str = "/usr/sbin/runc";
const BUSYBOX: &str = "/bin/busybox";

/// Environment of a test: a directory with a root file system and the directories of shims.
/// Dropping it kills the containers and removes the directory.
pub(crate) struct Sandbox {
    pub(crate) backend: Backend,
    pub(crate) dir: tempfile::TempDir,
    pub(crate) program: ShimProgram,
    runtime: tokio::runtime::Runtime,
}

/// A created or running container.
pub(crate) struct Running {
    pub(crate) shim: Shim,
    pub(crate) dir: PathBuf,
    pub(crate) cgroup: String,
}

/// Exit status and output of a container.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) exit: ExitRecord,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Sandbox {
    pub(crate) fn new(backend: Backend) -> Self {
        // Containers of the tests need device files, which many systems forbid in `/tmp`.
        Self::new_in(backend, Path::new("/var/tmp"))
    }

    pub(crate) fn new_in(backend: Backend, place: &Path) -> Self {
        let dir = tempfile::Builder::new()
            .prefix("shoal-runtime-")
            .tempdir_in(place)
            .unwrap();
        // The mode of a temporary directory is 0700, but users in the container must be able to
        // reach their root.
        std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
        let rootfs = dir.path().join("rootfs");
        for part in [
            "bin", "etc", "proc", "sys", "dev", "tmp", "root", "home/web", "sbin",
        ] {
            std::fs::create_dir_all(rootfs.join(part)).unwrap();
        }
        std::fs::set_permissions(rootfs.join("tmp"), std::fs::Permissions::from_mode(0o1777))
            .unwrap();
        std::fs::copy(BUSYBOX, rootfs.join("bin/busybox")).unwrap();
        for applet in [
            "sh", "cat", "ls", "id", "true", "false", "sleep", "echo", "stat", "mount", "dd",
            "head", "tail", "tr", "wc", "hostname", "ps", "kill", "yes", "stty", "readlink",
            "mkdir", "touch", "rm", "umount", "mknod", "chmod", "find", "grep", "env", "test",
            "pwd", "seq", "tty", "unshare", "printf", "ulimit", "dmesg", "date", "ln", "cut",
        ] {
            symlink("busybox", rootfs.join("bin").join(applet)).unwrap();
        }
        std::fs::write(
            rootfs.join("etc/passwd"),
            "root:x:0:0::/root:/bin/sh\nweb:x:1000:1001::/home/web:/bin/sh\n",
        )
        .unwrap();
        std::fs::write(
            rootfs.join("etc/group"),
            "root:x:0:\nweb:x:1001:\nlogs:x:40:web\n",
        )
        .unwrap();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let program = ShimProgram::open(Path::new("/proc/self/exe")).unwrap();
        Self {
            backend,
            dir,
            program,
            runtime,
        }
    }

    pub(crate) fn rootfs(&self) -> PathBuf {
        self.dir.path().join("rootfs")
    }

    pub(crate) fn wait_for<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    /// Returns the description of a container that runs this command.
    pub(crate) fn input(&self, args: &[&str]) -> SpecInput {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let id = format!(
            "t{:08x}{:08x}",
            std::process::id(),
            COUNT.fetch_add(1, Ordering::Relaxed)
        );
        SpecInput {
            cgroup: format!("/shoal-test/{id}"),
            id,
            rootfs: self.rootfs(),
            args: args.iter().map(|arg| (*arg).to_owned()).collect(),
            env: vec!["PATH=/sbin:/bin".to_owned()],
            hostname: "box".to_owned(),
            ..SpecInput::default()
        }
    }

    pub(crate) fn config(&self, input: &SpecInput) -> ShimConfig {
        ShimConfig {
            id_map: None,
            restore: None,
            serves_client: false,
            subpaths: Default::default(),
            images: Default::default(),
            id: input.id.clone(),
            runtime: self.backend.kind(),
            terminal: input.terminal,
            console_size: None,
            open_stdin: false,
            stdin_once: false,
            log: LogSink::None,
            rootfs: None,
            cgroup: input.cgroup.clone(),
        }
    }

    pub(crate) fn shim_dir(&self, id: &str) -> PathBuf {
        self.dir.path().join("exec-root/shim").join(id)
    }

    pub(crate) fn create(&self, input: &SpecInput) -> Result<Running, ShimError> {
        self.create_with(input, |_| {})
    }

    pub(crate) fn create_with(
        &self,
        input: &SpecInput,
        change: impl FnOnce(&mut ShimConfig),
    ) -> Result<Running, ShimError> {
        self.create_from(input, change, |_| {})
    }

    /// Creates a container after changing its shim's configuration and its specification.
    pub(crate) fn create_from(
        &self,
        input: &SpecInput,
        change: impl FnOnce(&mut ShimConfig),
        change_spec: impl FnOnce(&mut Spec),
    ) -> Result<Running, ShimError> {
        let mut built = spec::build(input).unwrap();
        change_spec(&mut built.spec);
        let mut config = self.config(input);
        change(&mut config);
        let dir = self.shim_dir(&input.id);
        let shim = self.wait_for(Shim::spawn(&self.program, &dir, &config, built))?;
        Ok(Running {
            shim,
            dir,
            cgroup: input.cgroup.clone(),
        })
    }

    /// Creates and starts a container, and returns its output and exit status.
    pub(crate) fn run(&self, input: &SpecInput) -> Outcome {
        let running = self.create(input).unwrap();
        self.finish(&running)
    }

    /// Starts a created container, and returns its output and exit status.
    pub(crate) fn finish(&self, running: &Running) -> Outcome {
        let outcome = self.wait_for(async {
            let attachment = running.shim.attach(AttachOptions::default()).await.unwrap();
            running.shim.start().await.unwrap();
            read_all(attachment.output).await
        });
        assert_gone(&running.cgroup);
        outcome
    }

    /// Runs a shell script in a container and returns its standard output. The script must succeed.
    pub(crate) fn shell(&self, script: &str, change: impl FnOnce(&mut SpecInput)) -> String {
        let mut input = self.input(&["sh", "-c", script]);
        change(&mut input);
        let outcome = self.run(&input);
        assert_eq!(outcome.exit.code, 0, "{script}: {outcome:?}");
        outcome.stdout
    }

    /// Runs a shell script in a container. The script must fail.
    pub(crate) fn shell_fails(&self, script: &str, change: impl FnOnce(&mut SpecInput)) -> Outcome {
        let mut input = self.input(&["sh", "-c", script]);
        change(&mut input);
        let outcome = self.run(&input);
        assert_ne!(outcome.exit.code, 0, "{script}: {outcome:?}");
        outcome
    }
}

impl Drop for Sandbox {
    /// Kills the containers that a failed test has left running.
    fn drop(&mut self) {
        for entry in std::fs::read_dir(self.dir.path().join("exec-root/shim"))
            .into_iter()
            .flatten()
            .flatten()
        {
            let Ok(bytes) = std::fs::read(entry.path().join("bundle.json")) else {
                continue;
            };
            let Ok(config) = serde_json::from_slice::<ShimConfig>(&bytes) else {
                continue;
            };
            if let Ok(cgroup) = shoal_runtime::cgroup::Cgroup::open(&config.cgroup) {
                cgroup.signal_all(9);
                let _ = cgroup.thaw();
            }
        }
    }
}

/// Reads the output of an attached process until it exits.
pub(crate) async fn read_all(mut output: shoal_runtime::shim::client::AttachOutput) -> Outcome {
    let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
    loop {
        match output.next().await.unwrap() {
            Some(AttachEvent::Stdout(bytes)) => stdout.extend_from_slice(&bytes),
            Some(AttachEvent::Stderr(bytes)) => stderr.extend_from_slice(&bytes),
            Some(AttachEvent::Exited(exit)) => {
                let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
                return Outcome {
                    exit,
                    stdout: text(&stdout),
                    stderr: text(&stderr),
                };
            }
            None => panic!(
                "the shim closed the stream: {:?}",
                String::from_utf8_lossy(&stdout)
            ),
        }
    }
}

/// Waits until the cgroup is removed from all hierarchies.
pub(crate) fn assert_gone(cgroup: &str) {
    eventually(&format!("{cgroup} is gone"), || {
        let hierarchies = std::fs::read_dir("/sys/fs/cgroup").unwrap();
        let is_left = |root: PathBuf| root.join(cgroup.trim_start_matches('/')).exists();
        !is_left("/sys/fs/cgroup".into()) && !hierarchies.flatten().any(|one| is_left(one.path()))
    });
}

/// Returns the directory of a cgroup in the hierarchy of a controller.
pub(crate) fn cgroup_directory(cgroup: &str, controller: &str) -> PathBuf {
    let cgroup = shoal_runtime::cgroup::Cgroup::open(cgroup).unwrap();
    cgroup.directory(controller)
}

/// Returns a deadline of `seconds`, multiplied by the number in `SHOAL_TEST_PATIENCE`, which slow
/// machines set.
pub(crate) fn scaled_timeout(seconds: u64) -> Duration {
    let factor = std::env::var("SHOAL_TEST_PATIENCE").map_or(1, |factor| factor.parse().unwrap());
    Duration::from_secs(seconds * factor)
}

/// Waits until `condition` returns true. Panics after ten seconds, scaled for slow hosts; `what` names
/// the condition.
pub(crate) fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + scaled_timeout(10);
    while !condition() {
        assert!(tokio::time::Instant::now() < deadline, "never: {what}");
        std::thread::park_timeout(Duration::from_millis(10));
    }
}
