//! [`ImageStore`], the entry point of this crate. Most methods only call functions of other
//! modules.

pub mod commit;
mod import;
pub(crate) mod inner;
mod load;
mod open;
pub mod packed;
mod protected;
pub(crate) mod remove;
mod save;
pub mod sent;
mod show;
pub(crate) mod signatures;
mod stand_in;
mod variant;
pub(crate) mod verify;
pub mod workspace;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use shoal_kit::blocking;
use shoal_model::{
    Filters, ImageConfig, ImageDeleteItem, ImageHistoryItem, ImageInspect, ImageListOptions,
    ImageSummary, ImagesPruneReport, ProgressMessage,
};
use shoal_proto::error::Failure;
use shoal_proto::time::Timestamp;

use self::inner::Inner;
use self::open::reserve;
use self::packed::compress::{LayerForm, OnLayer};
use self::packed::{PackedImage, PulledImage, Scope, compress, dropped, offer};
use self::remove::prune;
use self::verify::scrub::Finding;
use self::verify::{Damage, Depth, scrub};
use self::workspace::{AddedImage, BuiltImage, Packing};
use crate::content::{ContentPin, ContentStore, Pause};
use crate::digest::Digest;
use crate::layer::LayerStore;
use crate::layer::stream::Limits;
use crate::oci::Descriptor;
use crate::oci::platform::Platform;
use crate::reference::Reference;
use crate::snapshot::{MountedRoot, SnapshotDriver, Snapshots};
use crate::tar::bridge;
use crate::types::{
    ByteStream, ImageObserver, ImageRecord, ImageRemoveOptions, ImageStoreOptions, ImageUsers,
    ImportRequest, LayersUsage, ProgressStream,
};

/// The images of this node. Clones are cheap and share the same store.
#[derive(Clone)]
pub struct ImageStore {
    inner: Arc<Inner>,
}

impl std::fmt::Debug for ImageStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ImageStore")
            .field("root", &self.inner.options.root)
            .finish_non_exhaustive()
    }
}

impl ImageStore {
    /// Opens the store and removes the remains of interrupted operations.
    ///
    /// # Errors
    /// Fails if the directory cannot be created or the catalog cannot be read.
    pub fn open(options: ImageStoreOptions) -> Result<Self, Failure> {
        Self::open_with(options, Limits::default(), None)
    }

    /// Opens the store like [`Self::open`]. Keeps the layers `kept`, too, until [`Self::release_kept`] is
    /// called. The caller can pin them until then.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::open`].
    pub fn open_keeping(
        options: ImageStoreOptions,
        kept: &BTreeSet<Digest>,
    ) -> Result<Self, Failure> {
        Self::open_all(options, Limits::default(), None, kept)
    }

    /// Allows the store to delete the layers that [`Self::open_keeping`] has kept. Blocks the calling thread.
    pub fn release_kept(&self) {
        let kept = &self.inner.kept;
        drop(std::mem::take(&mut *kept.lock()));
    }

    /// Opens the store like [`Self::open`], but with the given limits for layers and, optionally, a
    /// given snapshot driver.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::open`].
    pub fn open_with(
        options: ImageStoreOptions,
        limits: Limits,
        driver: Option<SnapshotDriver>,
    ) -> Result<Self, Failure> {
        Self::open_all(options, limits, driver, &BTreeSet::new())
    }

    fn open_all(
        options: ImageStoreOptions,
        limits: Limits,
        driver: Option<SnapshotDriver>,
        kept: &BTreeSet<Digest>,
    ) -> Result<Self, Failure> {
        let inner = open::open(options, limits, driver, kept)?;
        Ok(Self { inner })
    }

    /// Sets the source of information about containers. Until this method is called, the store
    /// regards every image as unused.
    pub fn set_users(&self, users: Arc<dyn ImageUsers>) {
        *self.inner.users.write() = Some(users);
    }

    /// Sets the receiver of image events.
    pub fn set_observer(&self, observer: Arc<dyn ImageObserver>) {
        *self.inner.observer.write() = Some(observer);
    }

