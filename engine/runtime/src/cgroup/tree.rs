//! A container's cgroup in all hierarchies of the host: lists, signals and freezes its processes,
//! and removes the cgroup.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use rustix::event::EventfdFlags;
use shoal_engine_sys::fs::if_present;

use shoal_engine_sys::process::SingleThread;

use super::bounds::number;

/// Directory that contains the cgroup hierarchies.
const ROOT: &str = "/sys/fs/cgroup";
/// File system type of cgroup v2 (`CGROUP2_SUPER_MAGIC`).
const UNIFIED_MAGIC: rustix::fs::FsWord = 0x6367_7270;
/// File system type of cgroup v1 (`CGROUP_SUPER_MAGIC`).
const V1_MAGIC: rustix::fs::FsWord = 0x0027_e0eb;
/// Maximum number of attempts to freeze, thaw or kill all processes of a cgroup.
const TRIES: u32 = 200;
/// Number of attempts to remove a cgroup that still contains exiting processes. All attempts
/// together take about five seconds, because the parent of these processes may be slow to reap
/// them.
const BUSY_TRIES: u32 = 500;

/// Cgroup hierarchies of the host. Hybrid hosts count as cgroup v1, because their controllers are
/// in cgroup v1 hierarchies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Layout {
    /// cgroup v1: mount points of all hierarchies. Each has one or more controllers.
    V1(Vec<PathBuf>),
    /// cgroup v2: mount point of the only hierarchy.
    V2(PathBuf),
}

impl Layout {
    /// Finds the cgroup hierarchies of the host, once for a process and its forks. Fails if none is mounted at
    /// `/sys/fs/cgroup`.
    pub fn detect() -> io::Result<Self> {
        static FOUND: OnceLock<Layout> = OnceLock::new();
        if let Some(found) = FOUND.get() {
            return Ok(found.clone());
        }
        let found = Self::read()?;
        Ok(FOUND.get_or_init(|| found).clone())
    }

    fn read() -> io::Result<Self> {
        let root = Path::new(ROOT);
        if rustix::fs::statfs(root)?.f_type == UNIFIED_MAGIC {
            return Ok(Self::V2(root.to_owned()));
        }
        let mut hierarchies = Vec::new();
        for entry in std::fs::read_dir(root)? {
            let entry = entry?;
            // Skip ordinary folders, the cgroup v2 hierarchy of a hybrid host, and symbolic links.
            // A symbolic link is only a second name of a hierarchy (`cpu` for `cpu,cpuacct`).
            if entry.file_type()?.is_dir() && rustix::fs::statfs(entry.path())?.f_type == V1_MAGIC {
                hierarchies.push(entry.path());
            }
        }
        if hierarchies.is_empty() {
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                "no cgroup hierarchy is mounted at /sys/fs/cgroup",
            ));
        }
        hierarchies.sort();
        Ok(Self::V1(hierarchies))
    }
}

/// The processes of a cgroup that the kernel has killed for lack of memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct OomKills {
    pub count: u64,
    /// Whether there were kills although the cgroup has never exhausted its own limit. The machine or a cgroup above
    /// had no memory left, then.
    pub is_shortage: bool,
}

#[derive(Debug, Clone)]
pub struct Cgroup {
    layout: Layout,
    path: PathBuf,
}

