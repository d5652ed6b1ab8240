//! The files of a build step: the trees of earlier steps, cache mounts, secrets and sockets.

use std::fs::Permissions;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use shoal_build::Tree;
use shoal_build::worker::{ContainerMount, MountSource};
use shoal_engine_sys::fs::{self, Directory, FileKind};
use shoal_host::remap::IdMap;
use shoal_image::Workspace;
use shoal_image::snapshot::copy_contents;
use shoal_model::InternalFile;
use shoal_proto::error::{Failure, chain};
use shoal_runtime::user::{self, ContainerUser};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::stubs::{Stubs, Target};
use crate::container::launch::{Disk, ResolvedMount};
use crate::container::network::files::{self, FILES};
use crate::container::network::{self, Mode};
use crate::container::record::{MountKind, MountRecord, Record};
use crate::engine::Inner;

/// Path of the mount that is the root file system.
const ROOT: &str = "/";

/// Files that a step has from the engine. Its own `/etc/hostname` is part of the result, as with BuildKit.
const ENGINE_FILES: [&str; 2] = ["/etc/hosts", "/etc/resolv.conf"];

/// The files of a step. Dropping the value deletes them, except for the folders in the exec root.
#[derive(Debug, Default)]
pub(super) struct StepFiles {
    pub(super) mounts: Vec<StepMount>,
    stubs: Stubs,
    /// Folder with the files and sockets that the engine gives to the step.
    folder: PathBuf,
    /// Secrets as pairs of path on the host and path in the container.
    secrets: Vec<(PathBuf, String)>,
    /// Cancelled when the step is removed.
    ending: CancellationToken,
}

/// A mount with the changes of the step.
#[derive(Debug)]
pub(super) struct StepMount {
    pub(super) request: ContainerMount,
    workspace: Option<Workspace>,
    /// The files after the end of the step.
    changed: Option<Tree>,
}

/// Returns the folder for the files that the engine gives to a step.
pub(super) fn folder(inner: &Inner, id: &str) -> PathBuf {
    inner.files_folder(&format!("{id}-step"))
}

impl StepFiles {
    /// Prepares all files of a step. Blocks.
    pub(super) fn prepare(
        inner: &Arc<Inner>,
        record: &Record,
        mounts: Vec<ContainerMount>,
        ending: CancellationToken,
    ) -> Result<Self, Failure> {
        let map = inner.id_map(&record.host_config);
        let folder = folder(inner, &record.id);
        std::fs::create_dir_all(&folder).map_err(|error| Failure::internal(&error))?;
        files::prepare(record, &folder, map)?;

        let secrets: Vec<_> = mounts.iter().filter_map(secret).collect();
        let placed = files::write_secrets(&inner.files_folder(&record.id), &secrets, map)?;
        let secrets = placed.into_iter().map(|file| {
            let path = inner.files_folder(&record.id).join(file.name);
            (path, file.target)
        });
        let mut files = Self {
            folder,
            secrets: secrets.collect(),
            ending,
            ..Self::default()
        };
        for request in mounts {
            let workspace = match &request.source {
                MountSource::Tree(tree) => workspace(inner, tree, &request, map)?,
                _ => None,
            };
            files.mounts.push(StepMount {
                request,
                workspace,
                changed: None,
            });
        }
        Ok(files)
    }

    /// Describes the files for the start of the step's first process. Blocks.
    pub(super) fn describe(
        &mut self,
        inner: &Arc<Inner>,
        record: &mut Record,
        removes_parents: bool,
    ) -> Result<Disk, Failure> {
        let map = inner.id_map(&record.host_config).cloned();
        let mut disk = Disk::default();
        let mut targets = Vec::new();
        for (number, mount) in self.mounts.iter_mut().enumerate() {
            if mount.request.target == ROOT {
                record.host_config.readonly_rootfs = mount.request.is_read_only;
                continue;
            }
            let socket = self.folder.join(format!("socket-{number}"));
            let ending = &self.ending;
            if let Some(target) = mount.describe(&mut disk, (&socket, ending), map.as_ref())? {
                targets.push(target);
            }
        }
        let network_files = match network::mode(record) {
            Mode::Shared(other) => {
                let other = inner.containers.find(&other)?;
                network::owner(inner, &other).folder.clone()
            }
            Mode::Own(_) | Mode::Host => self.folder.clone(),
        };
        for path in ENGINE_FILES {
            let name = FILES.iter().find(|(_, known)| *known == path);
            let is_covered = self.mounts.iter().any(|mount| mount.request.target == path);
            if let (Some((name, _)), false) = (name, is_covered) {
                disk.files.push((network_files.join(name), path.to_owned()));
                targets.push(Target::file(path));
            }
        }
        for (source, target) in &self.secrets {
            disk.files.push((source.clone(), target.clone()));
            targets.push(Target::file(target));
        }

        let root = self
            .mounts
            .iter_mut()
            .find(|mount| mount.request.target == ROOT);
        let root = root.and_then(|root| root.workspace.as_mut());
        let root = root.ok_or_else(|| Failure::invalid("the step has no root file system"))?;
        root.rootfs(map.as_ref())?;
        let directory = root.root()?;
        disk.user = resolve(directory, &record.config.user)?;
        let cwd = Path::new(&record.config.working_dir);
        let owner = map.as_ref().map(IdMap::root);
        self.stubs = Stubs::make(directory, targets, cwd, removes_parents, owner)
            .map_err(|error| Failure::internal(&error))?;
        // This ends the view of the daemon, because two mounts must not write to the same files.
        disk.rootfs = Some(root.rootfs(map.as_ref())?);
        Ok(disk)
    }