    /// Finds an image by its name, its digest reference, its ID or the beginning of its ID.
    ///
    /// # Errors
    /// Fails with `No such image: x`, also if the configuration is damaged, or if the name is invalid.
    pub fn resolve(&self, name: &str) -> Result<Arc<ImageRecord>, Failure> {
        let catalog = self.inner.catalog.load();
        let image = catalog.find(name)?;
        stand_in::refuse(image, name)?;
        Ok(Arc::clone(&image.record))
    }

    /// Returns the ID of an image that [`Self::resolve`] finds, or whose configuration is damaged.
    ///
    /// # Errors
    /// Fails with `No such image: x`, or if the name is invalid.
    pub fn id_of(&self, name: &str) -> Result<Digest, Failure> {
        Ok(self.inner.catalog.load().find(name)?.id())
    }

    /// Finds an image like [`Self::resolve`], and selects the one for a platform.
    ///
    /// # Errors
    /// Fails if no image has the name and the platform.
    pub fn resolve_for(
        &self,
        name: &str,
        platform: &Platform,
    ) -> Result<Arc<ImageRecord>, Failure> {
        let catalog = self.inner.catalog.load();
        let image = catalog.find(name)?;
        let image = variant::select(&self.inner, &catalog, image, name, Some(platform))?;
        stand_in::refuse(&image, name)?;
        Ok(Arc::clone(&image.record))
    }

    /// Returns the ids of an image and of the images that were committed from it, in any number of steps. An unknown
    /// name has none.
    pub fn family(&self, name: &str) -> BTreeSet<Digest> {
        let catalog = self.inner.catalog.load();
        let images = catalog.platforms_of(name).into_iter();
        images.flat_map(|image| catalog.family(image)).collect()
    }

    /// Returns whether a name means the image, for any platform.
    pub fn is_name_of(&self, name: &str, image: &Digest) -> bool {
        let catalog = self.inner.catalog.load();
        // The usual case needs no look at the other names.
        catalog.find(name).is_ok_and(|found| found.id() == *image)
            || catalog.platforms_of(name).contains(image)
    }

    /// Returns the names of an image in the short form that `docker ps` shows.
    pub fn names_of(&self, image: &Digest) -> Vec<String> {
        self.inner
            .catalog
            .load()
            .references_of(image)
            .into_iter()
            .map(Reference::familiar)
            .collect()
    }

    /// Reserves disk space with which images can be deleted when the disk is full. The engine calls this
    /// after it has started, because starting needs the space, too.
    pub fn reserve_space(&self) {
        let catalog_bytes = self.inner.catalog.load().log.catalog_bytes();
        reserve::fill(self.inner.layers.root(), catalog_bytes);
    }

    /// Returns the number of images.
    pub fn count(&self) -> usize {
        self.inner.catalog.load().images.len()
    }

    /// Returns whether all images are safely on disk. A power failure can remove an unsynced image,
    /// but never leaves a damaged image.
    pub fn is_synced(&self) -> bool {
        self.inner.catalog.load().is_synced()
    }

    /// Writes the whole catalog to the disk, with the changes that are only in its log or in memory yet.
    /// The engine calls this before it ends. Blocks the calling thread.
    pub fn flush(&self) {
        if let Err(failure) = self.inner.write_whole() {
            tracing::error!(%failure, "cannot store the catalog of images");
        }
    }

    /// Returns the number of layers and the disk usage of images, including the remains of stopped pulls.
    pub fn layers_usage(&self) -> LayersUsage {
        let layers = self.inner.layers.all();
        let unpacked: u64 = layers.iter().map(|layer| layer.bytes).sum();
        let packed = packed::layer_sizes(&self.inner, &self.inner.catalog.load());
        LayersUsage {
            count: layers.len(),
            bytes: unpacked + packed.values().sum::<u64>() + self.inner.content.partial_bytes(),
        }
    }

    /// Returns the layers that images need.
    pub fn used_layers(&self) -> BTreeSet<Digest> {
        let catalog = self.inner.catalog.load();
        let images = catalog.images.values();
        images
            .flat_map(|image| image.record.layers.iter().copied())
            .collect()
    }

    /// Returns the store of manifests, configurations and packed layers.
    pub fn content(&self) -> &Arc<ContentStore> {
        &self.inner.content
    }

