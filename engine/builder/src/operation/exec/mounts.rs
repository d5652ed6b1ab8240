//! Turns the mounts of a step into those of its container.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use shoal_buildkit::pb;

use super::cache_mounts::{CacheMountRequest, Sharing};
use super::{ROOT, secrets};
use crate::worker::{ContainerMount, MountSource};
use crate::{BuildError, Job, Services, Tree};

/// Path of SSH sockets whose mount names none.
const SSH_SOCKET: &str = "/run/buildkit/ssh_agent.0";
/// Folder of secrets whose mount names no path.
const SECRETS: &str = "/run/secrets";

/// Mounts to prepare.
#[derive(Debug, Clone, Copy)]
pub struct MountsRequest<'a> {
    pub mounts: &'a [pb::Mount],
    /// Working directory, from which relative paths count.
    pub cwd: &'a str,
    /// The command, which describes new cache mounts in lists.
    pub command: &'a str,
}

/// Prepared mounts of a step.
#[derive(Debug, Clone, Default)]
pub struct Mounts {
    /// The mounts of the container.
    pub list: Vec<ContainerMount>,
    /// For each mount of the step, where its files are.
    bindings: Vec<Binding>,
}

#[derive(Debug, Clone)]
enum Binding {
    /// A position in [`Mounts::list`].
    Container(usize),
    /// Like `Container`, but nothing can change these files.
    Unchanged(Tree),
    /// The container does not have the mount, because an optional secret or agent is missing.
    Absent,
}

impl Mounts {
    /// Returns the files of the mount number `mount` of the step if the container cannot change them.
    pub fn unchanged(&self, mount: usize) -> Option<Tree> {
        match self.bindings.get(mount) {
            Some(Binding::Unchanged(tree)) => Some(tree.clone()),
            _ => None,
        }
    }

    /// Returns the position in [`Self::list`] of the mount number `mount` of the step.
    ///
    /// # Errors
    /// Fails if the container has no such mount that it can change.
    pub fn position(&self, mount: usize) -> Result<usize, BuildError> {
        match self.bindings.get(mount) {
            Some(Binding::Container(position)) => Ok(*position),
            _ => Err(BuildError::invalid(format!(
                "invalid step: mount {mount} is no folder that it can change"
            ))),
        }
    }
}

/// Prepares the mounts of a container. `tree_of` returns the files that a mount refers to; `None` stands
/// for an empty folder. Waits for cache mounts that another step has locked.
///
/// # Errors
/// Fails if a secret or an SSH agent is missing, or if a cache mount cannot be made.
pub async fn prepare(
    services: &Services,
    job: &Job,
    request: MountsRequest<'_>,
    tree_of: impl Fn(&pb::Mount) -> Option<Tree>,
) -> Result<Mounts, BuildError> {
    let mut mounts = Mounts::default();
    let mut opened = open_caches(services, request, &tree_of).await?;
    for (number, mount) in request.mounts.iter().enumerate() {
        let kind = pb::MountType::try_from(mount.mount_type).map_err(|_| {
            BuildError::unsupported(format!("the mount at {} has an unknown type", mount.dest))
        })?;
        let tree = tree_of(mount);
        let source = match kind {
            pb::MountType::Bind => {
                Some(MountSource::Tree(tree.clone().unwrap_or_else(Tree::empty)))
            }
            pb::MountType::Tmpfs => {
                let size = mount.tmpfs_opt.map_or(0, |options| options.size);
                let size = u64::try_from(size).unwrap_or(0);
                Some(MountSource::Memory { size })
            }
            pb::MountType::Secret => secrets::mount(services, job, mount).await?,
            pb::MountType::Ssh => secrets::agent(services, job, mount).await?,
            pb::MountType::Cache => opened.remove(&number),
        };

        let binding = match source {
            None => Binding::Absent,
            Some(source) => {
                let is_tree = kind == pb::MountType::Bind;
                // A cache mount that was asked for with `readonly` still belongs to other steps, too.
                let is_read_only = mount.readonly;
                mounts.list.push(ContainerMount {
                    target: target(mount, kind, request.cwd),
                    source,
                    selector: mount.selector.clone(),
                    is_read_only,
                });
                if is_tree && is_read_only {
                    Binding::Unchanged(tree.unwrap_or_else(Tree::empty))
                } else {
                    Binding::Container(mounts.list.len() - 1)
                }
            }
        };
        mounts.bindings.push(binding);
    }
    Ok(mounts)
}