    /// Returns the files of a mount with the changes of the step, whose processes must have ended. Blocks.
    pub(super) fn changes(&mut self, mount: usize) -> Result<Tree, Failure> {
        let unknown = || Failure::invalid("the step has no such mount that it can change");
        let mount = self.mounts.get_mut(mount).ok_or_else(unknown)?;
        if let Some(tree) = &mount.changed {
            return Ok(tree.clone());
        }
        let mut workspace = mount.workspace.take().ok_or_else(unknown)?;
        if mount.request.target == ROOT && !self.stubs.is_empty() {
            let removed = workspace.root().map(|root| self.stubs.remove(root))?;
            removed.map_err(|error| Failure::internal(&error))?;
        }

        let lower = match &mount.request.source {
            MountSource::Tree(Tree::Layers(layers)) => layers.to_vec(),
            _ => Vec::new(),
        };
        let changes = [Arc::new(workspace.finish()?)];
        let tree: Tree = lower.into_iter().chain(changes).collect();
        Ok(mount.changed.insert(tree).clone())
    }
}

impl StepMount {
    /// Adds the mount to `disk`. Returns its mount point, unless it is a secret. A socket is made at the given
    /// path, and works until the token is cancelled.
    fn describe(
        &mut self,
        disk: &mut Disk,
        (socket, ending): (&Path, &CancellationToken),
        map: Option<&IdMap>,
    ) -> Result<Option<Target>, Failure> {
        let request = &self.request;
        let target = &request.target;
        let bind = |source: &Path| {
            let source = source.to_string_lossy();
            MountRecord::new(MountKind::Bind, source, target.clone())
        };
        let mut is_directory = true;
        let mut record = match &request.source {
            MountSource::File { .. } => return Ok(None),
            MountSource::Memory { size } => {
                let mut record = MountRecord::new(MountKind::Tmpfs, "", target.clone());
                record.tmpfs_options = vec!["exec".to_owned()];
                if *size > 0 {
                    record.tmpfs_options.push(format!("size={size}"));
                }
                record
            }
            MountSource::Socket {
                connections,
                uid,
                gid,
                mode,
            } => {
                let owner = map.map_or(Some((*uid, *gid)), |map| map.owner_on_host((*uid, *gid)));
                let owner = owner.ok_or_else(|| unmapped(target))?;
                listen((socket, ending), connections.clone(), owner, *mode)
                    .map_err(|error| cannot_mount(target, &error))?;
                is_directory = false;
                bind(socket)
            }
            MountSource::Path { path, .. } => {
                let root = Directory::open(path).map_err(|error| cannot_mount(target, &error))?;
                is_directory = is_folder(&root, request)?;
                if let Some(map) = map {
                    hand_over(&root, map).map_err(|error| cannot_mount(target, &error))?;
                }
                bind(path)
            }
            MountSource::Tree(tree) => match (&mut self.workspace, tree) {
                (Some(workspace), _) => {
                    if !request.selector.is_empty() {
                        is_directory = is_folder(workspace.root()?, request)?;
                    }
                    let mount = workspace.folder(map)?;
                    let record = bind(&mount.target);
                    disk.images.insert(PathBuf::from(target), mount);
                    record
                }
                (None, Tree::Folder(folder)) => {
                    let root = Directory::open(&folder.path);
                    let root = root.map_err(|error| cannot_mount(target, &error))?;
                    is_directory = is_folder(&root, request)?;
                    bind(&folder.path)
                }
                (None, Tree::Layers(_)) => {
                    return Err(Failure::invalid("the files of the step were taken already"));
                }
            },
        };

        record.writable = !request.is_read_only;
        record.subpath = request.selector.trim_start_matches('/').to_owned();
        disk.mounts.push(ResolvedMount {
            source: PathBuf::from(&record.source),
            record,
        });
        Ok(Some(Target {
            path: PathBuf::from(target),
            is_directory,
            mode: match request.source {
                MountSource::Memory { .. } => 0o1777,
                _ => 0o755,
            },
        }))
    }
}