    /// Returns the store of unpacked layers.
    pub fn layers(&self) -> &Arc<LayerStore> {
        &self.inner.layers
    }

    /// Returns whether this node has the image that a reference means, with all its content.
    /// `target` is the manifest or index that the registry has for the reference.
    pub fn is_current(&self, reference: &Reference, target: &Digest, platform: &Platform) -> bool {
        packed::is_current(&self.inner, reference, target, platform)
    }

    /// Returns whether a stored image says that the packed layer `packed` contains the layer
    /// `unpacked`.
    pub fn has_packed(&self, packed: &Digest, unpacked: &Digest) -> bool {
        packed::has_packed(&self.inner, packed, unpacked)
    }

    /// Returns whether this node has an image under this name, and no registry is known to have it.
    pub fn is_own(&self, reference: &Reference) -> bool {
        self.inner.catalog.load().is_own(reference)
    }

    /// Returns whether the index of an image lists one that suits this host better than the one that `name` means.
    pub fn lists_better_for_host(&self, name: &str) -> bool {
        let catalog = self.inner.catalog.load();
        catalog.find(name).is_ok_and(|image| {
            let index = variant::index_of(&catalog, name, image);
            index.is_some_and(|index| {
                variant::lists_better(&catalog, &index, &Platform::host(), image)
            })
        })
    }

    /// Returns the index that a tag had in its registry when it was pulled, unless the tag stands for one platform.
    pub fn pulled_index(&self, tag: &Reference) -> Option<Digest> {
        let catalog = self.inner.catalog.load();
        let target = catalog.targets.get(tag).copied();
        target
            .filter(|target| catalog.origins.contains(target) && catalog.is_index(target))
            .filter(|_| !catalog.is_platform_tag(tag))
    }

    /// Returns whether a name with a digest is that of an own image, see [`Self::pin_digest`].
    pub fn is_pinned(&self, reference: &Reference) -> bool {
        self.inner.catalog.load().pinned.contains(reference)
    }

    /// Lets the digest of an own image lead to it even after its tag has moved on, because a service may name it.
    /// Blocks the calling thread.
    ///
    /// # Errors
    /// Fails if the catalog cannot be changed.
    pub fn pin_digest(&self, tag: &Reference, digest: Digest) -> Result<(), Failure> {
        let pin = tag.clone().with_digest(digest);
        if !self.is_own(tag) || self.is_pinned(&pin) {
            return Ok(());
        }
        self.inner.change_soon(|catalog| {
            catalog.pinned.insert(pin);
            Ok(())
        })
    }

    /// Returns the time since a tag got its image on this node. Returns `None` if the tag was copied from
    /// another node, or an older release has stored it.
    pub fn age_of_tag(&self, tag: &Reference) -> Option<Duration> {
        Some(self.inner.options.clock.now().since(self.time_of_tag(tag)?))
    }

    /// Returns the time at which a tag got its image, if [`Self::age_of_tag`] knows it.
    pub fn time_of_tag(&self, tag: &Reference) -> Option<Timestamp> {
        self.inner.catalog.load().given.get(tag).copied()
    }

    /// Sets the names of the images that a prune leaves although no container uses them.
    pub fn protect(&self, names: Vec<String>) {
        self.inner.protected.store(Arc::new(names));
    }

    /// Checks an image, and restores damaged parts of which this node has another copy. `seen` collects
    /// the parts that are intact, so that images with common parts are checked faster. Blocks the calling
    /// thread.
    pub fn check(&self, image: &Digest, depth: Depth, seen: &mut BTreeSet<Digest>) -> Vec<Damage> {
        verify::check(&self.inner, image, depth, seen)
    }

    /// Checks the layers that only containers or the build cache have. Blocks the calling thread.
    pub fn check_other_layers(&self) -> Vec<Damage> {
        verify::check_others(&self.inner, &self.used_layers())
    }

    /// Checks the packed contents that are due if all are checked once in `period`, and deletes damaged ones.
    /// Blocks the calling thread for long. Ends early when `pause` returns false.
    pub fn scrub(&self, period: Duration, pause: Pause<'_>) -> Vec<Finding> {
        scrub::scrub(&self.inner, period, pause)
    }

