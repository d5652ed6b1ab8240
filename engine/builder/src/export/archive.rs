//! Exports of images as archives or folders of the client: `docker` and `oci`.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_image::{Compression, LayerForm};
use tokio_util::io::StreamReader;

use super::options::ImageOptions;
use super::steps::Steps;
use super::{BuildResult, ExportRequest, files, flag, image, layout};
use crate::tree::blocking;
use crate::{BuildError, Job, Services};

/// Sends an image to the client. The archive is both an archive of `docker save` and an OCI layout.
pub(super) async fn export(
    services: &Arc<Services>,
    job: &Arc<Job>,
    request: &ExportRequest,
    result: &BuildResult,
) -> Result<BTreeMap<String, String>, BuildError> {
    if request.kind == "docker" && result.targets.len() > 1 {
        return Err(BuildError::unsupported(
            "type=docker has room for one platform: choose type=oci, or one --platform",
        ));
    }
    let options = ImageOptions::parse(request, result)?;
    let title = match request.kind.as_str() {
        "oci" => "exporting to oci image format",
        _ => "exporting to docker image format",
    };
    let steps = Steps::begin(&job.progress, request.number, title);
    let sent = send(services, job, request, result, &options, &steps).await;
    steps.end(&sent);
    sent
}

async fn send(
    services: &Arc<Services>,
    job: &Arc<Job>,
    request: &ExportRequest,
    result: &BuildResult,
    options: &ImageOptions,
    steps: &Steps,
) -> Result<BTreeMap<String, String>, BuildError> {
    let part = steps.part("exporting layers");
    let (images, trees) = image::prepare(services, &result.targets, options.limits_times).await?;
    // Older engines load an archive for Docker, and expect nothing but the image.
    let mut images = options.describe(images, &result.targets, request.kind == "oci")?;
    for warning in &images.warnings {
        steps.warn(warning);
    }
    if images.packing.layers.compression.is_none() {
        // Whoever unpacks the archive is faster then, and so is this build.
        images.packing.layers = LayerForm {
            compression: Some(Compression::None),
            is_forced: true,
        };
    }
    part.end();

    let session = files::client(services, job).await?;
    let store = services.images.clone();
    if !flag(request, "tar", true)? {
        let part = steps.part("copying files");
        let pack = move || Ok(store.pack_built(images.images, &images.packing)?);
        let (packed, content) = blocking(pack).await?;
        layout::send(services, &session, &content).await?;
        drop(trees);
        part.end();
        return image::response(&packed, &options.given_names);
    }
    let part = steps.part("sending tarball");
    let names = options.names.clone();
    let save = move || Ok(store.save_built(images.images, &names, &images.packing)?);
    let (saved, archive) = blocking(save).await?;
    let metadata = BTreeMap::new();
    let archive = Box::pin(StreamReader::new(archive));
    session
        .send_stream(request.number, &metadata, archive)
        .await?;
    drop(trees);
    part.end();
    image::response(&saved, &options.given_names)
}
