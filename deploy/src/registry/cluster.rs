//! Users and rights that the registry of a daemon gets from the cluster.
//!
//! ## Design notes
//! The daemon writes them to files, and the registry reads these like files of the user. So changes count
//! without a restart, and the registry keeps working while no manager answers. The files are in the exec
//! root, which is in memory: the hashes of the passwords do not reach the disk.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use shoal_kit::identity::write_private;
use shoal_proto::error::{ErrorKind, Failure, chain};
use shoal_proto::spec::{REGISTRY_RIGHTS, REGISTRY_USERS};
use shoal_proto::wire::RegistryAccessResponse;
use shoal_registry_server::{AccessError, AccessFiles, Server};
use tokio_util::sync::CancellationToken;

use super::RegistryConfig;

/// Value of `users` and `rights` that stands for the cluster instead of a file.
const CLUSTER: &str = "cluster";

/// Interval at which the cluster is asked for changes.
const INTERVAL: Duration = Duration::from_secs(5);

/// Contents of the objects that were written to the files, by name; `None` for a missing object.
type Known = BTreeMap<&'static str, Option<Vec<u8>>>;

/// Files with the users and rights of the cluster; `None` if the registry has a file of its own.
#[derive(Debug, Default)]
pub(crate) struct ClusterAccess {
    users: Option<PathBuf>,
    rights: Option<PathBuf>,
}

impl RegistryConfig {
    /// Returns whether the registry needs a cluster for its users or rights.
    pub(crate) fn needs_cluster(&self) -> bool {
        let values = [&self.users, &self.rights];
        values.into_iter().flatten().any(|path| is_cluster(path))
    }

    /// Sets files in `folder` for the users and rights that come from the cluster. Missing files are
    /// created without content, so that nobody can log in before the cluster has answered.
    pub(crate) fn take_from_cluster(&mut self, folder: &Path) -> anyhow::Result<ClusterAccess> {
        Ok(ClusterAccess {
            users: take(&mut self.users, folder, REGISTRY_USERS)?,
            rights: take(&mut self.rights, folder, REGISTRY_RIGHTS)?,
        })
    }
}

/// Returns whether a value of `users` or `rights` stands for the cluster.
pub(super) fn is_cluster(value: &Path) -> bool {
    value == Path::new(CLUSTER)
}

fn take(value: &mut Option<PathBuf>, folder: &Path, name: &str) -> anyhow::Result<Option<PathBuf>> {
    if !value.as_deref().is_some_and(is_cluster) {
        return Ok(None);
    }
    let path = folder.join(name);
    // Without content, nobody can log in. A file of an earlier daemon may be invalid.
    if check(&path, name).is_err() {
        std::fs::create_dir_all(folder)
            .with_context(|| format!("cannot create {}", folder.display()))?;
        write_private(&path, b"")?;
    }
    *value = Some(path.clone());
    Ok(Some(path))
}

impl ClusterAccess {
    /// Keeps the files equal to the objects in the cluster until `stop` is cancelled. `ask` returns the
    /// contents of these objects.
    pub(crate) async fn follow<F>(self, ask: impl Fn() -> F, stop: CancellationToken)
    where
        F: Future<Output = Result<RegistryAccessResponse, Failure>>,
    {
        if self.users.is_none() && self.rights.is_none() {
            return;
        }
        let mut known = Known::default();
        let mut problem = None;
        loop {
            let answer = tokio::select! {
                () = stop.cancelled() => return,
                answer = ask() => answer,
            };
            let stored = match answer {
                Ok(access) => self.store(&access, &mut known),
                // A node that may no longer ask, for example after a demotion, would never hear of a revoked user.
                Err(why) if why.kind == ErrorKind::PermissionDenied => self
                    .store(&RegistryAccessResponse::default(), &mut known)
                    .and(Err(why)),
                Err(why) => Err(why),
            };
            match stored {
                Ok(()) => problem = None,
                Err(failure) if problem.as_ref() == Some(&failure.message) => {}
                Err(failure) => {
                    let reason = &failure.message;
                    if failure.kind == ErrorKind::PermissionDenied {
                        tracing::warn!(reason, "the registry gets no users and rights");
                    } else {
                        tracing::warn!(reason, "the registry keeps its present users and rights");
                    }
                    problem = Some(failure.message);
                }
            }
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(INTERVAL) => {}
            }
        }
    }

    /// Writes what differs from the files. A missing object gives an empty file, which permits nothing.
    fn store(&self, access: &RegistryAccessResponse, known: &mut Known) -> Result<(), Failure> {
        let objects = [
            (
                &self.users,
                "secret",
                REGISTRY_USERS,
                access.users.as_deref(),
            ),
            (
                &self.rights,
                "config",
                REGISTRY_RIGHTS,
                access.rights.as_deref(),
            ),
        ];
        for (path, kind, name, content) in objects {
            if let Some(path) = path
                && known.get(name).map(Option::as_deref) != Some(content)
            {
                write(path, kind, name, content)?;
                known.insert(name, content.map(Vec::from));
            }
        }
        Ok(())
    }
}

