//! Holds the writers of volumes and binds still, so that a copy of these is as after a loss of power.

use std::collections::HashSet;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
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
use crate::container::record::{MountKind, MountRecord};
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

/// The inodes of the files that frozen processes have open or mapped for writing; `None` if the kernel does not tell.
pub type OpenFiles = Option<HashSet<u64>>;

/// The data whose writers are frozen.
#[derive(Debug, Clone, Copy)]
pub enum Written<'a> {
    Volumes(&'a [String]),
    /// A path of the host without links.
    Bind(&'a Path),
}

impl Written<'_> {
    fn is_at(self, mount: &MountRecord) -> bool {
        let source = Path::new(&mount.source);
        match self {
            Self::Volumes(names) => names.contains(&mount.volume),
            Self::Bind(path) => {
                // Agents that bind the whole host write no data there.
                let is_above = path.starts_with(source) && source.parent().is_some();
                mount.kind == MountKind::Bind && (is_above || source.starts_with(path))
            }
        }
    }
}

impl Containers {
    /// Runs `work` while all containers that can write to this data are frozen. At the limit they thaw, and `cancel` is
    /// called. Returns the pause, and the result of `work` unless it has taken too long.
    pub async fn while_frozen<T, F: Future<Output = T>>(
        &self,
        data: &[Written<'_>],
        limit: Duration,
        work: impl FnOnce(OpenFiles) -> F,
        cancel: impl FnOnce(),
    ) -> Result<(Duration, Option<T>), Failure> {
        let writes = |container: &Arc<Container>| {
            let record = container.record();
            let mut mounts = record.mounts.iter();
            mounts.any(|mount| mount.writable && data.iter().any(|one| one.is_at(mount)))
        };
        let mut writers = self.inner.containers.all();
        writers.retain(writes);
        writers.sort_by(|one, other| one.id.cmp(&other.id));

        // No start, pause or removal comes in between.
        let mut operations = Vec::new();
        for container in &writers {
            operations.push(container.operation.lock().await);
        }
        let cgroups_in = |phase| {
            let all = writers.iter().filter(|one| one.phase() == phase);
            Vec::from_iter(all.map(|one| cgroup::path(&self.inner, one)))
        };
        let (cgroups, paused) = (cgroups_in(Phase::Running), cgroups_in(Phase::Paused));
        if cgroups.is_empty() {
            drop(operations);
            return Ok((
                Duration::ZERO,
                Some(work(paused.is_empty().then(HashSet::new)).await),
            ));
        }

        let running = Vec::from_iter(writers.iter().filter(|one| one.phase() == Phase::Running));
        for container in &running {
            // The process that thaws may be killed together with the daemon.
            if !std::mem::replace(&mut container.record().thaws_at_start, true) {
                container.store().await;
            }
        }

        let failed = |error: io::Error| {
            Failure::unavailable(format!(
                "cannot freeze the writers of the volumes: {}",
                chain(&error)
            ))
        };
        let _suspended = Vec::from_iter(running.iter().map(|one| Suspension::begin(one)));
        let begin = Instant::now();
        let freezing = Freezer::freeze(&self.inner.shim_program, cgroups.clone(), limit);
        let mut freezer = freezing.await.map_err(failed)?;

        let places = Vec::from_iter(data.iter().flat_map(|one| self.places_of(*one)));
        let mut work = pin!(async {
            let looking = move || open_files(&[cgroups, paused].concat(), &places);
            Ok(work(tokio::task::spawn_blocking(looking).await??).await)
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

    fn places_of(&self, data: Written<'_>) -> Vec<PathBuf> {
        let root = self.inner.options.data_root.join("volumes");
        match data {
            Written::Volumes(names) => names.iter().map(|name| root.join(name)).collect(),
            Written::Bind(path) => vec![path.to_owned()],
        }
    }

    /// Returns the bytes that the processes of a container have read and written, on files and sockets alike. Calls of
    /// at most eight bytes, with which threads wake each other, do not count. Blocks.
    pub fn moved_bytes(&self, id: &str) -> Option<i64> {
        let container = self.inner.containers.find(id).ok()?;
        let cgroup = Cgroup::open(&cgroup::path(&self.inner, &container)).ok()?;
        let of_process = |pid| {
            let text = std::fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
            let count = |name| field(&text, name)?.parse::<i64>().ok();
            Some(count("rchar:")? + count("wchar:")? - 8 * (count("syscr:")? + count("syscw:")?))
        };
        Some(cgroup.processes().into_iter().filter_map(of_process).sum())
    }
}

/// Also waits for asynchronous direct writes to the disks of these places.
fn open_files(cgroups: &[String], places: &[PathBuf]) -> io::Result<OpenFiles> {
    let devices = places.iter().map(|place| Ok(place.metadata()?.dev()));
    let devices: Vec<u64> = devices.collect::<io::Result<_>>()?;
    let mut inodes = HashSet::new();
    for path in cgroups {
        for pid in Cgroup::open(path)?.processes() {
            // A process that is exiting has no mappings and no descriptors.
            let maps = std::fs::read(format!("/proc/{pid}/maps")).unwrap_or_default();
            inodes.extend(
                String::from_utf8_lossy(&maps)
                    .lines()
                    .filter_map(shared_inode)
                    .map(Some),
            );

            for entry in std::fs::read_dir(format!("/proc/{pid}/fdinfo"))
                .into_iter()
                .flatten()
            {
                let entry = entry?;
                let info = std::fs::read_to_string(entry.path()).unwrap_or_default();
                let Some(flags) = flags_of_writer(&info) else {
                    continue;
                };
                // Sockets and pipes have inodes of their own.
                let link = Path::new(&format!("/proc/{pid}/fd")).join(entry.file_name());
                if link.read_link().is_ok_and(|name| name.is_relative()) {
                    continue;
                }

                // Linux 5.14 has added this field.
                inodes.insert(field(&info, "ino:").and_then(|inode| inode.parse().ok()));
                if flags.contains(OFlags::DIRECT) {
                    await_direct_writes(&link, &devices)?;
                }
            }
        }
    }
    Ok(inodes.into_iter().collect())
}

/// Asynchronous direct writes go on after the freeze, and change no stamp. An allocation waits for them.
fn await_direct_writes(link: &Path, devices: &[u64]) -> io::Result<()> {
    let status = link.metadata();
    if status.is_ok_and(|file| file.is_file() && devices.contains(&file.dev())) {
        let no_wait = OFlags::NONBLOCK.bits().cast_signed();
        let file = OpenOptions::new()
            .write(true)
            .custom_flags(no_wait)
            .open(link)?;
        rustix::fs::fallocate(file, FallocateFlags::KEEP_SIZE, 0, 1)?;
    }
    Ok(())
}

fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let mut lines = text.lines();
    lines.find_map(|line| Some(line.strip_prefix(name)?.trim()))
}

/// Reads a line of `/proc/PID/maps`. A shared mapping counts even if it is read-only now.
fn shared_inode(line: &str) -> Option<u64> {
    let mut fields = line.split_whitespace();
    fields.nth(1).filter(|rights| rights.ends_with('s'))?;
    fields.nth(2)?.parse().ok()
}

/// Reads the text of a file in `/proc/PID/fdinfo`. Returns `None` unless the descriptor can write.
fn flags_of_writer(info: &str) -> Option<OFlags> {
    let flags = OFlags::from_bits_retain(u32::from_str_radix(field(info, "flags:")?, 8).ok()?);
    flags
        .intersects(OFlags::WRONLY | OFlags::RDWR)
        .then_some(flags)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_writers_and_shared_mappings_count() {
        let info = |flags: OFlags| format!("pos:\t0\nflags:\t0{:o}\nmnt_id:\t9\n", flags.bits());
        let direct = OFlags::DIRECT | OFlags::RDWR;
        assert_eq!(flags_of_writer(&info(direct)), Some(direct));
        assert_eq!(flags_of_writer(&info(OFlags::DIRECT)), None);

        let line = |rights| format!("7f00-7f10 {rights} 00000000 fe:00 4711    /data/my rows");
        assert_eq!(shared_inode(&line("r--s")), Some(4711));
        assert_eq!(shared_inode(&line("rw-p")), None);
    }
}
