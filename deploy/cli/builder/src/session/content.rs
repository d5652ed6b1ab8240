//! OCI layouts of this client: caches in folders (`type=local`), and contexts (`oci-layout://`).

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use bytes::Bytes;
use futures::StreamExt as _;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use shoal_buildkit::content::{
    Info, InfoRequest, InfoResponse, ReadContentRequest, ReadContentResponse, WriteAction,
    WriteContentRequest, WriteContentResponse, content_server,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status, Streaming};

use super::call::{Answers, failed, texts};

/// Metadata that names the layout.
const STORE: &str = "buildkit-attachable-store-id";

/// Bytes in one message.
const PART: usize = 1 << 20;

/// Annotation of `index.json` with the tag of an image.
const TAG: &str = "org.opencontainers.image.ref.name";

/// A folder with an OCI layout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Store(PathBuf);

impl Store {
    /// Opens an existing layout.
    ///
    /// # Errors
    /// Fails if the folder has none.
    pub fn open(path: &Path) -> anyhow::Result<Self> {
        if !path.join("index.json").is_file() {
            bail!("{} is no OCI layout: it has no index.json", path.display());
        }
        Ok(Self(path.to_owned()))
    }

    /// Opens a layout, and creates it if it does not exist.
    ///
    /// # Errors
    /// Fails if the folder cannot be written.
    pub fn create(path: &Path) -> anyhow::Result<Self> {
        std::fs::create_dir_all(path.join("blobs/sha256"))
            .and_then(|()| {
                let version = r#"{"imageLayoutVersion":"1.0.0"}"#;
                std::fs::write(path.join("oci-layout"), version)
            })
            .with_context(|| format!("cannot write into {}", path.display()))?;
        Ok(Self(path.to_owned()))
    }

    fn index(&self) -> anyhow::Result<Value> {
        let path = self.0.join("index.json");
        let text =
            std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        serde_json::from_slice(&text).with_context(|| format!("{} is invalid", path.display()))
    }

    /// Returns the digest of the image with a tag.
    ///
    /// # Errors
    /// Fails if there is none.
    pub fn digest(&self, tag: &str) -> anyhow::Result<String> {
        let index = self.index()?;
        let manifests = index["manifests"].as_array().map_or(&[][..], Vec::as_slice);
        let is_wanted = |manifest: &&Value| {
            let name = manifest["annotations"][TAG].as_str().unwrap_or_default();
            name == tag || name.ends_with(&format!(":{tag}"))
        };
        let only = manifests.first().filter(|_| manifests.len() == 1);
        let found = manifests.iter().find(is_wanted).or(only);
        let digest = found.and_then(|manifest| manifest["digest"].as_str());
        let digest = digest
            .with_context(|| format!("{} has no image with the tag {tag}", self.0.display()))?;
        Ok(digest.to_owned())
    }

    /// Gives a tag to a manifest. Another manifest loses it.
    ///
    /// # Errors
    /// Fails if `index.json` cannot be read or written.
    pub fn tag(&self, descriptor: &Value, tag: &str) -> anyhow::Result<()> {
        let path = self.0.join("index.json");
        let mut manifests = match path.exists() {
            true => match self.index()?.get_mut("manifests").map(Value::take) {
                Some(Value::Array(manifests)) => manifests,
                _ => Vec::new(),
            },
            false => Vec::new(),
        };
        manifests.retain(|manifest| manifest["annotations"][TAG].as_str() != Some(tag));
        let mut descriptor = descriptor.clone();
        descriptor["annotations"][TAG] = tag.into();
        manifests.push(descriptor);
        let index = json!({
            "schemaVersion": 2,
            "mediaType": "application/vnd.oci.image.index.v1+json",
            "manifests": manifests,
        });
        // Readers see the old file or the new one.
        let new = self.0.join("index.json.new");
        std::fs::write(&new, index.to_string())
            .and_then(|()| std::fs::rename(&new, &path))
            .with_context(|| format!("cannot write {}", path.display()))
    }

    fn path(&self, digest: &str) -> Result<PathBuf, Status> {
        let hex = digest.strip_prefix("sha256:").unwrap_or_default();
        if hex.len() != 64 || !hex.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(Status::invalid_argument(format!(
                "{digest:?} is no SHA-256 digest"
            )));
        }
        Ok(self.0.join("blobs/sha256").join(hex))
    }
}

/// Gives layouts to the daemon by their names.
#[derive(Debug)]
pub(super) struct Stores(pub(super) BTreeMap<String, Store>);

impl Stores {
    fn store(&self, metadata: &MetadataMap) -> Result<&Store, Status> {
        let name = texts(metadata, STORE).concat();
        let missing = || Status::not_found(format!("the client has no store {name:?}"));
        self.0.get(&name).ok_or_else(missing)
    }
}

#[tonic::async_trait]
impl content_server::Content for Stores {
    async fn info(&self, request: Request<InfoRequest>) -> Result<Response<InfoResponse>, Status> {
        let path = self
            .store(request.metadata())?
            .path(&request.get_ref().digest)?;
        let file = tokio::fs::metadata(&path).await;
        let file = file.map_err(|error| failed("read", &path, &error))?;
        let info = Info {
            digest: request.into_inner().digest,
            size: i64::try_from(file.len()).unwrap_or(i64::MAX),
            ..Info::default()
        };
        Ok(Response::new(InfoResponse { info: Some(info) }))
    }

