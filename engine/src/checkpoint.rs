//! Checkpoints: CRIU saves the processes of a container to files and restores them later.
//!
//! ## Design notes
//! - A checkpoint contains the processes and the contents of memory file systems, but not the root
//!   file system. As in dockerd, it can therefore be restored only in the container from which it
//!   was made.
//! - The daemon, not the shim, makes a checkpoint. The shim has only one thread, which must forward
//!   the container's output in the meantime.
//! - The shim restores a checkpoint, because the restored processes have to be its children.
//! - A checkpoint is made under a hidden name and renamed when it is complete, so every listed
//!   checkpoint can be restored.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_engine_sys::fs::{create_private_dir, remove_tree};
use shoal_engine_sys::{namespace, proc};
use shoal_kit::blocking;
use shoal_proto::error::{ErrorKind, Failure, chain};

use crate::container::instance::Container;
use crate::container::lifecycle::{Input, Phase};
use crate::container::operations::transition;
use crate::container::record::names;
use crate::engine::Inner;
use shoal_engine_sys::process::find_program;
use shoal_runtime::criu::{Dump, ExternalResources};
use shoal_runtime::shim::config::{BUNDLE_FILE, Restore, RuntimeKind, ShimConfig, ShimState};

/// Default folder of a container's checkpoints, below the container's folder.
const FOLDER: &str = "checkpoints";
/// Suffix of the name of an incomplete checkpoint.
const PARTIAL: &str = ".partial";
/// File with the [`Description`]. Every complete checkpoint has one.
const DESCRIPTION: &str = "checkpoint.json";
/// File with the lengths of CRIU's image files.
const SIZES: &str = "sizes.json";
/// Maximum time that the container may take to exit after a checkpoint with `exit`.
const AFTER_DUMP: Duration = Duration::from_secs(10);

/// Request for a new checkpoint, as in Docker's API.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct CheckpointCreate {
    /// Name of the checkpoint.
    #[serde(rename = "CheckpointID")]
    pub id: String,
    /// Absolute path of the folder for checkpoints; empty selects the container's own folder.
    #[serde(rename = "CheckpointDir")]
    pub folder: String,
    /// Whether the container exits after the checkpoint.
    pub exit: bool,
}

/// Entry in the list of checkpoints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct CheckpointSummary {
    pub name: String,
}

/// Contents of the file [`DESCRIPTION`].
#[derive(Debug, Serialize, Deserialize)]
struct Description {
    /// Id of the container from which the checkpoint was made.
    container: String,
    /// Targets of the main process's standard streams, as the links in `/proc/<pid>/fd` show them.
    streams: [String; 3],
}

/// Makes a checkpoint of a running container.
///
/// # Errors
/// The container does not run, a checkpoint of that name exists, or CRIU is missing or fails. A
/// failure does not stop the container.
pub(crate) async fn create(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    asked: &CheckpointCreate,
) -> Result<(), Failure> {
    let name = container.name();
    let operation = container.operation.lock().await;
    if container.phase() != Phase::Running {
        return Err(Failure::conflict(format!("Container {name} not running")));
    }
    if !names::is_valid(&asked.id) {
        return Err(invalid_name(&asked.id));
    }
    if !asked.folder.is_empty() && !Path::new(&asked.folder).is_absolute() {
        return Err(Failure::invalid(format!(
            "the folder of checkpoints must be an absolute path: {}",
            asked.folder
        )));
    }

    if asked.exit {
        // The container exits after this checkpoint. Record that a user stops the container, so
        // that the restart policy does not start it again. Do this before the checkpoint, because
        // the daemon may die during the checkpoint.
        transition::apply(inner, container, Input::StopAsked)
            .await
            .map_err(|refusal| Failure::internal(&refusal))?;
    }
    let order = Order {
        shim_folder: inner.shim_folder(&container.id),
        folder: folder_of(container, &asked.folder),
        asked: asked.clone(),
        id: container.id.clone(),
        name,
    };
    let dumped = blocking::try_run(move || order.carry_out()).await;
    if let Err(failure) = dumped {
        if asked.exit
            && let Err(refusal) = transition::apply(inner, container, Input::StopWithdrawn).await
        {
            tracing::error!(
                container = %container.id, %refusal,
                "cannot record that the container runs on after a failed checkpoint"
            );
        }
        return Err(failure);
    }
    crate::container::tell(inner, container, "checkpoint", &[]);
    drop(operation);

    if asked.exit
        && tokio::time::timeout(AFTER_DUMP, container.ended())
            .await
            .is_err()
    {
        tracing::warn!(container = %container.id, "the container does not exit after its checkpoint");
    }
    Ok(())
}

/// Parameters of a new checkpoint.
struct Order {
    shim_folder: PathBuf,
    /// Folder that contains the checkpoint's own folder.
    folder: PathBuf,
    asked: CheckpointCreate,
    /// Id of the container.
    id: String,
    /// Name of the container.
    name: String,
}

