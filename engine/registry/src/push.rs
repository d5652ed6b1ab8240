//! Pushes images.

use std::collections::HashSet;
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use shoal_image::oci::platform::Platform;
use shoal_image::reference::Reference;
use shoal_image::store::packed::{Excerpt, PackedBlob, PackedImage, Scope};
use shoal_image::{Digest, ProgressStream};
use shoal_kit::blocking;
use shoal_model::{ProgressMessage, PushResult};
use shoal_proto::error::Failure;
use tokio::sync::mpsc;

use crate::credentials::Credentials;
use crate::error::RegistryError;
use crate::operation::Operation;
use crate::progress::{Bar, Reporter, stream};
use crate::registry::{PushRequest, Shared};
use crate::signatures::publish;
use crate::upload::BlobUpload;

/// Starts a push.
pub(crate) async fn push(
    shared: Arc<Shared>,
    request: PushRequest,
) -> Result<ProgressStream, Failure> {
    let invalid = |error: &dyn std::error::Error| Failure::invalid(error.to_string());
    let name = Reference::parse(&request.name).map_err(|error| invalid(&error))?;
    if name.digest().is_some() {
        return Err(Failure::invalid("cannot push a digest reference"));
    }
    let name = if request.tag.is_empty() {
        name
    } else {
        name.with_tag(&request.tag)
            .map_err(|error| invalid(&error))?
    };

    Ok(stream(move |reporter| async move {
        let line = format!("The push refers to repository [{}]", name.name());
        reporter.line(ProgressMessage::status(line)).await;
        let mut tags = shared.images.tags_of(&name);
        if let Some(digest) = request.digest {
            tags = vec![name.clone().with_digest(digest)];
        } else if request.content.is_some() {
            tags = vec![name.clone()];
        } else if name.tag().is_some() && !tags.is_empty() {
            tags.retain(|tag| *tag == name);
            if tags.is_empty() {
                return Err(Failure::not_found(format!(
                    "tag does not exist: {}",
                    name.familiar()
                )));
            }
        }
        if tags.is_empty() {
            return Err(Failure::not_found(format!(
                "An image does not exist locally with the tag: {}",
                name.familiar_name()
            )));
        }
        let credentials = request.credentials;
        let login = credentials.clone();
        let insecure = request.is_insecure;
        let operation = Operation::new_insecure(shared, &name, login, false, insecure).await?;
        for tag in &tags {
            let push = Push {
                operation: &operation,
                tag,
                platform: request.platform.as_ref(),
                credentials: &credentials,
                reporter: &reporter,
            };
            let mut pushed = match &request.content {
                Some(content) => push.run_with(content).await,
                None => push.run(Scope::Loadable).await,
            };
            if let Err(RegistryError::Lost(failure)) = &pushed {
                tracing::warn!(%failure, image = %tag, "packing an image again");
                pushed = push.run(Scope::Stored).await;
            }
            pushed.map_err(|error| operation.explain(error.into_failure()))?;
        }
        Ok(())
    }))
}

/// The push of one tag.
struct Push<'a> {
    operation: &'a Operation,
    tag: &'a Reference,
    platform: Option<&'a Platform>,
    credentials: &'a Credentials,
    reporter: &'a Reporter,
}