    /// Adds an image whose content has been received from a registry. Blocks the calling thread.
    ///
    /// # Errors
    /// Fails if the configuration does not match the layers, or writing to the disk fails.
    pub fn add_pulled(&self, image: PulledImage) -> Result<(), Failure> {
        packed::add_pulled(&self.inner, image)
    }

    /// Sets whether this node keeps packed layers that a registry has. The default is true.
    pub fn set_keep_packed(&self, keep_packed: bool) {
        let before = self.inner.keep_packed.swap(keep_packed, Ordering::Relaxed);
        if before && !keep_packed {
            // Every change of the catalog deletes content that is no longer needed.
            if let Err(failure) = self.inner.change_soon(|_| Ok(())) {
                tracing::warn!(%failure, "cannot delete packed layers");
            }
        }
    }

    /// Returns the dropped packed layers of the images that [`Self::save`] would write.
    pub fn dropped(&self, names: &[String], platform: Option<&Platform>) -> Vec<Descriptor> {
        dropped::missing(&self.inner, names, platform)
    }

    /// Returns the references under which registries have a dropped layer.
    pub fn sources_of(&self, layer: &Digest) -> Vec<Reference> {
        dropped::sources(&self.inner.catalog.load(), layer)
    }

    /// Returns whether this node has dropped a packed layer, and need not load it again.
    pub fn is_dropped(&self, layer: &Digest) -> bool {
        !self.inner.keep_packed.load(Ordering::Relaxed)
            && self.inner.catalog.load().dropped.contains(layer)
    }

    /// Returns whether this node has a content, packed or as an unpacked layer with the same bytes.
    pub fn has(&self, digest: &Digest) -> bool {
        packed::has(&self.inner, digest)
    }

    /// Sends the event `pull` or `push` for an image.
    pub fn tell_transfer(&self, action: &'static str, reference: &Reference) {
        packed::tell_transfer(&self.inner, action, reference);
    }

    /// Returns an image in the form in which registries store it. Packs its layers first if
    /// necessary. Blocks the calling thread.
    ///
    /// # Errors
    /// Fails if this node does not have the image for the platform, or the disk cannot be written.
    pub fn packed(
        &self,
        reference: &Reference,
        platform: Option<&Platform>,
    ) -> Result<PackedImage, Failure> {
        packed::packed(&self.inner, reference, platform, Scope::Stored, &|_, _| {})
    }

    /// Returns an image like [`Self::packed`]. Calls `on_layer` for each layer that is packed for it, so
    /// that the caller can send the layer while others are still being packed. With [`Scope::Loadable`],
    /// dropped layers may be missing.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::packed`].
    pub fn packed_with(
        &self,
        reference: &Reference,
        platform: Option<&Platform>,
        scope: Scope,
        on_layer: OnLayer<'_>,
    ) -> Result<PackedImage, Failure> {
        packed::packed(&self.inner, reference, platform, scope, on_layer)
    }

    /// Packs layers as registries store them. Returns the packed layers in the same order, with pins that
    /// protect them. Blocks the calling thread.
    ///
    /// # Errors
    /// Fails if a layer is missing or damaged, or the disk cannot be written.
    pub fn pack_layers(
        &self,
        layers: &[Digest],
        form: LayerForm,
    ) -> Result<(Vec<Descriptor>, Vec<ContentPin>), Failure> {
        let catalog = self.inner.catalog.load_full();
        let name = "the result of a build";
        compress::pack_layers(&self.inner, &catalog, name, layers, form, &|_, _| {})
    }

    /// Returns the size of a packed layer or another content in bytes.
    ///
    /// # Errors
    /// Fails if this node does not have the content.
    pub fn packed_size(&self, digest: &Digest) -> Result<u64, Failure> {
        packed::size(&self.inner, digest)
    }

    /// Returns the bytes of a packed layer or another content, and their number.
    ///
    /// # Errors
    /// Fails if this node does not have the content.
    pub fn packed_bytes(&self, digest: &Digest) -> Result<(u64, ByteStream), Failure> {
        packed::bytes(&self.inner, digest)
    }

