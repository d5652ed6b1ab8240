//! The images that this node sends to other nodes: those that a manager has asked for, and those that
//! this node loads for its own tasks.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use shoal_image::oci::Descriptor;
use shoal_image::reference::Reference;
use shoal_image::{Digest, ImageStore};
use shoal_proto::error::{ErrorKind, Failure};
use shoal_signature::Signature;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::client::Manifest;

/// Time for which this node offers an image. A manager asks for it again when later tasks need it.
const OFFER_LIFE: Duration = Duration::from_secs(3600);

/// Time that a request waits while this node looks for the image or packs it. The other node then asks
/// again.
const OFFER_TIMEOUT: Duration = Duration::from_secs(15);

/// An image with the content that this node has or is loading.
#[derive(Debug, Default)]
pub(crate) struct Contents {
    /// Manifests and indexes. The last one is what the reference points to.
    pub(crate) documents: Vec<Manifest>,
    /// Configurations that are not stored yet.
    pub(crate) configs: Vec<(Digest, Vec<u8>)>,
    pub(crate) blobs: Vec<Descriptor>,
    /// Signatures of the last document that are not stored yet.
    pub(crate) signatures: Vec<Signature>,
}

impl Contents {
    /// Returns whether a pull is still loading the image.
    pub(crate) fn is_arriving(&self) -> bool {
        !self.configs.is_empty()
    }
}

/// How far this node has the image.
#[derive(Debug, Clone)]
enum Stage {
    /// This node is looking for the image.
    Sought,
    /// The layers are arriving.
    Arriving(Arc<Contents>),
    /// The image store has the image.
    Here,
}

#[derive(Debug)]
struct Offer {
    /// Names by which tasks know the image. Managers compare them with the tasks of the node that
    /// wants the image.
    names: BTreeSet<String>,
    stage: watch::Sender<Stage>,
    expires: Instant,
    /// Number of running searches for the image.
    searches: usize,
    /// Held while the layers are packed, so that this happens only once.
    packing: Arc<tokio::sync::Mutex<()>>,
}

impl Offer {
    fn new(stage: Stage) -> Self {
        Self {
            names: BTreeSet::new(),
            stage: watch::Sender::new(stage),
            expires: Instant::now() + OFFER_LIFE,
            searches: 0,
            packing: Arc::default(),
        }
    }
}

/// Answer to the question what belongs to an image.
#[derive(Debug)]
pub(crate) enum Answer {
    Known(Arc<Contents>),
    /// This node is still looking for the image or packing it.
    Later,
    NotOffered,
    /// The image is here, but cannot be packed.
    Failed(Failure),
}

/// All offers of this node.
#[derive(Debug, Default)]
pub(crate) struct Offers(Mutex<HashMap<Reference, Offer>>);

/// An image that this node is looking for. Other nodes can already ask for it. Dropping the value
/// withdraws the offer, unless the image has arrived or is the subject of another search.
#[derive(Debug)]
pub struct Search {
    offers: Arc<Offers>,
    reference: Reference,
}

impl Search {
    /// Records that the image store has the image.
    pub fn finish(self) {
        self.offers.advance(&self.reference, Stage::Here);
    }
}

impl Drop for Search {
    fn drop(&mut self) {
        let mut offers = self.offers.lock();
        let Some(offer) = offers.get_mut(&self.reference) else {
            return;
        };
        offer.searches -= 1;
        let is_here = matches!(*offer.stage.borrow(), Stage::Here);
        if offer.searches == 0 && !is_here {
            offers.remove(&self.reference);
        }
    }
}

