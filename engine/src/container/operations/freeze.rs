//! Holds the writers of volumes still, so that a copy of the volumes is as after a loss of power.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rustix::fs::{FallocateFlags, OFlags};
use shoal_proto::error::{Failure, chain};
use shoal_runtime::cgroup::Cgroup;
use shoal_runtime::shim::freezer::Freezer;
use tokio::time::Instant;

use crate::container::instance::Container;
use crate::container::lifecycle::Phase;
use crate::container::{Containers, cgroup};

/// Suspends the health checks of a container until it is dropped.
struct Suspension<'a>(&'a Container);

impl<'a> Suspension<'a> {
    fn begin(container: &'a Container) -> Self {
        container.freezes.fetch_add(1, Ordering::Relaxed);
        Self(container)
    }
}

impl Drop for Suspension<'_> {
    fn drop(&mut self) {
        self.0.freezes.fetch_add(1, Ordering::Relaxed);
    }
}

impl Containers {
    /// Runs `work` while all containers that can write to these volumes are frozen. At the limit they thaw, and `cancel`
    /// is called. Returns the pause, and the result of `work` unless it has taken too long.
    pub async fn while_frozen<T>(
        &self,
        volumes: &[String],
        limit: Duration,
        work: impl Future<Output = T>,
        cancel: impl FnOnce(),
    ) -> Result<(Duration, Option<T>), Failure> {
        let writes = |container: &Arc<Container>| {
            let record = container.record();
            let mut mounts = record.mounts.iter();
            mounts.any(|mount| mount.writable && volumes.contains(&mount.volume))
        };
        let mut writers = self.inner.containers.all();
        writers.retain(writes);
        writers.sort_by(|one, other| one.id.cmp(&other.id));

        // No start, pause or removal comes in between.
        let mut operations = Vec::new();
        for container in &writers {
            operations.push(container.operation.lock().await);
        }
        let running = Vec::from_iter(writers.iter().filter(|one| one.phase() == Phase::Running));
        if running.is_empty() {
            drop(operations);
            return Ok((Duration::ZERO, Some(work.await)));
        }

        let failed = |error: io::Error| {
            Failure::unavailable(format!(
                "cannot freeze the writers of the volumes: {}",
                chain(&error)
            ))
        };
        let cgroups = Vec::from_iter(running.iter().map(|one| cgroup::path(&self.inner, one)));
        let _suspended = Vec::from_iter(running.iter().map(|one| Suspension::begin(one)));
        let begin = Instant::now();
        let freezing = Freezer::freeze(&self.inner.shim_program, cgroups.clone(), limit);
        let mut freezer = freezing.await.map_err(failed)?;

        let root = self.inner.options.data_root.join("volumes");
        let folders = Vec::from_iter(volumes.iter().map(|name| root.join(name)));
        let mut work = pin!(async {
            let waiting =
                tokio::task::spawn_blocking(move || await_direct_writes(&cgroups, &folders));
            waiting.await??;
            Ok(work.await)
        });
        let result = tokio::select! {
            result = &mut work => Some(result),
            () = freezer.expired() => None,
        };

        let is_in_time = freezer.thaw().await.map_err(failed)?;
        let pause = begin.elapsed();
        if result.is_none() {
            cancel();
            drop(work.await);
        }
        Ok((
            pause,
            result.filter(|_| is_in_time).transpose().map_err(failed)?,
        ))
    }
}

/// Asynchronous direct writes go on after the freeze, and change no stamp. An allocation waits for them.
fn await_direct_writes(cgroups: &[String], volumes: &[impl AsRef<Path>]) -> io::Result<()> {
    let devices = volumes
        .iter()
        .map(|folder| Ok(folder.as_ref().metadata()?.dev()));
    let devices: Vec<u64> = devices.collect::<io::Result<_>>()?;
    for path in cgroups {
        for pid in Cgroup::open(path)?.processes() {
            // A process that is exiting has no descriptors.
            for entry in std::fs::read_dir(format!("/proc/{pid}/fdinfo"))
                .into_iter()
                .flatten()
            {
                let entry = entry?;
                let link = Path::new(&format!("/proc/{pid}/fd")).join(entry.file_name());
                let is_direct =
                    std::fs::read_to_string(entry.path()).is_ok_and(|info| writes_directly(&info));
                if is_direct
                    && link
                        .metadata()
                        .is_ok_and(|file| file.is_file() && devices.contains(&file.dev()))
                {
                    let no_wait = OFlags::NONBLOCK.bits().cast_signed();
                    let file = OpenOptions::new()
                        .write(true)
                        .custom_flags(no_wait)
                        .open(link)?;
                    rustix::fs::fallocate(file, FallocateFlags::KEEP_SIZE, 0, 1)?;
                }
            }
        }
    }
    Ok(())
}

/// Reads the text of a file in `/proc/PID/fdinfo`.
fn writes_directly(info: &str) -> bool {
    let flags = info.lines().find_map(|line| line.strip_prefix("flags:"));
    let flags = flags.and_then(|octal| u32::from_str_radix(octal.trim(), 8).ok());
    flags.map(OFlags::from_bits_retain).is_some_and(|flags| {
        flags.contains(OFlags::DIRECT) && flags.intersects(OFlags::WRONLY | OFlags::RDWR)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_direct_writers_are_awaited() {
        let info = |flags: OFlags| format!("pos:\t0\nflags:\t0{:o}\nmnt_id:\t9\n", flags.bits());
        assert!(writes_directly(&info(OFlags::DIRECT | OFlags::RDWR)));
        assert!(!writes_directly(&info(OFlags::DIRECT)));
        assert!(!writes_directly(&info(OFlags::WRONLY)));
    }
}
