//! An image store with a registry client, as a daemon has them.

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use shoal_image::tar::write::{END, padding, plain_file};
use shoal_image::{Digest, ImageStore, ImageStoreOptions, ProgressStream};
use shoal_kit::clock::SystemClock;
use shoal_model::ProgressMessage;
use shoal_proto::error::Failure;
use shoal_registry::{Credentials, PullRequest, PushRequest, Registry, RegistryOptions};

use super::server::TestLayer;

/// Number of times that a test looks whether the threads of a stopped pull have ended.
const MAX_POLLS: u32 = 3_000;

pub(crate) struct Node {
    pub(crate) host: tempfile::TempDir,
    pub(crate) images: ImageStore,
    pub(crate) registry: Registry,
}

/// Returns options that suit tests: loopback may lack TLS, and no certificates of the host count.
pub(crate) fn options() -> RegistryOptions {
    RegistryOptions {
        insecure_subnets: vec!["127.0.0.0/8".parse().unwrap()],
        certificates: Vec::new(),
        ..RegistryOptions::default()
    }
}

pub(crate) fn password(user: &str, password: &str) -> Credentials {
    Credentials {
        username: user.to_owned(),
        password: password.to_owned(),
        ..Credentials::default()
    }
}

impl Node {
    pub(crate) fn new() -> Self {
        Self::with(options())
    }

    pub(crate) fn with(options: RegistryOptions) -> Self {
        let host = tempfile::tempdir().unwrap();
        let images = open(&host);
        let registry = Registry::new(images.clone(), options);
        Self {
            host,
            images,
            registry,
        }
    }

    /// Opens the store again, as after a restart of the daemon.
    pub(crate) async fn restart(self) -> Self {
        let Self {
            host,
            images,
            registry,
        } = self;
        let content = Arc::downgrade(images.content());
        let layers = Arc::downgrade(images.layers());
        drop((images, registry));
        // The threads of a stopped pull would go on writing to the files.
        for _ in 0..MAX_POLLS {
            if content.strong_count() + layers.strong_count() == 0 {
                break;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let images = open(&host);
        let registry = Registry::new(images.clone(), options());
        Self {
            host,
            images,
            registry,
        }
    }

    pub(crate) async fn pull(&self, name: &str) -> Result<Vec<ProgressMessage>, String> {
        self.pull_as(name, Credentials::default()).await
    }

    pub(crate) async fn pull_as(
        &self,
        name: &str,
        credentials: Credentials,
    ) -> Result<Vec<ProgressMessage>, String> {
        let request = PullRequest {
            name: name.to_owned(),
            credentials,
            ..PullRequest::default()
        };
        messages(self.registry.pull(request).await).await
    }

    pub(crate) async fn push(&self, name: &str) -> Result<Vec<ProgressMessage>, String> {
        let request = PushRequest {
            name: name.to_owned(),
            ..PushRequest::default()
        };
        messages(self.registry.push(request).await).await
    }

    /// Returns the number of files in a directory of the image store.
    pub(crate) fn count(&self, path: &str) -> usize {
        let path = self.host.path().join("image").join(path);
        std::fs::read_dir(path).unwrap().count()
    }

    /// Checks that the store has no images and no remains of any. Threads of a failed pull may need a
    /// moment to delete what they have received.
    pub(crate) async fn assert_empty(&self) {
        assert_eq!(self.images.count(), 0);
        let left = || {
            let paths = ["blobs/sha256", "partial", "layers", "staging"];
            paths.map(|path| (path, self.count(path)))
        };
        for _ in 0..MAX_POLLS {
            if left().iter().all(|(_, count)| *count == 0) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        panic!("remains of a failed pull: {:?}", left());
    }
}

fn open(host: &tempfile::TempDir) -> ImageStore {
    let options = ImageStoreOptions {
        root: host.path().join("image"),
        clock: Arc::new(SystemClock),
    };
    ImageStore::open(options).unwrap()
}

/// Returns all messages of a stream, or its error.
pub(crate) async fn messages(
    stream: Result<ProgressStream, Failure>,
) -> Result<Vec<ProgressMessage>, String> {
    let messages: Vec<_> = stream.map_err(|failure| failure.message)?.collect().await;
    match messages.iter().find_map(|message| message.error.clone()) {
        Some(error) => Err(error),
        None => Ok(messages),
    }
}

/// Returns the texts of the messages without the progress of transfers.
pub(crate) fn lines(messages: &[ProgressMessage]) -> Vec<String> {
    let told = messages.iter().filter(|message| message.progress.is_none());
    told.map(|message| {
        let id = message.id.as_ref().map(|id| format!("{id}: "));
        id.unwrap_or_default() + message.status.as_deref().unwrap_or("aux")
    })
    .collect()
}

pub(crate) fn tar(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (path, content) in files {
        bytes.extend(plain_file(path, content.len() as u64, 0));
        bytes.extend_from_slice(content);
        bytes.extend_from_slice(padding(content.len() as u64));
    }
    bytes.extend_from_slice(&END);
    bytes
}

/// Returns a gzipped layer with one file.
pub(crate) fn layer(path: &str, content: &[u8]) -> TestLayer {
    packed(&tar(&[(path, content)]))
}

pub(crate) fn packed(tar: &[u8]) -> TestLayer {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(tar).unwrap();
    TestLayer {
        unpacked: Digest::of(tar),
        packed: encoder.finish().unwrap().into(),
    }
}

/// Returns bytes that do not compress, the same for each seed.
pub(crate) fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()[0]
    };
    std::iter::repeat_with(&mut next).take(length).collect()
}