/// Checks the file with the content of one of the cluster's objects.
fn check(path: &Path, name: &str) -> Result<(), AccessError> {
    let file = |of: &str| (name == of).then(|| path.to_owned());
    Server::check_access(AccessFiles {
        users: file(REGISTRY_USERS),
        rights: file(REGISTRY_RIGHTS),
    })
}

fn write(path: &Path, kind: &str, name: &str, content: Option<&[u8]>) -> Result<(), Failure> {
    let new = path.with_extension("new");
    let written = write_private(&new, content.unwrap_or_default());
    written.map_err(|error| Failure::internal(&error))?;
    check(&new, name).map_err(|error| {
        let reason = chain(&error);
        Failure::invalid(format!("the {kind} {name} is invalid: {reason}"))
    })?;
    std::fs::rename(&new, path).map_err(|error| Failure::internal(&error))?;
    if content.is_some() {
        tracing::info!("the registry uses the {kind} {name} of the cluster");
    } else {
        tracing::warn!("the registry refuses its clients: the cluster has sent no {kind} {name}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {

    use parking_lot::Mutex;

    use super::*;

    /// Returns the options of a registry with the users of the cluster.
    fn config(rights: &str) -> RegistryConfig {
        let value = serde_json::json!({ "users": "cluster", "rights": rights });
        RegistryConfig::read(&value).unwrap()
    }

    #[test]
    fn only_the_word_cluster_stands_for_the_cluster() {
        let folder = tempfile::tempdir().unwrap();
        let mut config = config("./cluster");
        assert!(config.needs_cluster());
        assert!(config.check_files().is_err(), "./cluster is a file");
        let access = config.take_from_cluster(folder.path()).unwrap();
        assert_eq!(config.users, access.users);
        assert_eq!(std::fs::read(access.users.unwrap()).unwrap(), b"");
        assert_eq!((access.rights, config.needs_cluster()), (None, false));
        assert_eq!(config.rights, Some("./cluster".into()));
    }

    const USERS: &str = "anna:$2y$05$abcdefghijklmnopqrstuu8xaCxxL82bnl.UY74PMksDxIJShppPC";

    #[tokio::test(start_paused = true)]
    async fn the_files_follow_the_cluster_and_survive_its_silence() {
        let folder = tempfile::tempdir().unwrap();
        let mut config = config("cluster");
        config.check_files().unwrap();
        let access = config.take_from_cluster(folder.path()).unwrap();
        let response = |users: Option<&'static [u8]>, rights: Option<&'static [u8]>| {
            Ok(RegistryAccessResponse {
                users: users.map(Into::into),
                rights: rights.map(Into::into),
            })
        };
        let answers = [
            response(Some(USERS.as_bytes()), Some(b"anna pull *")),
            Err(Failure::unavailable("no manager answers")),
            response(Some(b"anna:plain"), Some(b"anna pull *")),
            response(None, Some(b"anna push *")),
            response(Some(USERS.as_bytes()), Some(b"anna push *")),
            Err(Failure::new(ErrorKind::PermissionDenied, "demoted")),
        ];
        let answers = Mutex::new(answers.into_iter());
        let seen = Mutex::new(Vec::new());
        let stop = CancellationToken::new();
        let ask = || {
            // Each question shows the effect of the answer before it.
            let files = [&config.users, &config.rights].map(|path| {
                let text = std::fs::read_to_string(path.as_ref().unwrap());
                text.unwrap()
            });
            seen.lock().push(files);
            let answer = answers.lock().next();
            let stop = stop.clone();
            async move {
                match answer {
                    Some(answer) => answer,
                    None => {
                        stop.cancel();
                        std::future::pending().await
                    }
                }
            }
        };
        access.follow(ask, stop.clone()).await;
        let seen = seen.into_inner();
        assert_eq!(
            seen,
            [
                ["", ""],
                [USERS, "anna pull *"],
                [USERS, "anna pull *"],
                [USERS, "anna pull *"],
                ["", "anna push *"],
                [USERS, "anna push *"],
                ["", ""]
            ]
        );
    }
}