    type ReadStream = Answers<ReadContentResponse>;

    async fn read(
        &self,
        request: Request<ReadContentRequest>,
    ) -> Result<Response<Self::ReadStream>, Status> {
        let path = self
            .store(request.metadata())?
            .path(&request.get_ref().digest)?;
        let request = request.into_inner();
        let (parts, answers) = mpsc::channel(4);
        tokio::task::spawn_blocking(move || {
            if let Err(error) = read(&path, &request, &parts) {
                // A daemon that is gone needs no reason.
                let _ = parts.blocking_send(Err(failed("read", &path, &error)));
            }
        });
        Ok(Response::new(ReceiverStream::new(answers).boxed()))
    }

    type WriteStream = Answers<WriteContentResponse>;

    async fn write(
        &self,
        request: Request<Streaming<WriteContentRequest>>,
    ) -> Result<Response<Self::WriteStream>, Status> {
        let store = self.store(request.metadata())?.clone();
        let mut requests = request.into_inner();
        let (answers, to_daemon) = mpsc::channel(4);
        tokio::spawn(async move {
            let mut writing = None;
            while let Ok(Some(request)) = requests.message().await {
                let store = store.clone();
                let step = tokio::task::spawn_blocking(move || {
                    let mut blob = match writing {
                        Some(blob) => blob,
                        None => Blob::create(store)?,
                    };
                    let answer = blob.take(&request)?;
                    Ok::<_, Status>((blob, answer))
                });
                let step = step
                    .await
                    .map_err(|error| Status::internal(error.to_string()));
                let (blob, answer) = match step.flatten() {
                    Ok(done) => done,
                    Err(status) => return drop(answers.send(Err(status)).await),
                };
                writing = Some(blob);
                let is_last = answer.action() == WriteAction::Commit;
                if answers.send(Ok(answer)).await.is_err() || is_last {
                    return;
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(to_daemon).boxed()))
    }
}

fn read(
    path: &Path,
    request: &ReadContentRequest,
    parts: &mpsc::Sender<Result<ReadContentResponse, Status>>,
) -> io::Result<()> {
    let mut file = File::open(path)?;
    let mut offset = u64::try_from(request.offset).unwrap_or(0);
    file.seek(io::SeekFrom::Start(offset))?;
    let limit = match request.size {
        size @ 1.. => size.unsigned_abs(),
        _ => u64::MAX,
    };
    let mut file = file.take(limit);
    loop {
        let mut data = Vec::with_capacity(PART);
        let length = (&mut file).take(PART as u64).read_to_end(&mut data)?;
        if length == 0 {
            return Ok(());
        }
        let part = ReadContentResponse {
            offset: i64::try_from(offset).unwrap_or(i64::MAX),
            data: Bytes::from(data),
        };
        offset += length as u64;
        if parts.blocking_send(Ok(part)).is_err() {
            return Ok(());
        }
    }
}

/// A blob that the daemon writes. Without a commit, it is deleted.
struct Blob {
    store: Store,
    path: PathBuf,
    file: File,
    hash: Sha256,
    length: i64,
}

impl Drop for Blob {
    fn drop(&mut self) {
        // After a commit, the file has another name.
        let _ = std::fs::remove_file(&self.path);
    }
}

impl Blob {
    fn create(store: Store) -> Result<Self, Status> {
        let path = store
            .0
            .join(format!("blobs/{}.part", crate::request::new_id()));
        let file = File::create_new(&path).map_err(|error| failed("write", &path, &error))?;
        Ok(Self {
            store,
            path,
            file,
            hash: Sha256::new(),
            length: 0,
        })
    }

    fn digest(&self) -> String {
        let hash = self.hash.clone().finalize();
        let hex = hash.iter().map(|byte| format!("{byte:02x}"));
        format!("sha256:{}", hex.collect::<String>())
    }

    fn take(&mut self, request: &WriteContentRequest) -> Result<WriteContentResponse, Status> {
        let action = request.action();
        if action != WriteAction::Stat {
            if request.offset > 0 && request.offset != self.length {
                return Err(Status::out_of_range(format!(
                    "the daemon writes at {}, and {} bytes are there",
                    request.offset, self.length
                )));
            }
            self.file
                .write_all(&request.data)
                .map_err(|error| failed("write", &self.path, &error))?;
            self.hash.update(&request.data);
            self.length += i64::try_from(request.data.len()).unwrap_or(0);
        }
        let digest = match action {
            WriteAction::Commit => self.commit(request)?,
            WriteAction::Stat | WriteAction::Write => String::new(),
        };
        Ok(WriteContentResponse {
            action: request.action,
            offset: self.length,
            total: request.total,
            digest,
            ..WriteContentResponse::default()
        })
    }

    fn commit(&mut self, request: &WriteContentRequest) -> Result<String, Status> {
        let digest = self.digest();
        let is_whole = request.total == 0 || request.total == self.length;
        if !is_whole || !["", &digest].contains(&request.expected.as_str()) {
            return Err(Status::failed_precondition(format!(
                "{} of {} bytes with the digest {digest} arrived instead of {}",
                self.length, request.total, request.expected
            )));
        }
        let path = self.store.path(&digest)?;
        std::fs::rename(&self.path, &path).map_err(|error| failed("write", &path, &error))?;
        Ok(digest)
    }
}

#[cfg(test)]
mod tests;
