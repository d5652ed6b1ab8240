//! Pushes lists of images for several platforms, which `docker manifest create` makes from images that a
//! registry has already.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::StreamExt;
use parking_lot::Mutex;
use reqwest::{Body, Url};
use serde::{Deserialize, Serialize};
use serde_json::Serializer;
use serde_json::ser::PrettyFormatter;
use shoal_image::oci::{DOCKER_INDEX, DOCKER_MANIFEST, Descriptor, INDEX, Node};
use shoal_image::reference::Reference;
use shoal_image::{Digest, ProgressStream};
use shoal_model::ProgressMessage;
use shoal_proto::error::{Failure, chain};

use crate::client::{Repository, Upload, pause_after};
use crate::credentials::Credentials;
use crate::error::RegistryError;
use crate::operation::Operation;
use crate::progress::stream;
use crate::registry::Shared;
use crate::upload::watched;

/// A list of images to push.
#[derive(Debug, Clone, Default)]
pub struct ListRequest {
    /// Name that the list gets. Without a tag, `latest` is meant.
    pub name: String,
    pub images: Vec<ListedImage>,
    pub credentials: Credentials,
}

/// An image of a list. It is in the same registry as the list, but may be in another repository.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ListedImage {
    /// Name of the image. The digest in the descriptor decides which version is meant.
    #[serde(rename = "Ref")]
    pub name: String,
    pub descriptor: ListedDescriptor,
}

/// Entry of the list. The order of the fields is that of the docker CLI, so that equal lists have equal
/// digests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ListedDescriptor {
    pub media_type: String,
    pub size: u64,
    pub digest: Digest,
    pub platform: ListedPlatform,
}

/// Platform of an image in a list.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ListedPlatform {
    pub architecture: String,
    pub os: String,
    #[serde(rename = "os.version", skip_serializing_if = "String::is_empty")]
    pub os_version: String,
    #[serde(rename = "os.features", skip_serializing_if = "Vec::is_empty")]
    pub os_features: Vec<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub variant: String,
}

/// Starts to push a list. The last message has its digest.
pub(crate) fn push(shared: Arc<Shared>, request: ListRequest) -> Result<ProgressStream, Failure> {
    let target = parse(&request.name)?;
    if target.digest().is_some() {
        return Err(Failure::invalid("cannot push a digest reference"));
    }
    let target = target.or_latest();
    let mut sources = Vec::new();
    for image in &request.images {
        let source = parse(&image.name)?;
        check(&target, &source, &image.descriptor)?;
        sources.push((source, image.descriptor.clone()));
    }
    let (media_type, list) = write(&request.images)?;

    Ok(stream(move |reporter| async move {
        let credentials = request.credentials;
        let prepare = |path: String| {
            let (shared, credentials) = (Arc::clone(&shared), credentials.clone());
            let domain = target.domain();
            async move { Operation::new(shared, domain, &path, credentials, false).await }
        };
        let to = prepare(target.path().to_owned()).await?;
        for (source, image) in &sources {
            if source.path() != target.path() {
                let from = prepare(source.path().to_owned()).await?;
                let copied = copy(from.repository()?, source.path(), &to, image).await;
                copied.map_err(|error| to.explain(error.into_failure()))?;
            }
            let digest = image.digest;
            let pushed = target.clone().repository().with_digest(digest);
            let line = format!("Pushed ref {} with digest: {digest}", pushed.familiar());
            reporter.line(ProgressMessage::status(line)).await;
        }
        let tag = target.tag().unwrap_or("latest");
        let stored = to.repository()?.put_manifest(tag, media_type, &list).await;
        stored.map_err(|error| to.explain(error.into_failure()))?;
        let digest = Digest::of(&list).to_string();
        reporter.line(ProgressMessage::status(digest)).await;
        Ok(())
    }))
}

fn parse(name: &str) -> Result<Reference, Failure> {
    Reference::parse(name).map_err(|error| Failure::invalid(format!("{name:?}: {error}")))
}

/// Refuses images that cannot be in the list.
fn check(target: &Reference, source: &Reference, image: &ListedDescriptor) -> Result<(), Failure> {
    if source.domain() != target.domain() {
        return Err(Failure::invalid(format!(
            "cannot use source images from a different registry than the target image: {} != {}",
            source.domain(),
            target.domain()
        )));
    }
    if image.platform.os.is_empty() || image.platform.architecture.is_empty() {
        return Err(Failure::invalid(format!(
            "manifest {} must have an OS and Architecture to be pushed to a registry",
            source.familiar()
        )));
    }
    Ok(())
}

/// Returns the media type and the text of a list.
fn write(images: &[ListedImage]) -> Result<(&'static str, Vec<u8>), Failure> {
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct List<'a> {
        schema_version: u32,
        media_type: &'a str,
        manifests: Vec<&'a ListedDescriptor>,
    }

    let first = images
        .first()
        .ok_or_else(|| Failure::invalid("a manifest list needs at least one image"))?;
    let media_type = if first.descriptor.media_type == DOCKER_MANIFEST {
        DOCKER_INDEX
    } else {
        INDEX
    };
    let list = List {
        schema_version: 2,
        media_type,
        manifests: images.iter().map(|image| &image.descriptor).collect(),
    };
    let mut text = Vec::new();
    let format = PrettyFormatter::with_indent(b"   ");
    list.serialize(&mut Serializer::with_formatter(&mut text, format))
        .map_err(|error| Failure::internal(&error))?;
    Ok((media_type, text))
}