    /// Returns whether this node can send an image to other nodes of its cluster, because it has all
    /// layers or can pack them.
    pub fn can_offer(&self, name: &str) -> bool {
        offer::is_possible(&self.inner, name)
    }

    /// Returns whether a tag has a manifest, so that the image can also be found by the manifest's digest.
    pub fn has_manifest(&self, tag: &Reference) -> bool {
        self.inner.catalog.load().targets.contains_key(tag)
    }

    /// Returns an image as this node sends it to other nodes of its cluster, with all platforms that
    /// it has. The last manifest is the one that the reference points to. Packs the layers first if
    /// necessary. Blocks the calling thread.
    ///
    /// # Errors
    /// Fails if this node does not have the image, or the disk cannot be written.
    pub fn offer(&self, reference: &Reference) -> Result<PackedImage, Failure> {
        offer::offer(&self.inner, reference)
    }

    /// Returns the size of a manifest or packed layer, and its bytes from `offset` on. The bytes are
    /// not verified, and may still be arriving from elsewhere. Returns `None` if this node does not
    /// have the content.
    ///
    /// # Errors
    /// Fails if the disk cannot be read.
    pub fn read_content(
        &self,
        digest: &Digest,
        offset: u64,
    ) -> Result<Option<(u64, ByteStream)>, Failure> {
        offer::read(&self.inner, digest, offset)
    }

    /// Returns the tags of a repository.
    pub fn tags_of(&self, repository: &Reference) -> Vec<Reference> {
        let name = repository.name();
        let catalog = self.inner.catalog.load();
        let tags = catalog.references.keys().filter(|other| other.is_tag());
        tags.filter(|other| other.name() == name).cloned().collect()
    }

    /// Returns the paths of repositories of the registry `domain` that have a content, because an
    /// image with this content was pulled from or pushed to them.
    pub fn repositories_with(&self, domain: &str, content: &Digest) -> Vec<String> {
        packed::repositories_with(&self.inner, domain, content)
    }

    /// Adds a reference with a digest to an image. Does nothing if the image has been removed.
    ///
    /// # Errors
    /// Fails if the disk cannot be written.
    pub fn add_reference(&self, reference: &Reference, image: &Digest) -> Result<(), Failure> {
        packed::add_reference(&self.inner, reference, image)
    }

    /// Lets the tag in `exact` mean what its digest means.
    ///
    /// # Errors
    /// Fails if the image is missing or the disk cannot be written.
    pub fn add_tag_of(&self, exact: &Reference) -> Result<(), Failure> {
        packed::add_tag_of(&self.inner, exact)
    }

    /// Creates an image from a tar archive of a root file system.
    ///
    /// # Errors
    /// Fails if the archive, an instruction or the name is invalid, or if writing to the disk
    /// fails.
    pub async fn import(
        &self,
        source: ByteStream,
        request: ImportRequest,
    ) -> Result<Digest, Failure> {
        let inner = Arc::clone(&self.inner);
        let source = bridge::Source::new(source);
        blocking::try_run(move || import::import(&inner, source, &request)).await
    }

    /// Checks the name of an image to be committed, and applies Dockerfile instructions to its
    /// configuration.
    ///
    /// # Errors
    /// Fails if the name or an instruction is invalid.
    pub fn check_commit(
        &self,
        repository: &str,
        tag: &str,
        config: &mut ImageConfig,
        changes: &[String],
    ) -> Result<(), Failure> {
        commit::check(repository, tag, config, changes)
    }

    /// Creates an image from the changes of a container. Returns the ID and the name of the image.
    /// Blocks the calling thread.
    ///
    /// # Errors
    /// Fails if the name is invalid, a layer is missing, or writing to the disk fails.
    pub fn commit(&self, request: &commit::NewImageRequest) -> Result<(Digest, String), Failure> {
        commit::commit(&self.inner, request)
    }

