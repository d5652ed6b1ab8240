//! Examines the node's own machine, and publishes its ailments for the node's description.

use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use rustix::io::Errno;
use shoal_engine::Engine;
use shoal_proto::object::ailment::Ailments;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

const INTERVAL: Duration = Duration::from_secs(15);
/// A busy disk can delay a flush for many seconds.
const WRITE_TIMEOUT: Duration = Duration::from_secs(120);

/// The present ailments. Each loop that examines the machine changes its own fields.
#[derive(Debug, Clone, Default)]
pub struct Findings(watch::Sender<Ailments>);

impl Findings {
    pub fn change(&self, change: impl FnOnce(&mut Ailments)) {
        self.0.send_if_modified(|ailments| {
            let before = ailments.clone();
            change(ailments);
            *ailments != before
        });
    }

    /// Returns `None` for a sound machine.
    pub(crate) fn present(&self) -> Option<Ailments> {
        Some(self.0.borrow().clone()).filter(|own| *own != Ailments::default())
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Ailments> {
        self.0.subscribe()
    }
}

/// Runs until it is dropped.
pub(crate) async fn run(engine: Engine, findings: Findings) {
    tokio::join!(
        watch_shortages(&engine, &findings),
        watch_writes(&engine, &findings)
    );
}

async fn watch_shortages(engine: &Engine, findings: &Findings) {
    loop {
        let engine = engine.clone();
        if let Ok(shortages) = spawn_blocking(move || engine.shortages()).await {
            findings.change(|own| {
                own.lacks_memory = shortages.of_memory;
                own.lacks_processes = shortages.of_processes;
            });
        }
        sleep(INTERVAL).await;
    }
}

async fn watch_writes(engine: &Engine, findings: &Findings) {
    let report = |error: String| {
        engine.set_write_error(error.clone());
        findings.change(|own| {
            if own.write_error != error && !error.is_empty() {
                tracing::error!("this node takes no new tasks: {error}");
            }
            own.write_error = error;
        });
    };

    loop {
        let root = engine.options().data_root.clone();
        let mut writing = spawn_blocking(move || test_disks(&root));
        let result = match timeout(WRITE_TIMEOUT, &mut writing).await {
            Ok(result) => result,
            Err(_) => {
                report("a test write has not ended within two minutes".to_owned());
                // Each further attempt would block another thread.
                writing.await
            }
        };
        report(result.ok().and_then(Result::err).unwrap_or_default());
        sleep(INTERVAL).await;
    }
}

/// The volumes may have a disk of their own. Blocks.
fn test_disks(data_root: &Path) -> Result<(), String> {
    let volumes = data_root.join("volumes");
    let device = |folder: &Path| folder.metadata().map(|own| own.dev()).ok();
    test_write(data_root)?;
    match device(&volumes) == device(data_root) {
        true => Ok(()),
        false => test_write(&volumes),
    }
}

/// The file has no name, so nothing is left of it after a crash.
fn test_write(folder: &Path) -> Result<(), String> {
    let written = tempfile::tempfile_in(folder).and_then(|mut file| {
        file.write_all(&[1; 4096])?;
        file.sync_data()
    });
    match written {
        Err(error) if blames_disk(&error) => Err(format!(
            "a test write to {} fails: {}",
            folder.display(),
            // The text of the whole error may have the random name of the file.
            error
                .raw_os_error()
                .map_or(error.kind().into(), io::Error::from_raw_os_error)
        )),
        _ => Ok(()),
    }
}

/// A full disk has rules of its own, and a daemon without memory or file descriptors learns nothing about the disk.
fn blames_disk(error: &io::Error) -> bool {
    use io::ErrorKind::{NotFound, OutOfMemory, QuotaExceeded, StorageFull};
    !matches!(
        error.kind(),
        StorageFull | QuotaExceeded | OutOfMemory | NotFound
    ) && !matches!(
        Errno::from_io_error(error),
        Some(Errno::MFILE | Errno::NFILE)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_write_leaves_nothing() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(test_disks(root.path()), Ok(()));
        assert_eq!(std::fs::read_dir(root.path()).unwrap().count(), 0);
    }

    #[test]
    fn only_faults_of_the_disk_count() {
        let errors = [
            Errno::ROFS,
            Errno::IO,
            Errno::NOSPC,
            Errno::DQUOT,
            Errno::MFILE,
        ];
        let blamed = errors.map(|errno| blames_disk(&errno.into()));
        assert_eq!(blamed, [true, true, false, false, false]);
    }
}