/// Copies an image from another repository of the same registry.
async fn copy(
    from: &Repository,
    path: &str,
    to: &Operation,
    image: &ListedDescriptor,
) -> Result<(), RegistryError> {
    let digest = image.digest.to_string();
    let manifest = from.manifest(&digest, Some(&image.digest)).await?;
    let node = Node::parse(&manifest.bytes, &image.media_type)
        .map_err(|error| Failure::invalid(chain(&error)))?;
    let Node::Manifest { config, layers } = node else {
        return Err(Failure::invalid(format!("{digest} is a manifest list")).into());
    };
    let copy = Copy {
        from,
        path,
        to: to.repository()?,
        attempts: to.uploads.attempts,
    };
    for blob in layers.iter().chain([&config]) {
        let _permit = to.uploads.permits.acquire().await;
        copy.blob(blob).await?;
    }
    let to = to.repository()?;
    to.put_manifest(&digest, &image.media_type, &manifest.bytes)
        .await
}

/// Copies contents from the repository `from`, whose name is `path`.
struct Copy<'a> {
    from: &'a Repository,
    path: &'a str,
    to: &'a Repository,
    attempts: usize,
}

impl Copy<'_> {
    async fn blob(&self, blob: &Descriptor) -> Result<(), RegistryError> {
        if self.to.has_blob(&blob.digest).await? {
            return Ok(());
        }
        let mut mount = Some(self.path);
        let mut failures = 0;
        loop {
            let error = match self.attempt(blob, mount).await {
                Ok(()) => return Ok(()),
                Err(error) => error,
            };
            // Some registries refuse to mount instead of offering an upload.
            if mount.take().is_some() && error.status().is_some() {
                continue;
            }
            failures += 1;
            if failures >= self.attempts || !error.is_temporary() {
                return Err(error);
            }
            tracing::info!(digest = %blob.digest, %error, "repeating a copy");
            tokio::time::sleep(pause_after(&error, failures)).await;
        }
    }

    async fn attempt(&self, blob: &Descriptor, mount: Option<&str>) -> Result<(), RegistryError> {
        match self.to.begin_upload(&blob.digest, mount).await? {
            Upload::Mounted => Ok(()),
            Upload::At(place) => self.transfer(blob, &place).await,
        }
    }

    /// Sends a content through this node, because the registry does not mount it.
    async fn transfer(&self, blob: &Descriptor, place: &Url) -> Result<(), RegistryError> {
        let (answer, _) = self.from.blob(&blob.digest, 0, blob.size).await?;
        let answer = Mutex::new(Some(answer));
        let sent = Arc::new(AtomicU64::new(0));
        let body = || {
            let mut answer = answer.lock();
            // The content can be read only once. The next attempt downloads it again.
            let answer = answer.take().ok_or_else(|| {
                Failure::unavailable("the registry has asked for the same content twice")
            })?;
            let sent = Arc::clone(&sent);
            Ok(Body::wrap_stream(answer.bytes_stream().inspect(
                move |chunk| {
                    let length = chunk.as_ref().map_or(0, bytes::Bytes::len);
                    sent.fetch_add(length as u64, Ordering::Relaxed);
                },
            )))
        };
        let host = self.to.endpoint().host();
        let upload = self.to.upload(place, &blob.digest, blob.size, &body);
        watched(upload, &sent, blob.size, &host, |_| {}).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image(media_type: &str) -> ListedImage {
        ListedImage {
            name: "reg.test/app:1".to_owned(),
            descriptor: ListedDescriptor {
                media_type: media_type.to_owned(),
                size: 405,
                digest: Digest::of(b"x"),
                platform: ListedPlatform {
                    architecture: "arm64".to_owned(),
                    os: "linux".to_owned(),
                    os_version: "10".to_owned(),
                    os_features: vec!["a".to_owned()],
                    variant: "v8".to_owned(),
                },
            },
        }
    }

    #[test]
    fn lists_are_written_as_the_docker_cli_writes_them() {
        let digest = Digest::of(b"x");
        let (media_type, text) = write(&[image(DOCKER_MANIFEST)]).unwrap();
        let expected = format!(
            r#"{{
   "schemaVersion": 2,
   "mediaType": "{DOCKER_INDEX}",
   "manifests": [
      {{
         "mediaType": "{DOCKER_MANIFEST}",
         "size": 405,
         "digest": "{digest}",
         "platform": {{
            "architecture": "arm64",
            "os": "linux",
            "os.version": "10",
            "os.features": [
               "a"
            ],
            "variant": "v8"
         }}
      }}
   ]
}}"#
        );
        assert_eq!(String::from_utf8(text).unwrap(), expected);
        assert_eq!(media_type, DOCKER_INDEX);
        let oci = write(&[image(shoal_image::oci::MANIFEST)]).unwrap();
        assert_eq!(oci.0, INDEX);
        assert!(write(&[]).is_err());
    }

    #[test]
    fn images_of_other_registries_and_without_a_platform_are_refused() {
        let target = parse("reg.test/list:1").unwrap();
        let mut image = image(DOCKER_MANIFEST).descriptor;
        let source = |name: &str| parse(name).unwrap();
        assert!(check(&target, &source("reg.test/other:1"), &image).is_ok());
        assert!(check(&target, &source("app:1"), &image).is_err());
        image.platform.os.clear();
        assert!(check(&target, &source("reg.test/other:1"), &image).is_err());
    }
}
