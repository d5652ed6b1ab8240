//! Collects the kernel's notices of changes below a folder, so that a pass can leave the other names alone.
//!
//! ## Design notes
//! - A walk watches each folder before it lists the names. So a pass has seen each change, or a notice tells of it.
//! - Stores into a mapping and asynchronous writes cause no notice until the file is closed. The caller names the files
//!   that are still open.
//! - A notice has one name of a file. A pass that meets hard links there therefore visits everything. A write through
//!   a link that is made and removed between two passes stays unseen until the next watch.
//! - After any lost notice, the next pass visits everything.

use std::collections::{HashMap, HashSet};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, Reader, WatchFlags};
use rustix::io::Errno;
use shoal_engine_sys::fs::{Directory, handle_path};

use crate::inode::Inode;
use crate::message::Stamp;
use crate::scope::Scope;

const CHANGES: WatchFlags = WatchFlags::MODIFY
    .union(WatchFlags::ATTRIB)
    .union(WatchFlags::CLOSE_WRITE)
    .union(WatchFlags::CREATE)
    .union(WatchFlags::DELETE)
    .union(WatchFlags::MOVE);
const LARGE_BYTES: u64 = 1 << 20;
const MAX_NOTICES: usize = 500_000;
/// Time after which the reading thread sees that the watch has ended.
const PATIENCE: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 100_000_000,
};

/// Number of folders in all watches.
static WATCHED: AtomicUsize = AtomicUsize::new(0);

/// Serves the passes over one source, of which the first has to visit everything.
#[derive(Clone, Default)]
pub struct Watch(Option<Arc<Shared>>);

struct Shared {
    queue: OwnedFd,
    max_folders: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The path of each watched folder, as the last walk has found it.
    folders: HashMap<i32, Vec<u8>>,
    /// The folders and names with a notice, each with whether the name may have become another file.
    notices: HashMap<(i32, Vec<u8>), bool>,
    is_incomplete: bool,
    /// The inodes of the visited files, each with the end of its path in `paths`.
    files: Vec<(u64, usize)>,
    paths: Vec<u8>,
    large: HashSet<u64>,
}

impl Drop for State {
    fn drop(&mut self) {
        WATCHED.fetch_sub(self.folders.len(), Ordering::Relaxed);
    }
}

impl Watch {
    /// If the kernel allows no watch, all passes visit everything, as with the default.
    pub fn begin() -> Self {
        let start = || {
            let limit = std::fs::read_to_string("/proc/sys/fs/inotify/max_user_watches").ok()?;
            let shared = Arc::new(Shared {
                queue: inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok()?,
                // The containers' root shares this limit.
                max_folders: limit.trim().parse::<usize>().ok()? / 2,
                state: Mutex::default(),
            });
            let weak = Arc::downgrade(&shared);
            std::thread::Builder::new()
                .spawn(move || listen(&weak))
                .ok()?;
            Some(shared)
        };
        Self(start())
    }

    /// Returns the scope of the changes since the last call, with the files that have these inodes.
    pub fn changes(&self, open: &HashSet<u64>) -> Scope {
        let Some(shared) = &self.0 else {
            return Scope::default();
        };
        let mut state = shared.read();
        let notices = std::mem::take(&mut state.notices);
        if std::mem::take(&mut state.is_incomplete) {
            return Scope::default();
        }

        let mut paths = Vec::new();
        for ((folder, name), is_replaced) in notices {
            let Some(folder) = state.folders.get(&folder) else {
                return Scope::default();
            };
            let separator = if folder.is_empty() || name.is_empty() {
                ""
            } else {
                "/"
            };
            paths.push(([folder, separator.as_bytes(), &name].concat(), is_replaced));
        }
        let mut start = 0;
        for (inode, end) in state.files.iter().filter(|_| !open.is_empty()) {
            paths.extend(
                open.contains(inode)
                    .then(|| (state.paths[start..*end].to_vec(), false)),
            );
            start = *end;
        }
        Scope::of(paths)
    }

    /// Returns the inodes of the large files. An early pass that visits them notes those that have become idle, and the
    /// last pass then need not read these although they are open.
    pub fn large_files(&self) -> HashSet<u64> {
        let large = |shared: &Arc<Shared>| shared.state.lock().large.clone();
        self.0.as_ref().map(large).unwrap_or_default()
    }

    pub(crate) fn has_notices(&self) -> bool {
        self.0
            .iter()
            .any(|shared| !shared.read().notices.is_empty())
    }

    /// Reads no notice while the call runs.
    #[cfg(test)]
    pub(crate) fn stalled<T>(&self, call: impl FnOnce() -> T) -> T {
        let _state = self.0.as_ref().map(|shared| shared.state.lock());
        call()
    }

    pub(crate) const fn is_active(&self) -> bool {
        self.0.is_some()
    }

    /// `listed` is the stamp that the walk has seen.
    pub(crate) fn add_folder(&self, folder: &Directory, path: &[u8], listed: Stamp) {
        let Some(shared) = &self.0 else { return };
        let mut state = shared.state.lock();
        let has_room = WATCHED.load(Ordering::Relaxed) < shared.max_folders;
        let add = || inotify::add_watch(&shared.queue, handle_path(folder.as_fd()), CHANGES).ok();
        let Some(number) = has_room.then(add).flatten() else {
            state.is_incomplete = true;
            return;
        };

        let is_new = state.folders.insert(number, path.to_vec()).is_none();
        WATCHED.fetch_add(is_new.into(), Ordering::Relaxed);
        if Inode::Open(folder.as_fd()).stamp().ok() != Some(listed) {
            state.notices.insert((number, Vec::new()), false);
        }
    }

    pub(crate) fn add_file(&self, stamp: Stamp, path: &[u8]) {
        let Some(shared) = &self.0 else { return };
        let mut state = shared.state.lock();
        state.paths.extend(path);
        let end = state.paths.len();
        state.files.push((stamp.inode, end));
        state
            .large
            .extend((stamp.size >= LARGE_BYTES).then_some(stamp.inode));
    }
}

impl Shared {
    /// Returns the state with all notices that the kernel has queued.
    fn read(&self) -> parking_lot::MutexGuard<'_, State> {
        let mut state = self.state.lock();
        let mut buffer = vec![MaybeUninit::uninit(); 64 << 10];
        let mut reader = Reader::new(&self.queue, &mut buffer);
        // Busy writers could keep the queue filled for ever.
        for _ in 0..MAX_NOTICES {
            let notice = match reader.next() {
                Ok(notice) if !notice.events().contains(ReadFlags::QUEUE_OVERFLOW) => notice,
                Err(Errno::AGAIN) => return state,
                _ => break,
            };
            if state.notices.len() >= MAX_NOTICES {
                state.is_incomplete = true;
                continue;
            }

            let replacing =
                ReadFlags::CREATE | ReadFlags::DELETE | ReadFlags::MOVED_FROM | ReadFlags::MOVED_TO;
            let name = notice.file_name().map_or(&[][..], |name| name.to_bytes());
            *state
                .notices
                .entry((notice.wd(), name.to_vec()))
                .or_default() |= notice.events().intersects(replacing);
        }
        state.is_incomplete = true;
        state
    }
}

/// Keeps the kernel's short queue empty, until the watch has ended.
fn listen(shared: &Weak<Shared>) {
    while let Some(shared) = shared.upgrade() {
        let _ = poll(
            &mut [PollFd::new(&shared.queue, PollFlags::IN)],
            Some(&PATIENCE),
        );
        parking_lot::MutexGuard::unlock_fair(shared.read());
    }
}