/// Returns the place in which the step changes a tree. A folder that it only reads needs none, unless
/// its owners have to be mapped.
fn workspace(
    inner: &Inner,
    tree: &Tree,
    request: &ContainerMount,
    map: Option<&IdMap>,
) -> Result<Option<Workspace>, Failure> {
    let folder = match tree {
        Tree::Layers(_) => {
            let layers = tree.layers().unwrap_or_default();
            return Workspace::new(&inner.images, &layers).map(Some);
        }
        Tree::Folder(_) if request.is_read_only && request.target != ROOT && map.is_none() => {
            return Ok(None);
        }
        Tree::Folder(folder) => folder,
    };
    if request.target != ROOT
        && let Some(workspace) = Workspace::over(&inner.images, &folder.path)?
    {
        return Ok(Some(workspace));
    }
    let mut workspace = Workspace::new(&inner.images, &[])?;
    let copied = Directory::open(&folder.path)
        .map_err(|error| Failure::internal(&error))
        .and_then(|from| {
            copy_contents(&from, workspace.root()?).map_err(|error| Failure::internal(&error))
        });
    copied?;
    Ok(Some(workspace))
}

fn secret(mount: &ContainerMount) -> Option<InternalFile> {
    let MountSource::File {
        data,
        uid,
        gid,
        mode,
    } = &mount.source
    else {
        return None;
    };
    Some(InternalFile {
        path: mount.target.clone(),
        uid: *uid,
        gid: *gid,
        mode: *mode,
        data: data.to_vec(),
    })
}

fn cannot_mount(target: &str, error: &(dyn std::error::Error + 'static)) -> Failure {
    Failure::invalid(format!(
        "cannot prepare the mount at {target}: {}",
        chain(error)
    ))
}

fn unmapped(target: &str) -> Failure {
    Failure::invalid(format!(
        "the owner of {target} is outside the id range of --userns-remap"
    ))
}

/// Returns whether the mounted path is a folder. Fails if it does not exist.
fn is_folder(root: &Directory, request: &ContainerMount) -> Result<bool, Failure> {
    let selector = Path::new(&request.selector);
    let found = root.open_any(selector, true).and_then(fs::metadata);
    match found {
        Ok(metadata) => Ok(metadata.kind == FileKind::Directory),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(Failure::not_found(format!(
            "{:?}: not found in the files for the mount at {}",
            request.selector, request.target
        ))),
        Err(error) => Err(cannot_mount(&request.target, &error)),
    }
}

/// Looks up the user of a process in the files of a step.
pub(super) fn resolve(root: &Directory, name: &str) -> Result<ContainerUser, Failure> {
    user::resolve(root, name, &[]).map_err(|error| Failure::invalid(chain(&error)))
}

/// Listens on a Unix socket, and passes its connections on until `ending` is cancelled.
fn listen(
    (path, ending): (&Path, &CancellationToken),
    connections: mpsc::Sender<UnixStream>,
    (uid, gid): (u32, u32),
    mode: u32,
) -> io::Result<()> {
    // The path may be longer than a socket address can hold.
    let folder = std::fs::File::open(path.parent().unwrap_or(path))?;
    let name = path.file_name().unwrap_or_default();
    let short = PathBuf::from(format!("/proc/self/fd/{}", folder.as_raw_fd())).join(name);
    let listener = UnixListener::bind(short)?;
    chown(path, Some(uid), Some(gid))?;
    std::fs::set_permissions(path, Permissions::from_mode(mode))?;
    let ending = ending.clone();
    tokio::spawn(async move {
        loop {
            let accepted = tokio::select! {
                () = ending.cancelled() => return,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((stream, _)) => {
                    if connections.send(stream).await.is_err() {
                        return;
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection to an SSH agent");
                    return;
                }
            }
        }
    });
    Ok(())
}

/// Gives the files of a cache mount to the users that the ID map has for them, unless this was done before.
fn hand_over(directory: &Directory, map: &IdMap) -> io::Result<()> {
    let metadata = fs::metadata(directory)?;
    let Some((uid, gid)) = map.owner_on_host((metadata.uid, metadata.gid)) else {
        // The folder has a host id of the map already.
        return Ok(());
    };
    for entry in directory.entries()? {
        let Some(metadata) = directory.stat(&entry.name)? else {
            continue;
        };
        if metadata.is_dir() {
            hand_over(&directory.enter(&entry.name)?, map)?;
        } else if let Some((uid, gid)) = map.owner_on_host((metadata.uid, metadata.gid)) {
            if metadata.kind == fs::FileKind::File {
                map.lists_to_host(directory.open_regular(&entry.name)?)?;
            }
            directory.set_owner(&entry.name, uid, gid)?;
        }
    }
    map.lists_to_host(directory)?;
    // The folder itself comes last, because its owner tells whether all files are done.
    fs::set_owner(directory, uid, gid)
}