impl Offers {
    fn lock(&self) -> MutexGuard<'_, HashMap<Reference, Offer>> {
        let mut offers = self.0.lock();
        let now = Instant::now();
        offers.retain(|_, offer| offer.searches > 0 || offer.expires > now);
        offers
    }

    fn advance(&self, reference: &Reference, stage: Stage) {
        if let Some(offer) = self.lock().get_mut(reference) {
            offer.expires = Instant::now() + OFFER_LIFE;
            offer.stage.send_replace(stage);
        }
    }

    /// Offers an image that the image store has and that a task calls `name`.
    pub(crate) fn add(&self, reference: Reference, name: &str) {
        let mut offers = self.lock();
        let offer = offers
            .entry(reference)
            .or_insert_with(|| Offer::new(Stage::Here));
        offer.names.insert(name.to_owned());
        offer.expires = Instant::now() + OFFER_LIFE;
        if offer.searches == 0 {
            offer.stage.send_replace(Stage::Here);
        }
    }

    /// Offers an image that this node is going to load and that a task calls `name`.
    pub(crate) fn search(self: &Arc<Self>, reference: Reference, name: &str) -> Search {
        let mut offers = self.lock();
        let offer = offers
            .entry(reference.clone())
            .or_insert_with(|| Offer::new(Stage::Sought));
        if offer.searches == 0 {
            // The image may have been here before.
            offer.stage.send_replace(Stage::Sought);
        }
        offer.names.insert(name.to_owned());
        offer.searches += 1;
        Search {
            offers: Arc::clone(self),
            reference,
        }
    }

    /// Records what belongs to an image that is arriving. Does nothing unless a task needs the image.
    pub(crate) fn begin(&self, image: &Reference, contents: impl FnOnce() -> Contents) {
        let Some(reference) = self.key(image) else {
            return;
        };
        let is_sought = self
            .lock()
            .get(&reference)
            .is_some_and(|offer| offer.searches > 0);
        if is_sought {
            self.advance(&reference, Stage::Arriving(Arc::new(contents())));
        }
    }

    /// Returns the reference under which this node offers an image.
    fn key(&self, image: &Reference) -> Option<Reference> {
        let offers = self.lock();
        keys(image).find(|key| offers.contains_key(key))
    }

    /// Returns the offers that may be meant by an image: their references, and the names by which tasks
    /// know them.
    pub(crate) fn matching(&self, image: &Reference) -> Vec<(Reference, Vec<String>)> {
        let offers = self.lock();
        let found = keys(image).filter_map(|key| {
            let names = offers.get(&key)?.names.iter().cloned().collect();
            Some((key, names))
        });
        found.collect()
    }

    /// Returns what belongs to an offered image.
    pub(crate) async fn contents(&self, images: &ImageStore, image: &Reference) -> Answer {
        let Some(reference) = self.key(image) else {
            return Answer::NotOffered;
        };
        let (mut stage, packing) = match self.lock().get(&reference) {
            Some(offer) => (offer.stage.subscribe(), Arc::clone(&offer.packing)),
            None => return Answer::NotOffered,
        };
        // A node that has another platform of the image counts as a holder, so the node that it asks may ask it in
        // turn. If it made that node wait for its search, each would wait for the other.
        let is_holder = images.can_offer(&reference.to_string());
        let known = stage.wait_for(|stage| is_holder || !matches!(stage, Stage::Sought));
        let stage = match timeout(OFFER_TIMEOUT, known).await {
            Ok(Ok(stage)) => stage.clone(),
            // The search has failed.
            Ok(Err(_)) => return Answer::NotOffered,
            Err(_) => return Answer::Later,
        };
        if let Stage::Arriving(contents) = stage {
            return Answer::Known(contents);
        }

        // The packing continues if the client does not wait for it.
        let Ok(packing) = timeout(OFFER_TIMEOUT, packing.lock_owned()).await else {
            return Answer::Later;
        };
        let images = images.clone();
        let packed = tokio::task::spawn_blocking(move || {
            let _packing = packing;
            stored(&images, &reference)
        });
        match timeout(OFFER_TIMEOUT, packed).await {
            Ok(Ok(Ok(contents))) => Answer::Known(Arc::new(contents)),
            Ok(Ok(Err(failure))) if failure.kind == ErrorKind::NotFound => Answer::NotOffered,
            Ok(Ok(Err(failure))) => {
                let reason = &failure.message;
                tracing::warn!(reason, "cannot pack {image} for other nodes");
                Answer::Failed(failure)
            }
            Ok(Err(_)) => Answer::NotOffered,
            Err(_) => Answer::Later,
        }
    }
}

/// Returns the references under which an image may be offered. An image that is wanted by tag and digest
/// may be offered by its tag only.
fn keys(image: &Reference) -> impl Iterator<Item = Reference> {
    let exact = image.clone().for_lookup();
    let tag = image
        .tag()
        .and_then(|tag| image.clone().repository().with_tag(tag).ok())
        .filter(|tag| *tag != exact);
    std::iter::once(exact).chain(tag)
}

fn stored(images: &ImageStore, reference: &Reference) -> Result<Contents, Failure> {
    let packed = images.offer(reference)?;
    let documents = packed.manifests.iter().map(|(descriptor, bytes)| Manifest {
        media_type: descriptor.media_type.clone(),
        digest: descriptor.digest,
        bytes: bytes.clone(),
        is_signed: false,
    });
    let blobs = packed.blobs.iter().map(|blob| blob.descriptor.clone());
    Ok(Contents {
        documents: documents.collect(),
        configs: Vec::new(),
        blobs: blobs.collect(),
        signatures: Vec::new(),
    })
}