impl Cgroup {
    /// Returns the cgroup with this path below the root of each hierarchy, for example
    /// `/shoal/<id>`. The cgroup need not exist.
    pub fn open(path: &str) -> io::Result<Self> {
        let relative = Path::new(path.trim_start_matches('/'));
        if relative.as_os_str().is_empty()
            || relative.components().any(|part| part.as_os_str() == "..")
        {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "the path does not name a container's cgroup",
            ));
        }
        Ok(Self {
            layout: Layout::detect()?,
            path: relative.to_owned(),
        })
    }

    /// Returns this cgroup and those above it, without the root.
    pub fn lineage(&self) -> impl Iterator<Item = Self> {
        let paths = self.path.ancestors();
        let below_root = paths.filter(|path| !path.as_os_str().is_empty());
        below_root.map(|path| Self {
            layout: self.layout.clone(),
            path: path.to_owned(),
        })
    }

    /// Returns whether the cgroup has processes outside of the children that `is_known` accepts by their names.
    pub fn has_strangers(&self, is_known: impl Fn(&str) -> bool) -> bool {
        let directory = self.directory("memory");
        let mut pids = Vec::new();
        for entry in std::fs::read_dir(&directory)
            .into_iter()
            .flatten()
            .flatten()
        {
            let is_child = entry.file_type().is_ok_and(|kind| kind.is_dir());
            if is_child && !is_known(&entry.file_name().to_string_lossy()) {
                collect(&entry.path(), &mut pids);
            }
        }
        let own = std::fs::read_to_string(directory.join("cgroup.procs"));
        !pids.is_empty() || own.is_ok_and(|text| !text.is_empty())
    }

    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Returns the cgroup's directory in the hierarchy of a controller.
    pub fn directory(&self, controller: &str) -> PathBuf {
        match &self.layout {
            Layout::V2(root) => root.join(&self.path),
            // Several controllers can share a hierarchy. Each of them has a symbolic link with its
            // own name, so this path exists for every controller.
            Layout::V1(_) => Path::new(ROOT).join(controller).join(&self.path),
        }
    }

    pub(super) fn directories(&self) -> Vec<PathBuf> {
        match &self.layout {
            Layout::V2(root) => vec![root.join(&self.path)],
            Layout::V1(hierarchies) => hierarchies
                .iter()
                .map(|hierarchy| hierarchy.join(&self.path))
                .collect(),
        }
    }

    /// Moves the current process into the cgroup, in every hierarchy where the cgroup exists.
    ///
    /// Moving another process takes a kernel-wide lock that waits for an RCU grace period (8 ms or
    /// more). On cgroup v1, a thread can move itself without this lock. The current process has
    /// only one thread, so this moves the whole process. cgroup v2 has no such shortcut.
    ///
    /// # Errors
    /// Fails if the cgroup exists in no hierarchy, or if the kernel rejects the move.
    pub fn enter(&self, _single: &SingleThread) -> io::Result<()> {
        let list = match self.layout {
            Layout::V1(_) => "tasks",
            Layout::V2(_) => "cgroup.procs",
        };
        // The kernel interprets `0` as the process that writes, whatever its id is in this PID namespace.
        self.add(list, "0")
    }

    /// Writes a process id to the file `list` in every hierarchy.
    fn add(&self, list: &str, pid: &str) -> io::Result<()> {
        let mut found = false;
        for directory in self.directories() {
            found |= if_present(std::fs::write(directory.join(list), pid))?.is_some();
        }
        if found {
            Ok(())
        } else {
            Err(io::Error::new(
                io::ErrorKind::NotFound,
                "the container's cgroup does not exist",
            ))
        }
    }

    /// Moves the current process into the cgroup, or into the one of `member`, a process of the container.
    /// With cgroup v2, a container that has created cgroups of its own (systemd, dockerd) keeps its
    /// processes there, and the kernel allows none in the container's own cgroup.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::enter`].
    pub fn enter_beside(&self, single: &SingleThread, member: u32) -> io::Result<()> {
        self.or_beside(self.enter(single), "0", member)
    }

    /// Moves another process as [`Self::enter_beside`] does. This is slower, but ignores the limit of processes.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::enter`].
    pub fn admit(&self, pid: u32, member: u32) -> io::Result<()> {
        let pid = pid.to_string();
        self.or_beside(self.add("cgroup.procs", &pid), &pid, member)
    }

    /// Returns how many more processes the cgroup may have, or `None` if it has no limit.
    pub fn free_processes(&self) -> Option<u64> {
        let number = |file| number(&self.directory("pids").join(file));
        Some(number("pids.max")?.saturating_sub(number("pids.current")?))
    }

    /// Moves a process to the cgroup of `member` if `moved` says that this cgroup takes no processes.
    fn or_beside(&self, moved: io::Result<()>, pid: &str, member: u32) -> io::Result<()> {
        let Layout::V2(root) = &self.layout else {
            return moved;
        };
        match moved {
            Err(error) if matches!(error.raw_os_error(), Some(EBUSY | EOPNOTSUPP)) => {
                let cgroups = std::fs::read_to_string(format!("/proc/{member}/cgroup"))?;
                let path = cgroups.lines().find_map(|line| line.strip_prefix("0::/"));
                let directory = root.join(path.ok_or(error)?);
                std::fs::write(directory.join("cgroup.procs"), pid)
            }
            other => other,
        }
    }

    /// Returns the ids of all processes in the cgroup and its children.
    pub fn processes(&self) -> Vec<u32> {
        let mut pids = Vec::new();
        let directory = match &self.layout {
            Layout::V2(root) => Some(root.join(&self.path)),
            Layout::V1(_) => ["pids", "memory", "freezer", "devices", "cpu"]
                .into_iter()
                .map(|controller| self.directory(controller))
                .find(|directory| directory.exists()),
        };
        if let Some(directory) = directory {
            collect(&directory, &mut pids);
        }
        pids
    }

    /// Sends a signal to all processes in the cgroup. `SIGKILL` is repeated until no new process is
    /// found, so that no process escapes by forking.
    pub fn signal_all(&self, signal: i32) {
        const SIGKILL: i32 = 9;
        if let (Layout::V2(root), SIGKILL) = (&self.layout, signal)
            && std::fs::write(root.join(&self.path).join("cgroup.kill"), "1").is_ok()
        {
            return;
        }
        let mut seen = Vec::new();
        for _ in 0..TRIES {
            let found: Vec<u32> = self
                .processes()
                .into_iter()
                .filter(|pid| !seen.contains(pid))
                .collect();
            if found.is_empty() {
                return;
            }
            for pid in found {
                if let Ok(process) = shoal_engine_sys::namespace::open_process(pid) {
                    // An error means that the process has exited in the meantime.
                    let _ = shoal_engine_sys::signal::send(&process, signal);
                }
                seen.push(pid);
            }
            if signal != SIGKILL {
                return;
            }
        }
    }

    /// Freezes all processes, and waits until they are frozen.
    pub fn freeze(&self) -> io::Result<()> {
        self.set_frozen(true).inspect_err(|_| {
            // Thaw the processes that are already frozen, because the caller reports that pausing
            // failed.
            let _ = self.set_frozen(false);
        })
    }

    /// Thaws all processes.
    pub fn thaw(&self) -> io::Result<()> {
        self.set_frozen(false)
    }

    fn set_frozen(&self, frozen: bool) -> io::Result<()> {
        for attempt in 0..TRIES {
            // cgroup v1 ignores a request if a process forks at the same moment. So repeat the
            // request in every attempt, as runc does.
            match &self.layout {
                Layout::V1(_) => {
                    let word = if frozen { "FROZEN" } else { "THAWED" };
                    std::fs::write(self.directory("freezer").join("freezer.state"), word)?;
                }
                Layout::V2(_) => {
                    std::fs::write(
                        self.directory("").join("cgroup.freeze"),
                        if frozen { "1" } else { "0" },
                    )?;
                }
            }
            if self.is_frozen()? == frozen {
                return Ok(());
            }
            pause(attempt);
        }
        Err(io::Error::new(
            io::ErrorKind::TimedOut,
            "the kernel did not freeze or thaw all processes in time",
        ))
    }

    /// Returns whether all processes are frozen.
    pub fn is_frozen(&self) -> io::Result<bool> {
        match &self.layout {
            Layout::V1(_) => {
                let state =
                    std::fs::read_to_string(self.directory("freezer").join("freezer.state"))?;
                Ok(state.trim_end() == "FROZEN")
            }
            Layout::V2(_) => {
                let events = std::fs::read_to_string(self.directory("").join("cgroup.events"))?;
                Ok(events.lines().any(|line| line == "frozen 1"))
            }
        }
    }

    /// Returns no kills if the kernel does not count them.
    pub fn oom_kills(&self) -> OomKills {
        let memory = self.directory("memory");
        let file = match &self.layout {
            Layout::V1(_) => "memory.oom_control",
            Layout::V2(_) => "memory.events",
        };
        let text = std::fs::read_to_string(memory.join(file)).unwrap_or_default();
        let has_exhausted_limit = || match &self.layout {
            // These counters also grow when page cache fills the limit. In doubt, the limit gets the blame.
            Layout::V1(_) => {
                let read = |name: &str| number(&memory.join(format!("memory.{name}")));
                // Newer kernels count no failures for the limit with swap.
                let swap = read("memsw.max_usage_in_bytes").zip(read("memsw.limit_in_bytes"));
                read("failcnt").is_some_and(|count| count > 0)
                    || read("memsw.failcnt").is_some_and(|count| count > 0)
                    || swap.is_some_and(|(peak, limit)| peak >= limit)
            }
            Layout::V2(_) => counter(&text, "oom") > 0,
        };

        let count = counter(&text, "oom_kill");
        OomKills {
            count,
            is_shortage: count > 0 && !has_exhausted_limit(),
        }
    }

    /// Returns a file descriptor that tells when the kernel kills a process because the container has
    /// reached its memory limit. Also returns whether this is a priority event (`POLLPRI`).
    ///
    /// # Errors
    /// Fails if the cgroup does not exist or has no memory controller.
    pub fn oom_notifier(&self) -> io::Result<(OwnedFd, bool)> {
        let memory = self.directory("memory");
        if let Layout::V2(_) = self.layout {
            return Ok((File::open(memory.join("memory.events"))?.into(), true));
        }
        let control = File::open(memory.join("memory.oom_control"))?;
        let flags = EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK;
        let notifier = rustix::event::eventfd(0, flags)?;
        let pair = format!("{} {}", notifier.as_raw_fd(), control.as_raw_fd());
        std::fs::write(memory.join("cgroup.event_control"), pair)?;
        Ok((notifier, false))
    }

    /// Removes the cgroup and its children from every hierarchy. Waits for processes that are still
    /// exiting.
    ///
    /// # Errors
    /// Returns the first failure, after trying all hierarchies.
    pub fn remove(&self) -> io::Result<()> {
        let mut failure = None;
        // Count the attempts for all hierarchies together, because all hierarchies contain the same
        // processes.
        let mut attempt = 0;
        // On hybrid hosts, some OCI runtimes also create the cgroup in the cgroup v2 hierarchy,
        // although that hierarchy has no controllers there. So remove the cgroup from that
        // hierarchy, too.
        let beside = matches!(self.layout, Layout::V1(_))
            .then(|| Path::new(ROOT).join("unified").join(&self.path));
        for directory in self.directories().into_iter().chain(beside) {
            let mut result = remove_tree(&directory);
            while attempt < BUSY_TRIES
                && matches!(&result, Err(error) if error.raw_os_error() == Some(EBUSY))
            {
                pause(attempt);
                attempt += 1;
                result = remove_tree(&directory);
            }
            failure = failure.or(result.err());
        }
        failure.map_or(Ok(()), Err)
    }

    /// Removes the cgroup from every hierarchy where it is empty.
    pub fn remove_if_empty(&self) {
        for directory in self.directories() {
            let _used_by_others = std::fs::remove_dir(directory);
        }
    }
}