    /// Loads the images of an archive that `docker save` created or that has the OCI image layout.
    /// With a platform, loads only the images for this platform.
    pub fn load(
        &self,
        source: ByteStream,
        quiet: bool,
        platform: Option<Platform>,
    ) -> ProgressStream {
        let inner = Arc::clone(&self.inner);
        let source = bridge::Source::new(source);
        let (sender, receiver) = tokio::sync::mpsc::channel(bridge::QUEUE);

        tokio::task::spawn_blocking(move || {
            let reporter = load::Reporter::new(sender, quiet);
            if let Err(failure) = load::load(&inner, source, platform, &reporter) {
                reporter.line(ProgressMessage::failed(failure.message));
            }
        });
        Box::pin(tokio_stream::wrappers::ReceiverStream::new(receiver))
    }

    /// Writes images and their names to an archive. The archive is both a Docker archive and an OCI
    /// image layout. With a platform, writes only the images for this platform.
    ///
    /// # Errors
    /// Fails if a name is invalid, if no image has the name and the platform, or if an image is damaged.
    pub async fn save(
        &self,
        names: &[String],
        platform: Option<&Platform>,
    ) -> Result<ByteStream, Failure> {
        let (inner, names) = (Arc::clone(&self.inner), names.to_vec());
        let platform = platform.cloned();
        let selecting =
            blocking::try_run(move || save::Selection::new(&inner, &names, platform.as_ref()));
        Ok(self.write(selecting.await?))
    }

    /// Writes the result of a build to an archive like that of [`Self::save`], without adding it to the store.
    /// Returns what the archive contains, too. Blocks the calling thread.
    ///
    /// # Errors
    /// Fails if a configuration is invalid, or a layer is missing.
    pub fn save_built(
        &self,
        images: Vec<BuiltImage>,
        names: &[Reference],
        packing: &Packing,
    ) -> Result<(AddedImage, ByteStream), Failure> {
        let built = save::pack_built(&self.inner, images, names.first(), packing)?;
        let added = built.added.clone();
        Ok((added, self.write(save::Selection::built(built, names))))
    }

    /// Packs the result of a build without adding it to the store. Blocks the calling thread.
    ///
    /// # Errors
    /// Fails if a configuration is invalid, or a layer is missing.
    pub fn pack_built(
        &self,
        images: Vec<BuiltImage>,
        packing: &Packing,
    ) -> Result<(AddedImage, PackedImage), Failure> {
        let built = save::pack_built(&self.inner, images, None, packing)?;
        Ok((built.added, built.content))
    }

    fn write(&self, selection: save::Selection) -> ByteStream {
        let (sender, receiver) = tokio::sync::mpsc::channel(bridge::QUEUE);
        let inner = Arc::clone(&self.inner);

        tokio::task::spawn_blocking(move || {
            let mut output = bridge::Sink::new(sender);
            if let Err(failure) = selection.write(&inner, &mut output)
                && !output.is_abandoned()
            {
                // The response has begun, so the client sees only that it ends early.
                tracing::error!(%failure, "cannot save images");
                output.fail(io::Error::other(failure));
            }
        });
        Box::pin(tokio_stream::wrappers::ReceiverStream::new(receiver))
    }

    /// Adds a name to an image.
    ///
    /// # Errors
    /// Fails if the image does not exist or the name is invalid.
    pub async fn tag(&self, source: &str, repository: &str, tag: &str) -> Result<(), Failure> {
        let inner = Arc::clone(&self.inner);
        let source = source.to_owned();
        let repository = repository.to_owned();
        let tag = tag.to_owned();
        blocking::try_run(move || import::tag(&inner, &source, &repository, &tag)).await
    }

    /// Removes a name from an image, and deletes the image when its last name is removed.
    ///
    /// # Errors
    /// Fails if the image does not exist or is in use.
    pub async fn remove(
        &self,
        name: &str,
        options: ImageRemoveOptions,
    ) -> Result<Vec<ImageDeleteItem>, Failure> {
        self.remove_platforms(name, options, &[]).await
    }

    /// Removes an image like [`Self::remove`]. With platforms, removes only the images for these.
    ///
    /// # Errors
    /// Fails if the image does not exist or is in use.
    pub async fn remove_platforms(
        &self,
        name: &str,
        options: ImageRemoveOptions,
        platforms: &[Platform],
    ) -> Result<Vec<ImageDeleteItem>, Failure> {
        let inner = Arc::clone(&self.inner);
        let name = name.to_owned();
        let platforms = platforms.to_vec();
        let remove = move || prune::remove(&inner, &name, options, &platforms);
        Ok(blocking::try_run(remove).await?.items)
    }