impl Order {
    /// Makes the checkpoint. Blocks.
    fn carry_out(&self) -> Result<(), Failure> {
        let criu = find_criu()?;
        let config = std::fs::read(self.shim_folder.join(BUNDLE_FILE))
            .map_err(|error| Failure::internal(&error))?;
        let config: ShimConfig =
            serde_json::from_slice(&config).map_err(|error| Failure::internal(&error))?;
        let refused = |why: &str| Failure::new(ErrorKind::InvalidArgument, self.cannot(why));
        let places = ExternalResources::of(&self.shim_folder, &config)
            .map_err(|error| Failure::internal(&error))?;
        if let Some(why) = places.obstacle() {
            return Err(refused(why));
        }
        adopt(&self.folder, &self.asked.id);
        let whole = self.folder.join(&self.asked.id);
        if whole.symlink_metadata().is_ok() {
            let text = format!(
                "checkpoint with name {} already exists for container {}",
                self.asked.id, self.name
            );
            return Err(Failure::conflict(self.cannot(&text)));
        }
        let partial = partial(&self.folder, &self.asked.id);
        let failed =
            |error: io::Error| Failure::new(ErrorKind::Internal, self.cannot(&chain(&error)));
        remove_tree(&partial).map_err(failed)?;
        create_private_dir(&partial).map_err(failed)?;
        if let Err(error) = self.dump(&criu, &config, &places, &partial) {
            let _ = remove_tree(&partial);
            return Err(failed(error));
        }

        // CRIU may have ended the container's processes, so the checkpoint may be their only copy.
        // Keep the checkpoint even if one of the next steps fails.
        note_sizes(&partial);
        std::fs::rename(&partial, &whole).map_err(failed)
    }

    fn dump(
        &self,
        criu: &Path,
        config: &ShimConfig,
        places: &ExternalResources,
        images: &Path,
    ) -> io::Result<()> {
        let state = ShimState::read(&self.shim_folder)?
            .ok_or_else(|| io::Error::other("it has no process yet"))?;
        // Fail if the process no longer exists, or if the kernel has reused its id for a later
        // process.
        let _process = namespace::open_process(state.init_pid)?;
        if proc::start_ticks(state.init_pid)? != state.init_start_ticks {
            return Err(io::Error::other("its process has ended"));
        }
        // Write the description before the dump. After the dump, writing could fail on a full disk,
        // and the processes may already have exited.
        let description = Description {
            container: self.id.clone(),
            streams: first_streams(&state),
        };
        std::fs::write(images.join(DESCRIPTION), serde_json::to_vec(&description)?)?;
        let dump = Dump {
            criu,
            images,
            pid: state.init_pid,
            leave_running: !self.asked.exit,
        };
        match &config.runtime {
            RuntimeKind::Builtin => dump.run(places),
            RuntimeKind::Binary { path, args } => {
                dump.run_by(path, args, &self.shim_folder, &config.id)
            }
        }
    }

    fn cannot(&self, why: &str) -> String {
        format!("cannot checkpoint container {}: {why}", self.name)
    }
}

/// Writes the lengths of a new checkpoint's image files to the file [`SIZES`]. If this fails, for
/// example on a full disk, [`check_sizes`] accepts every length.
fn note_sizes(images: &Path) {
    let noted = sizes(images)
        .and_then(|sizes| std::fs::write(images.join(SIZES), serde_json::to_vec(&sizes)?));
    if let Err(error) = noted {
        tracing::warn!(%error, images = %images.display(), "cannot save the file lengths of the checkpoint");
    }
}

/// Returns the lengths of CRIU's image files by name.
fn sizes(images: &Path) -> io::Result<BTreeMap<String, u64>> {
    let mut sizes = BTreeMap::new();
    for entry in std::fs::read_dir(images)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.ends_with(".img") {
            sizes.insert(name, entry.metadata()?.len());
        }
    }
    Ok(sizes)
}

/// Fails if the length of an image file has changed since the checkpoint was made. CRIU would
/// restore truncated files as processes that loop forever.
fn check_sizes(images: &Path, name: &str) -> Result<(), Failure> {
    let Ok(noted) = std::fs::read(images.join(SIZES)) else {
        return Ok(());
    };
    let noted: BTreeMap<String, u64> =
        serde_json::from_slice(&noted).map_err(|error| Failure::internal(&error))?;
    let found = sizes(images).map_err(|error| Failure::internal(&error))?;
    match noted
        .iter()
        .find(|(file, size)| found.get(*file) != Some(*size))
    {
        None => Ok(()),
        Some((file, _)) => Err(Failure::invalid(format!(
            "checkpoint {name} is damaged: the length of {file} has changed"
        ))),
    }
}

/// Returns the targets of the standard streams with which the main process was started. The state
/// file of an older shim does not contain these targets. In this case, returns the current targets.
fn first_streams(state: &ShimState) -> [String; 3] {
    if state.streams.iter().any(|name| !name.is_empty()) {
        return state.streams.clone();
    }
    let now = |number: usize| std::fs::read_link(format!("/proc/{}/fd/{number}", state.init_pid));
    // Use an empty name for a standard stream that the program has closed.
    [0, 1, 2].map(|number| {
        now(number)
            .map(|target| target.to_string_lossy().into_owned())
            .unwrap_or_default()
    })
}