const EBUSY: i32 = 16;
/// Error for a cgroup that only takes threads.
const EOPNOTSUPP: i32 = 95;

/// Sleeps for 1 ms in the first 20 attempts, then for 10 ms. This blocks the calling thread, so
/// call it only in the shim or in a thread for blocking work.
fn pause(attempt: u32) {
    let milliseconds = if attempt < 20 { 1 } else { 10 };
    let timeout = rustix::event::Timespec {
        tv_sec: 0,
        tv_nsec: milliseconds * 1_000_000,
    };
    let _ = rustix::event::poll(&mut [], Some(&timeout));
}

/// Returns a number from a file of the kernel whose lines are `name number`; 0 if the line is missing.
pub fn counter(text: &str, name: &str) -> u64 {
    let mut pairs = text.lines().filter_map(|line| line.split_once(' '));
    let found = pairs.find(|(key, _)| *key == name);
    found.and_then(|(_, value)| value.parse().ok()).unwrap_or(0)
}

fn collect(directory: &Path, pids: &mut Vec<u32>) {
    let text = std::fs::read_to_string(directory.join("cgroup.procs")).unwrap_or_default();
    pids.extend(text.lines().filter_map(|line| line.parse::<u32>().ok()));
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            collect(&entry.path(), pids);
        }
    }
}

/// Removes a cgroup directory. Looks for child cgroups only if the kernel reports the directory as
/// busy, because listing is slower than removing.
pub(super) fn remove_tree(directory: &Path) -> io::Result<()> {
    match std::fs::remove_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) if error.raw_os_error() == Some(EBUSY) => {}
        other => return other,
    }
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_tree(&entry.path())?;
        }
    }
    std::fs::remove_dir(directory)
}
