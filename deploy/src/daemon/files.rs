//! The daemon's lock files and its pidfile.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use rustix::fs::{FlockOperation, flock};
use shoal_kit::folder_format;
use tokio::time::Instant;

/// Format of the data root and the exec root. The folders of the cluster and of the registry have their
/// own numbers.
pub(super) const FORMAT: u32 = 1;

/// Time limit for a killed daemon to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Exclusive lock of a folder. The kernel releases the lock when the process exits, even after a
/// crash.
#[derive(Debug)]
pub(crate) struct FolderLock {
    _file: File,
}

impl FolderLock {
    /// Fails if a daemon has locked the folder. Creates nothing.
    pub(super) fn check(folder: &Path) -> anyhow::Result<()> {
        if let Ok(file) = File::open(folder.join("lock"))
            && flock(&file, FlockOperation::NonBlockingLockShared).is_err()
        {
            bail!("a daemon uses the folder {}", folder.display());
        }
        Ok(())
    }

    /// Creates the folder if it is missing and locks it. A killed daemon keeps the lock until the
    /// kernel has ended all of its threads, so this function waits up to [`EXIT_TIMEOUT`] for the lock.
    /// Fails if a newer release has changed the format of the folder.
    pub(crate) async fn take(folder: &Path) -> anyhow::Result<Self> {
        // Other users may traverse the folder to reach their own files in bind-mounted volumes, but
        // may not list it.
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o711)
            .create(folder)
            .with_context(|| format!("cannot create the folder {}", folder.display()))?;
        let path = folder.join("lock");
        let file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(0o600)
            .open(&path)
            .with_context(|| format!("cannot open {}", path.display()))?;
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
            if Instant::now() >= deadline {
                bail!(
                    "the folder {} is in use by another daemon: choose other folders with \
                     --data-root and --exec-root",
                    folder.display()
                );
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        folder_format::open(folder, FORMAT)?;
        Ok(Self { _file: file })
    }
}

/// Returns whether a process exists and has not ended. A process that has ended exists until its parent
/// has read its exit status.
fn is_running(pid: u32) -> bool {
    let Ok(stat) = std::fs::read_to_string(format!("/proc/{pid}/stat")) else {
        return false;
    };
    // The state follows the program's name, which can contain any character.
    let state = stat
        .rsplit_once(')')
        .map_or("", |(_, rest)| rest.trim_start());
    !state.starts_with(['Z', 'X'])
}

/// Pidfile of the daemon, which is removed when the daemon stops normally.
#[derive(Debug)]
pub(crate) struct PidFile {
    path: PathBuf,
}

impl PidFile {
    /// Fails if the pidfile names another running process.
    pub(super) fn check(path: &Path) -> anyhow::Result<()> {
        if let Some(pid) = std::fs::read_to_string(path)
            .ok()
            .and_then(|text| text.trim().parse::<u32>().ok())
            && pid != std::process::id()
            && is_running(pid)
        {
            bail!(
                "process {pid} is running and {} is its pidfile: stop it, or choose another \
                 pidfile with --pidfile",
                path.display()
            );
        }
        Ok(())
    }

    /// Writes the pidfile. Fails if the existing pidfile names another running process.
    pub(crate) fn write(path: &Path) -> anyhow::Result<Self> {
        Self::check(path)?;
        if let Some(folder) = path.parent() {
            std::fs::create_dir_all(folder)
                .with_context(|| format!("cannot create {}", folder.display()))?;
        }
        let mut file = File::create(path)
            .with_context(|| format!("cannot write the pidfile {}", path.display()))?;
        write!(file, "{}", std::process::id())?;
        Ok(Self {
            path: path.to_owned(),
        })
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        // If the removal fails, the next start detects that the pidfile is stale.
        let _ = std::fs::remove_file(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_one_daemon_can_use_a_data_folder_and_a_pidfile() {
        let folder = std::env::temp_dir().join(format!("shoal-files-{}", std::process::id()));
        let lock = FolderLock::take(&folder).await.expect("first");
        assert!(FolderLock::take(&folder).await.is_err());
        drop(lock);
        assert!(FolderLock::take(&folder).await.is_ok());
        let path = folder.join("pid");
        std::fs::write(&path, "1").expect("write");
        assert!(PidFile::write(&path).is_err(), "process 1 lives");
        let mut ended = shoal_engine_sys::process::command(Path::new("true"))
            .spawn()
            .expect("start");
        std::fs::write(&path, ended.id().to_string()).expect("write");
        while is_running(ended.id()) {
            std::thread::yield_now();
        }
        drop(PidFile::write(&path).expect("the process is a zombie"));
        ended.wait().expect("wait");
        std::fs::write(&path, "nonsense").expect("write");
        drop(PidFile::write(&path).expect("stale"));
        assert!(!path.exists());
        std::fs::remove_dir_all(folder).expect("remove");
    }
}