    /// Notes that a container begins or ends to use an image. Does nothing if this was noted less than a
    /// minute ago.
    pub fn note_use(&self, image: &Digest) {
        const PRECISION: Duration = Duration::from_secs(60);

        let now = self.inner.options.clock.now();
        let catalog = self.inner.catalog.load();
        let known = catalog.images.get(image).map(|image| image.last_use());
        if known.is_none_or(|known| now.since(known) < PRECISION) {
            return;
        }
        let (inner, image) = (Arc::clone(&self.inner), *image);
        // Writing the catalog must not delay the container.
        let note = move || {
            let noted = inner.change_soon(|catalog| {
                catalog.note_use(&image, now);
                Ok(())
            });
            if let Err(failure) = noted {
                tracing::warn!(%image, %failure, "cannot note the use of an image");
            }
        };
        drop(tokio::task::spawn_blocking(note));
    }

    /// Lists images, starting with the newest. Unnamed images have an empty list of names.
    ///
    /// # Errors
    /// Fails if a filter is invalid.
    pub fn list(&self, options: &ImageListOptions) -> Result<Vec<ImageSummary>, Failure> {
        show::list(&self.inner, options)
    }

    /// Describes one image.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::id_of`].
    pub fn inspect(&self, name: &str) -> Result<ImageInspect, Failure> {
        self.inspect_with(name, None, false)
    }

    /// Describes the image for a platform, and also its manifests if `manifests` is true. Without a
    /// platform, describes the image that the name refers to.
    ///
    /// # Errors
    /// Fails if no image has the name and the platform.
    pub fn inspect_with(
        &self,
        name: &str,
        platform: Option<&Platform>,
        manifests: bool,
    ) -> Result<ImageInspect, Failure> {
        show::inspect(&self.inner, name, platform, manifests)
    }

    /// Returns the build steps of an image, starting with the newest. Without a platform, describes
    /// the image that the name refers to.
    ///
    /// # Errors
    /// Fails if no image has the name and the platform.
    pub fn history(
        &self,
        name: &str,
        platform: Option<&Platform>,
    ) -> Result<Vec<ImageHistoryItem>, Failure> {
        show::history(&self.inner, name, platform)
    }

    /// Removes unused images that have no name. With the filter `dangling=false`, removes all
    /// unused images.
    ///
    /// # Errors
    /// Fails if a filter is invalid.
    pub async fn prune(&self, filters: &Filters) -> Result<ImagesPruneReport, Failure> {
        let inner = Arc::clone(&self.inner);
        let filters = filters.clone();
        blocking::try_run(move || prune::prune(&inner, &filters)).await
    }

    /// Returns a view of the files of some layers, which start with the lowest. Nobody may change the files.
    /// Blocks the calling thread.
    ///
    /// # Errors
    /// Fails if a layer is missing, or the layers cannot be mounted.
    pub fn open_tree(&self, layers: &[Digest]) -> Result<MountedRoot, Failure> {
        workspace::open_tree(&self.inner, layers)
    }

    /// Adds an image that a build has made, with one variant for each platform. `names` have tags, and are
    /// taken from other images. An equal image only gets the new names. Images for several platforms, and those
    /// with `packing`, are also packed for registries, and that form is returned. Blocks the calling thread.
    ///
    /// # Errors
    /// Fails if a configuration is invalid, a layer is missing, or the disk cannot be written.
    pub fn add_built(
        &self,
        images: Vec<BuiltImage>,
        names: Vec<Reference>,
        packing: Option<&Packing>,
    ) -> Result<(AddedImage, Option<PackedImage>), Failure> {
        workspace::add_built(&self.inner, images, names, packing)
    }

    pub(crate) fn inner(&self) -> &Arc<Inner> {
        &self.inner
    }

    /// Returns the store of the containers' root file systems.
    pub fn snapshots(&self) -> Snapshots {
        self.inner.snapshots.clone()
    }
}
