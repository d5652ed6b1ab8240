//! Reads the configuration, snapshots and indexes of a repository without restic.
//!
//! ## Design notes
//! Each start of restic derives a key from the password, which takes half a second. So the node asks restic for the
//! master key once, and remembers it while the repository has the same configuration and keys.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use futures::{StreamExt, stream};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use shoal_proto::error::{ErrorKind, Failure, chain};
use shoal_proto::object::backup::order::{Repository, Saved};
use shoal_proto::object::backup::{Hidden, Location};

use crate::bucket::Bucket;
use crate::folder::{is_id, on_own_thread};
use crate::format::MasterKey;
use crate::job::{Job, blocking};
use crate::repository::Restic;
use crate::restic::{Call, no_repository};

/// Number of files that are read at once.
pub(crate) const AT_ONCE: usize = 8;

/// The repositories that the node has opened, by their locations.
pub(crate) type Memory = Mutex<BTreeMap<String, Arc<Opened>>>;

pub(crate) struct Opened {
    /// The password, the configuration and the names of the keys.
    stamp: (Hidden, Vec<u8>, Vec<String>),
    key: MasterKey,
    id: String,
    /// No snapshot ever changes.
    snapshots: Mutex<BTreeMap<String, Saved>>,
}

enum Files {
    Folder(PathBuf),
    Bucket(Arc<Bucket>),
}

impl Files {
    /// Returns `None` if the file is missing.
    async fn read(&self, path: &str) -> Result<Option<Vec<u8>>, Failure> {
        unless_missing(match self {
            Self::Bucket(bucket) => bucket.read(path, None).await,
            Self::Folder(folder) => in_folder(folder.join(path), std::fs::read).await,
        })
    }

    /// Returns the ids of the files in a folder, in order.
    async fn list(&self, name: &str) -> Result<Vec<String>, Failure> {
        let names = |path| {
            let entries = std::fs::read_dir(path)?;
            entries
                .map(|entry| Ok(entry?.file_name().display().to_string()))
                .collect()
        };
        let listed = match self {
            Self::Bucket(bucket) => Ok(bucket.list(name).await?.into_keys().collect()),
            Self::Folder(folder) => in_folder(folder.join(name), names).await,
        };
        let mut ids: Vec<String> = unless_missing(listed)?.unwrap_or_default();
        ids.retain(|name| is_id(name));
        ids.sort_unstable();
        Ok(ids)
    }
}

pub(crate) fn unless_missing<T>(result: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match result {
        Err(failure) if failure.kind == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

async fn in_folder<T: Send + 'static>(
    path: PathBuf,
    read: impl FnOnce(PathBuf) -> io::Result<T> + Send + 'static,
) -> Result<T, Failure> {
    let shown = path.display().to_string();
    on_own_thread(&shown, move || read(path))
        .await?
        .map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => Failure::not_found(format!("{shown} is missing")),
            _ => Failure::unavailable(format!("cannot read {shown}: {}", chain(&error))),
        })
}

pub(crate) struct Reader {
    files: Files,
    opened: Arc<Opened>,
}

impl Reader {
    /// Fails soon if the repository does not answer.
    pub(crate) async fn open(job: &Job, repository: &Repository) -> Result<Self, Failure> {
        job.begin("opening the repository");
        let files = match &repository.location {
            Location::Folder { path, .. } => Files::Folder(path.into()),
            Location::S3 { .. } => Files::Bucket(Arc::new(job.bucket(repository).await?)),
        };
        let config = files
            .read("config")
            .await?
            .ok_or_else(|| no_repository(repository))?;
        let stamp = (
            repository.password.clone(),
            config,
            files.list("keys").await?,
        );
        let location = repository.location.to_string();
        let known = job.memory.lock().get(&location).cloned();
        if let Some(opened) = known.filter(|known| known.stamp == stamp) {
            return Ok(Self { files, opened });
        }

        let restic = Restic::new(job, repository).await?;
        let printed = restic
            .output(&Call::brief("cat masterkey --no-lock"))
            .await?;
        let unreadable = || {
            Failure::unavailable(format!(
                "restic has not printed the master key of {location}"
            ))
        };
        let key = MasterKey::parse(&printed).ok_or_else(unreadable)?;
        let config: serde_json::Value = key.file(&stamp.1).ok_or_else(unreadable)?;
        let opened = Arc::new(Opened {
            id: config["id"].as_str().unwrap_or_default().to_owned(),
            stamp,
            key,
            snapshots: Mutex::default(),
        });
        job.memory.lock().insert(location, Arc::clone(&opened));
        Ok(Self { files, opened })
    }

    /// Returns restic's id of the repository.
    pub(crate) fn id(&self) -> &str {
        &self.opened.id
    }

    pub(crate) fn key(&self) -> &MasterKey {
        &self.opened.key
    }

    /// Returns `None` for a folder.
    pub(crate) fn bucket(&self) -> Option<Arc<Bucket>> {
        match &self.files {
            Files::Bucket(bucket) => Some(Arc::clone(bucket)),
            Files::Folder(_) => None,
        }
    }

    /// Returns the ids of the index files.
    pub(crate) async fn indexes(&self) -> Result<Vec<String>, Failure> {
        self.files.list("index").await
    }

    /// Returns `None` if the file is damaged, or if a prune has just removed it.
    pub(crate) async fn file<T: DeserializeOwned + Send + 'static>(
        &self,
        path: String,
    ) -> Result<Option<T>, Failure> {
        let sealed = self.files.read(&path).await?;
        let key = self.key().clone();
        blocking(move || Ok(sealed.and_then(|sealed| key.file(&sealed)))).await
    }

    /// Passes over damaged snapshots, as restic does. A check finds them.
    pub(crate) async fn snapshots(&self) -> Result<Vec<Saved>, Failure> {
        let ids = self.files.list("snapshots").await?;
        let mut known = self.opened.snapshots.lock().clone();
        known.retain(|id, _| ids.binary_search(id).is_ok());

        let new = Vec::from_iter(ids.into_iter().filter(|id| !known.contains_key(id)));
        let read =
            |id: String| async move { (self.file::<Saved>(format!("snapshots/{id}")).await, id) };
        let mut files = stream::iter(new).map(read).buffer_unordered(AT_ONCE);
        while let Some((saved, id)) = files.next().await {
            known.extend(saved?.map(|saved| (id.clone(), Saved { id, ..saved })));
        }
        self.opened.snapshots.lock().clone_from(&known);
        Ok(known.into_values().collect())
    }
}