/// Opens the cache mounts of a step, by their numbers. All steps lock them in the order of their ids, so that two
/// steps never wait for each other.
async fn open_caches(
    services: &Services,
    request: MountsRequest<'_>,
    tree_of: &impl Fn(&pb::Mount) -> Option<Tree>,
) -> Result<BTreeMap<usize, MountSource>, BuildError> {
    let mounts = request.mounts.iter().enumerate();
    let is_cache = |mount: &pb::Mount| mount.mount_type == pb::MountType::Cache as i32;
    let wanted = mounts.filter(|(_, mount)| is_cache(mount));
    let wanted = wanted.map(|(number, mount)| {
        let cache = cache_request(mount, tree_of(mount), request);
        (number, cache)
    });
    let mut wanted: Vec<_> = wanted.collect();
    wanted.sort_by(|one, other| one.1.id.cmp(other.1.id));
    let mut held = Vec::new();
    let mut opened = BTreeMap::new();
    for (number, cache) in wanted {
        let source = services.cache_mounts.open(cache, &mut held).await?;
        opened.insert(number, source);
    }
    Ok(opened)
}

fn cache_request<'a>(
    mount: &'a pb::Mount,
    base: Option<Tree>,
    request: MountsRequest<'a>,
) -> CacheMountRequest<'a> {
    let options = mount.cache_opt.as_ref();
    let id = options.map_or("", |options| options.id.as_str());
    // Users prune one cache with a filter for its description.
    let named = match id.is_empty() || *id == mount.dest {
        true => String::new(),
        false => format!(" with id {id:?}"),
    };
    CacheMountRequest {
        id: if id.is_empty() { &mount.dest } else { id },
        base,
        sharing: match options.map(pb::CacheOpt::sharing) {
            Some(pb::CacheSharingOpt::Private) => Sharing::Private,
            Some(pb::CacheSharingOpt::Locked) => Sharing::Locked,
            _ => Sharing::Shared,
        },
        description: format!(
            "cached mount {} from exec {}{named}",
            mount.dest, request.command
        ),
    }
}

/// Returns the absolute path of a mount in the container.
fn target(mount: &pb::Mount, kind: pb::MountType, cwd: &str) -> String {
    let asked = match kind {
        pb::MountType::Ssh if mount.dest.is_empty() => SSH_SOCKET.to_owned(),
        pb::MountType::Secret if mount.dest.is_empty() => {
            let id = mount.secret_opt.as_ref().map_or("", |options| &options.id);
            format!("{SECRETS}/{id}")
        }
        _ => mount.dest.clone(),
    };

    let mut path = PathBuf::from(ROOT);
    for part in Path::new(cwd).join(asked).components() {
        match part {
            Component::Normal(name) => path.push(name),
            Component::ParentDir => {
                path.pop();
            }
            _ => {}
        }
    }
    path.to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_absolute() {
        let target = |dest: &str, kind| {
            let mount = pb::Mount {
                dest: dest.to_owned(),
                secret_opt: Some(pb::SecretOpt {
                    id: "token".to_owned(),
                    ..pb::SecretOpt::default()
                }),
                ..pb::Mount::default()
            };
            super::target(&mount, kind, "/src")
        };
        assert_eq!(target("/", pb::MountType::Bind), "/");
        assert_eq!(target("cache/../x/", pb::MountType::Cache), "/src/x");
        assert_eq!(target("", pb::MountType::Secret), "/run/secrets/token");
        assert_eq!(target("", pb::MountType::Ssh), "/run/buildkit/ssh_agent.0");
    }
}