/// Returns the hidden folder in which a checkpoint is made.
fn partial(folder: &Path, name: &str) -> PathBuf {
    folder.join(format!(".{name}{PARTIAL}"))
}

/// Gives a checkpoint its final name if the checkpoint was complete when the daemon died. CRIU
/// writes the file `stats-dump` last, so this file proves that the checkpoint is complete.
fn adopt(folder: &Path, name: &str) {
    let partial = partial(folder, name);
    let whole = folder.join(name);
    if partial.join("stats-dump").exists() && partial.join(DESCRIPTION).exists() && !whole.exists()
    {
        let adopted = std::fs::rename(&partial, &whole);
        tracing::info!(
            checkpoint = %whole.display(), ?adopted,
            "found a complete checkpoint that the daemon had not renamed"
        );
    }
}

/// Lists the checkpoints in `folder`, or in the container's own folder if `folder` is empty. The
/// list is empty if the folder does not exist. Blocks.
pub(crate) fn list(container: &Container, folder: &str) -> Result<Vec<CheckpointSummary>, Failure> {
    let folder = folder_of(container, folder);
    let read = || match std::fs::read_dir(&folder) {
        Ok(entries) => Ok(entries.flatten().collect::<Vec<_>>()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(Failure::internal(&error)),
    };
    for entry in read()? {
        let name = entry.file_name().into_string().unwrap_or_default();
        if let Some(name) = name
            .strip_prefix('.')
            .and_then(|name| name.strip_suffix(PARTIAL))
        {
            adopt(&folder, name);
        }
    }
    let entries = read()?.into_iter();
    let whole = entries.filter(|entry| entry.path().join(DESCRIPTION).is_file());
    let names = whole.filter_map(|entry| entry.file_name().into_string().ok());
    let mut list: Vec<_> = names
        .filter(|name| names::is_valid(name))
        .map(|name| CheckpointSummary { name })
        .collect();
    list.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(list)
}

/// Removes a checkpoint. Blocks.
pub(crate) fn remove(container: &Container, name: &str, folder: &str) -> Result<(), Failure> {
    find(container, name, folder)?;
    remove_tree(&folder_of(container, folder).join(name)).map_err(|error| Failure::internal(&error))
}

/// Returns the instructions with which the shim restores a checkpoint. Blocks.
///
/// # Errors
/// The checkpoint does not exist, was made from another container or is damaged, or CRIU is
/// missing.
pub(crate) fn restore(container: &Container, name: &str, folder: &str) -> Result<Restore, Failure> {
    let description = find(container, name, folder)?;
    if description.container != container.id {
        return Err(Failure::invalid(format!(
            "checkpoint {name} was not made from container {}",
            container.name()
        )));
    }
    let images = folder_of(container, folder).join(name);
    check_sizes(&images, name)?;
    Ok(Restore {
        criu: find_criu()?,
        images,
        streams: description.streams,
    })
}

fn find(container: &Container, name: &str, folder: &str) -> Result<Description, Failure> {
    let missing = || {
        Failure::not_found(format!(
            "checkpoint {name} does not exist for container {}",
            container.name()
        ))
    };
    if !names::is_valid(name) {
        return Err(missing());
    }
    adopt(&folder_of(container, folder), name);
    let bytes = std::fs::read(folder_of(container, folder).join(name).join(DESCRIPTION))
        .map_err(|_| missing())?;
    serde_json::from_slice(&bytes).map_err(|_| missing())
}

fn folder_of(container: &Container, asked: &str) -> PathBuf {
    if asked.is_empty() {
        container.folder.join(FOLDER)
    } else {
        PathBuf::from(asked)
    }
}

fn invalid_name(name: &str) -> Failure {
    Failure::invalid(format!(
        "Invalid checkpoint ID ({name}), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed"
    ))
}

/// Searches the daemon's `PATH` for CRIU. The search is repeated at each use, so that CRIU can be
/// installed while the daemon runs.
fn find_criu() -> Result<PathBuf, Failure> {
    find_program("criu").ok_or_else(|| {
        Failure::new(
            ErrorKind::Unavailable,
            "checkpoints need CRIU: install the program criu in the daemon's PATH",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_that_was_cut_short_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let images = folder.path();
        std::fs::write(images.join("pages-1.img"), [1; 9000]).unwrap();
        std::fs::write(images.join("dump.log"), "x").unwrap();
        assert_eq!(check_sizes(images, "c1"), Ok(()), "nothing is noted");
        note_sizes(images);
        std::fs::write(images.join("dump.log"), "longer").unwrap();
        assert_eq!(check_sizes(images, "c1"), Ok(()));
        std::fs::write(images.join("pages-1.img"), [1; 8192]).unwrap();
        let refused = check_sizes(images, "c1").unwrap_err().message;
        assert_eq!(
            refused,
            "checkpoint c1 is damaged: the length of pages-1.img has changed"
        );
        std::fs::remove_file(images.join("pages-1.img")).unwrap();
        assert!(check_sizes(images, "c1").is_err());
    }
}