impl Push<'_> {
    /// Pushes the image. With [`Scope::Stored`], packs it again if layers are missing.
    async fn run(&self, scope: Scope) -> Result<(), RegistryError> {
        let packed = self.upload_blobs(scope).await?;
        self.put_manifests(&packed).await
    }

    /// Pushes an image that is packed already.
    async fn run_with(&self, packed: &PackedImage) -> Result<(), RegistryError> {
        let uploads = packed.blobs.iter().map(|blob| self.upload(blob.clone()));
        futures::future::try_join_all(uploads).await?;
        self.put_manifests(packed).await
    }

    /// Stores the manifests of an image whose blobs the registry has, and reports the result.
    async fn put_manifests(&self, packed: &PackedImage) -> Result<(), RegistryError> {
        let repository = self.operation.repository()?;
        let own_digest = self.tag.digest().map(Digest::to_string);
        let name = own_digest.as_deref().or(self.tag.tag());
        let name = name.unwrap_or("latest");
        let Some((top, rest)) = packed.manifests.split_last() else {
            return Err(Failure::not_found("the image has no manifest").into());
        };
        for (descriptor, bytes) in rest {
            let digest = descriptor.digest.to_string();
            repository
                .put_manifest(&digest, &descriptor.media_type, bytes)
                .await?;
        }
        let (descriptor, bytes) = top;
        repository
            .put_manifest(name, &descriptor.media_type, bytes)
            .await?;

        let images = self.operation.shared.images.clone();
        let (digest, id) = (descriptor.digest, packed.id);
        let pushed = self.tag.clone().with_digest(digest);
        if let Some(excerpt) = packed.excerpt {
            let cause = match excerpt {
                Excerpt::Incomplete => "this node lacks other parts of the image's index",
                Excerpt::PlatformTag => "this tag stands for one platform of the image's index",
            };
            let note = format!("Pushed one platform, because {cause}");
            self.reporter.line(ProgressMessage::status(note)).await;
        }
        // A platform that the user has picked may be another image than the one that has the name.
        if packed.blobs.iter().any(|blob| blob.descriptor.digest == id) {
            blocking::try_run(move || images.add_reference(&pushed, &id)).await?;
        }
        self.operation.shared.images.tell_transfer("push", self.tag);
        self.put_signatures(packed).await?;

        let size = bytes.len() as u64;
        let line = format!("{name}: digest: {digest} size: {size}");
        self.reporter.line(ProgressMessage::status(line)).await;
        let aux = PushResult {
            tag: name.to_owned(),
            digest: digest.to_string(),
            size,
        };
        let aux = ProgressMessage {
            progress_detail: Some(Default::default()),
            aux: Some(aux),
            ..ProgressMessage::default()
        };
        self.reporter.line(aux).await;
        Ok(())
    }

    /// Stores the signatures that this node has for the pushed manifests.
    async fn put_signatures(&self, packed: &PackedImage) -> Result<(), Failure> {
        let images = &self.operation.shared.images;
        for (subject, _) in &packed.manifests {
            let signatures = images.signatures(subject.digest).await?;
            if signatures.is_empty() {
                continue;
            }

            if let Err(error) = publish(self.operation, subject, &signatures).await {
                let text = format!("the image was pushed, but not its signatures: {error}");
                return Err(Failure::unavailable(text));
            }
            let line = format!("Pushed the signatures of {}", subject.digest.short());
            self.reporter.line(ProgressMessage::status(line)).await;
        }
        Ok(())
    }

    /// Packs the image and uploads its configurations and layers. Layers that are ready are uploaded
    /// while others are still being packed.
    async fn upload_blobs(&self, scope: Scope) -> Result<PackedImage, RegistryError> {
        let mut announced = self.announce();
        let (send, mut ready) = mpsc::unbounded_channel();
        let images = self.operation.shared.images.clone();
        let tag = self.tag.clone();
        let platform = self.platform.cloned();
        let packing = tokio::task::spawn_blocking(move || {
            images.packed_with(&tag, platform.as_ref(), scope, &|blob, pin| {
                // After a failed upload, nobody receives the layers. They are packed for the next push.
                drop(send.send((blob, pin)));
            })
        });

        let mut uploads = FuturesUnordered::new();
        let mut begun = HashSet::new();
        let mut pins = Vec::new();
        loop {
            tokio::select! {
                layer = ready.recv() => {
                    let Some((blob, pin)) = layer else { break };
                    pins.push(pin);
                    if begun.insert(blob.descriptor.digest) {
                        uploads.push(self.upload(blob));
                    }
                }
                Some(result) = uploads.next() => result?,
            }
        }
        let packed = packing.await.map_err(|error| Failure::internal(&error))??;
        for blob in &packed.blobs {
            if begun.insert(blob.descriptor.digest) {
                if !blob.short.is_empty() && announced.insert(blob.short.clone()) {
                    self.reporter.status(&blob.short, "Preparing");
                }
                uploads.push(self.upload(blob.clone()));
            }
        }
        while let Some(result) = uploads.next().await {
            result?;
        }
        Ok(packed)
    }

    /// Shows the layers of the image. Returns their names for messages.
    fn announce(&self) -> HashSet<String> {
        let images = &self.operation.shared.images;
        let mut announced = HashSet::new();
        if self.platform.is_none()
            && let Ok(image) = images.resolve(&self.tag.to_string())
        {
            announced.extend(image.layers.iter().map(Digest::short));
        }
        for layer in &announced {
            self.reporter.status(layer, "Preparing");
        }
        announced
    }

    async fn upload(&self, blob: PackedBlob) -> Result<(), RegistryError> {
        let transfer = &self.operation.uploads;
        let _permit = transfer.permits.acquire().await;
        let upload = BlobUpload {
            shared: &self.operation.shared,
            repository: self.operation.repository()?,
            tag: self.tag,
            credentials: self.credentials,
            bar: Bar::new(self.reporter, &blob.short),
            blob: &blob,
        };
        upload.run(transfer.attempts).await
    }
}
