//! The layers of images that are being pulled. Pulls that need the same layer share one download.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use shoal_image::content::ContentPin;
use shoal_image::layer::LayerPin;
use shoal_image::oci::Descriptor;
use shoal_image::{Digest, ImageStore};
use shoal_proto::error::Failure;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio_util::task::AbortOnDropHandle;

use crate::client::Repository;
use crate::download::Download;
use crate::receive::Receiver;

/// The servers that have the layers of an image. The first one has sent the manifest.
pub(crate) type Sources = Arc<[Arc<Repository>]>;

/// Progress of one layer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Stage {
    Waiting,
    Downloading { current: u64, total: u64 },
    Verifying,
    Extracting,
    Done,
    Failed(Failure),
}

/// A layer that this node has, packed and unpacked.
#[derive(Debug)]
pub(crate) struct Layer {
    /// `None` after [`Layer::take`].
    unpacked: Option<LayerPin>,
    /// `None` if the node does not keep the packed form, or if it equals the unpacked one.
    packed: Option<ContentPin>,
}

impl Layer {
    pub(crate) fn new(unpacked: LayerPin, packed: Option<ContentPin>) -> Self {
        Self {
            unpacked: Some(unpacked),
            packed,
        }
    }

    pub(crate) fn take(mut self) -> (Option<LayerPin>, Option<ContentPin>) {
        (self.unpacked.take(), self.packed.take())
    }
}

impl Drop for Layer {
    /// If the pull was stopped, this deletes the layer's files, which takes long. It therefore happens
    /// on another thread.
    fn drop(&mut self) {
        let pins = (self.unpacked.take(), self.packed.take());
        if pins.0.is_some()
            && let Ok(runtime) = Handle::try_current()
        {
            drop(runtime.spawn_blocking(move || drop(pins)));
        }
    }
}

/// A running download.
#[derive(Debug)]
struct Job {
    stage: watch::Receiver<Stage>,
    /// Protects the layer until all pulls that wait for it have taken a pin.
    _layer: Arc<Mutex<Option<Layer>>>,
    _task: AbortOnDropHandle<()>,
}

/// All downloads of this node.
#[derive(Debug)]
pub(crate) struct Layers {
    images: ImageStore,
    running: Mutex<HashMap<Digest, Weak<Job>>>,
    /// Packed layers of pulls that are not complete yet, each with the layer that it contains.
    verified: Arc<Mutex<HashSet<(Digest, Digest)>>>,
}

impl Layers {
    pub(crate) fn new(images: ImageStore) -> Self {
        Self {
            images,
            running: Mutex::default(),
            verified: Arc::default(),
        }
    }

    /// Returns a layer if this node already has it, packed and unpacked.
    pub(crate) fn present(&self, packed: &Digest, unpacked: &Digest) -> Option<Layer> {
        let pin = self.images.layers().pin_intact(unpacked)?;
        if packed == unpacked {
            return Some(Layer::new(pin, None));
        }
        let pair = (*packed, *unpacked);
        let verified = self.verified.lock();
        let belongs = verified.contains(&pair) || self.images.has_packed(packed, unpacked);
        let kept = self.images.content().pin(packed).filter(|_| belongs);
        let is_here = kept.is_some() || belongs && self.images.is_dropped(packed);
        is_here.then(|| Layer::new(pin, kept))
    }

    /// Downloads and unpacks a layer. `unpacked` is the digest of its uncompressed archive. Calls
    /// `report` for each stage.
    ///
    /// # Errors
    /// Fails if no source sends the layer, its content is wrong, or the disk cannot be written.
    pub(crate) async fn fetch(
        &self,
        sources: &Sources,
        descriptor: &Descriptor,
        unpacked: &Digest,
        transfer: &Transfer,
        mut report: impl FnMut(&Stage),
    ) -> Result<Layer, Failure> {
        let mut is_second = false;
        loop {
            if let Some(layer) = self.present(&descriptor.digest, unpacked) {
                return Ok(layer);
            }
            let (job, is_own) = self.job(sources, descriptor, unpacked, transfer);
            let failure = follow(job.stage.clone(), &mut report).await;
            let layer = self.present(&descriptor.digest, unpacked);
            if let Some(layer) = layer {
                return Ok(layer);
            }
            if is_own || is_second {
                return Err(failure.unwrap_or_else(|| wrong_layer(descriptor, unpacked)));
            }
            // Another pull has failed to download the layer, perhaps for a reason of its own: begin
            // again.
            is_second = true;
        }
    }

    /// Returns the running download of a layer, or starts one. The flag is true in the second case.
    fn job(
        &self,
        sources: &Sources,
        descriptor: &Descriptor,
        unpacked: &Digest,
        transfer: &Transfer,
    ) -> (Arc<Job>, bool) {
        let mut running = self.running.lock();
        running.retain(|_, job| job.strong_count() > 0);
        let known = running.get(&descriptor.digest).and_then(Weak::upgrade);
        if let Some(job) = known.filter(|job| !is_over(&job.stage.borrow())) {
            return (job, false);
        }

        let (report, stage) = watch::channel(Stage::Waiting);
        let layer = Arc::new(Mutex::new(None));
        let download = Download {
            images: self.images.clone(),
            unpacked: *unpacked,
            transfer: transfer.clone(),
            receiver: Receiver {
                sources: Arc::clone(sources),
                descriptor: descriptor.clone(),
                attempts: transfer.attempts,
                report,
            },
        };
        let kept = Arc::clone(&layer);
        let verified = Arc::clone(&self.verified);
        let pair = (descriptor.digest, *unpacked);
        let task = tokio::spawn(async move {
            let end = match download.run().await {
                Ok(layer) => {
                    verified.lock().insert(pair);
                    *kept.lock() = Some(layer);
                    Stage::Done
                }
                Err(error) => Stage::Failed(error.into_failure()),
            };
            download.receiver.report.send_replace(end);
        });
        let job = Arc::new(Job {
            stage,
            _layer: layer,
            _task: AbortOnDropHandle::new(task),
        });
        running.insert(descriptor.digest, Arc::downgrade(&job));
        (job, true)
    }
}

/// Reports the stages of a download until it ends. Returns the failure that has ended it.
async fn follow(
    mut stage: watch::Receiver<Stage>,
    report: &mut impl FnMut(&Stage),
) -> Option<Failure> {
    loop {
        let current = stage.borrow_and_update().clone();
        report(&current);
        match current {
            Stage::Done => return None,
            Stage::Failed(failure) => return Some(failure),
            _ => {}
        }
        if stage.changed().await.is_err() {
            return Some(Failure::unavailable("the download was stopped"));
        }
    }
}

fn is_over(stage: &Stage) -> bool {
    matches!(stage, Stage::Done | Stage::Failed(_))
}

fn wrong_layer(descriptor: &Descriptor, unpacked: &Digest) -> Failure {
    Failure::invalid(format!(
        "layer {} does not have the content {unpacked} that the image's configuration names",
        descriptor.digest
    ))
}

/// Limits of transfers.
#[derive(Debug, Clone)]
pub(crate) struct Transfer {
    /// Permits for the transfers that the whole daemon runs at the same time.
    pub(crate) permits: Arc<Semaphore>,
    /// Maximum number of attempts in a row that bring no new bytes.
    pub(crate) attempts: usize,
}
