//! The catalog: an immutable list of all images and of the references to them. Every change
//! stores the new catalog on disk first and then in memory.
//!
//! The maps share their unchanged parts with those of the catalog before, so that the time of a change does
//! not depend on the number of images.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::id::ClusterId;
use shoal_proto::time::Timestamp;

use super::content::ContentStore;
use super::digest::Digest;
use super::failure::invalid;
use super::oci::Node;
use super::reference::{AnyReference, Reference};
use super::types::ImageRecord;
use crate::content::manifests::Manifests;
use crate::oci::document::{Document, Outline};
use crate::oci::platform::Platform;

mod disk;

use disk::Log;

/// An image in the catalog.
#[derive(Debug, Clone)]
pub(super) struct ImageEntry {
    pub(super) record: Arc<ImageRecord>,
    pub(super) document: Document,
    /// The image that this image was built or committed from on this host.
    pub(super) parent: Option<Digest>,
    pub(super) last_tag: Timestamp,
    /// Last time at which a container began or ended to use the image, to the hour.
    pub(super) last_used: Timestamp,
    /// Whether the node has fetched the image for tasks, and no user has pulled, built, loaded or tagged it.
    pub(super) is_for_tasks: bool,
    /// Whether the image was built on this node or sent to it, and no user has loaded or pulled it.
    pub(super) is_built: bool,
    /// The cluster whose services have had the image, and which may remove it; `None` if the image is a user's.
    pub(super) deployed_in: Option<ClusterId>,
}

impl ImageEntry {
    pub(super) fn new(
        id: Digest,
        document: Document,
        parent: Option<Digest>,
        last_tag: Timestamp,
    ) -> Self {
        let record = ImageRecord {
            id,
            config: document.config.clone(),
            layers: document.layers().to_vec(),
            architecture: document.architecture.clone(),
            variant: document.variant.clone(),
            os: if document.os.is_empty() {
                "linux".to_owned()
            } else {
                document.os.clone()
            },
            created: document.created(),
        };

        Self {
            record: Arc::new(record),
            document,
            parent,
            last_tag,
            last_used: Timestamp::ZERO,
            is_for_tasks: false,
            is_built: false,
            deployed_in: None,
        }
    }

    /// Returns whether the image was made by `time`. As in dockerd, one without a time is never old enough.
    pub(super) fn is_made_by(&self, time: Timestamp) -> bool {
        self.document.created.is_some() && self.record.created <= time
    }

    /// Returns the time of the last use. Getting an image counts as a use.
    pub(super) fn last_use(&self) -> Timestamp {
        let known = self.last_used.max(self.last_tag);
        // Older versions of Shoal did not store the time for images without a name.
        if known.is_zero() {
            self.record.created
        } else {
            known
        }
    }

    /// Returns whether the configuration is damaged (see `store/stand_in.rs`).
    pub(super) fn is_stand_in(&self) -> bool {
        self.document.stand_in.is_some()
    }

    pub(super) fn id(&self) -> Digest {
        self.record.id
    }
}

/// Compares what the catalog stores. The rest follows from the ID.
impl PartialEq for ImageEntry {
    fn eq(&self, other: &Self) -> bool {
        let stored = |image: &Self| (image.id(), image.parent, image.last_tag, image.last_used);
        stored(self) == stored(other)
            && self.is_for_tasks == other.is_for_tasks
            && self.is_built == other.is_built
            && self.deployed_in == other.deployed_in
            && self.is_stand_in() == other.is_stand_in()
    }
}

/// All images and all references to them.
#[derive(Debug, Clone, Default)]
pub(super) struct Catalog {
    pub(super) images: OrdMap<Digest, Arc<ImageEntry>>,
    pub(super) references: OrdMap<Reference, Digest>,
    /// Digests of the original manifests or indexes that tags refer to. Tags of images that no
    /// registry or archive has described are missing.
    pub(super) targets: OrdMap<Reference, Digest>,
    /// Times at which tags got their images on this node. Tags that were copied from other nodes or retired are
    /// missing.
    pub(super) given: OrdMap<Reference, Timestamp>,
    /// The stored manifests and indexes, parsed.
    pub(super) manifests: Manifests,
    /// Layers and packed content that may not have been synced to disk yet.
    pub(super) unsynced: OrdSet<Digest>,
    /// Manifests and indexes that were pulled from a registry. A reference names each of them.
    pub(super) origins: OrdSet<Digest>,
    /// Names with digests by which services may know this node's own images. When their tag moves on, they become
    /// references.
    pub(super) pinned: OrdSet<Reference>,
    /// Packed layers that this node may have deleted, because a registry has them.
    pub(super) dropped: OrdSet<Digest>,
    /// Whether the catalog on disk is equal to this one.
    pub(super) is_stored: bool,
    /// The catalog on disk if this one has only more images and names.
    pub(super) base: Option<Arc<Catalog>>,
    pub(super) log: Log,
}

/// The packed form of an image.
pub(super) struct PackedParts {
    /// Manifests of the image, and the indexes that list them.
    pub(super) documents: BTreeSet<Digest>,
    /// Packed layers, each with the layer that it contains.
    pub(super) layers: BTreeSet<(Digest, Digest)>,
}

impl Catalog {
    /// Reads the manifests of all images. Forgets those that are missing or damaged, so that a push
    /// creates new ones. Those of an image without its configuration may come back together with it.
    pub(super) fn read_manifests(&mut self, content: &ContentStore) {
        let targets: Vec<_> = self.targets().map(|(_, target)| target).collect();
        for target in &targets {
            self.manifests.read(content, target);
        }
        let is_known = |target: &Digest| self.manifests.get(target).is_some();
        let waits = |tag: &Reference| self.get(tag).is_some_and(|image| image.is_stand_in());
        let known = self
            .targets
            .iter()
            .filter(|(tag, target)| is_known(target) || waits(tag));
        self.targets = known.map(|(tag, target)| (tag.clone(), *target)).collect();
    }

    /// Finds an image by its name, its ID or the beginning of its ID. Tries them in this order, as
    /// `docker run` does.
    pub(super) fn find(&self, text: &str) -> Result<&Arc<ImageEntry>, Failure> {
        match AnyReference::parse(text).map_err(invalid)? {
            AnyReference::Id(id) => self
                .images
                .get(&id)
                .or_else(|| self.by_manifest(&id))
                .ok_or_else(|| no_such_image(text)),
            AnyReference::Named(reference) => {
                if let Some(image) = self.get(&reference) {
                    return Ok(image);
                }
                if let Some(image) = self.by_prefix(text)? {
                    return Ok(image);
                }
                Err(no_such_image(&reference.or_latest().familiar()))
            }
        }
    }

    /// Returns the image that a reference points to.
    pub(super) fn get(&self, reference: &Reference) -> Option<&Arc<ImageEntry>> {
        let id = self.references.get(&reference.clone().for_lookup());
        id.and_then(|id| self.images.get(id)).or_else(|| {
            // The image may be stored under a tag only, for example after `docker load`.
            let digest = reference.digest()?;
            let name = reference.name();
            self.targets
                .iter()
                .filter(|(tag, _)| tag.name() == name)
                .find_map(|(tag, target)| self.image_in(tag, target, digest))
        })
    }

    /// Returns the image whose manifest, or the index that lists it, has the given digest.
    fn by_manifest(&self, digest: &Digest) -> Option<&Arc<ImageEntry>> {
        self.targets()
            .find_map(|(reference, target)| self.image_in(reference, &target, digest))
    }

    /// Returns the image that `digest` means if `reference` refers to the manifest or index
    /// `target`.
    fn image_in(
        &self,
        reference: &Reference,
        target: &Digest,
        digest: &Digest,
    ) -> Option<&Arc<ImageEntry>> {
        if target == digest {
            return self.images.get(self.references.get(reference)?);
        }
        let config = self.manifests.config_in(target, digest)?;
        self.images.get(&config)
    }

    /// Returns the manifest or index that each reference points to. A digest reference contains
    /// this digest itself.
    pub(super) fn targets(&self) -> impl Iterator<Item = (&Reference, Digest)> {
        self.references.keys().filter_map(|reference| {
            let target = reference.digest().or_else(|| self.targets.get(reference));
            target.map(|target| (reference, *target))
        })
    }

    /// Returns the manifest or index of the image `id`, which the user has called `text`. Prefers
    /// that of the reference or digest that `text` names. An image without references may still be in
    /// the index of another image, which was pulled for another platform.
    pub(super) fn target_of(&self, text: &str, id: &Digest) -> Option<Digest> {
        let (named, digest) = match AnyReference::parse(text) {
            Ok(AnyReference::Named(reference)) => (Some(reference.for_lookup()), None),
            Ok(AnyReference::Id(digest)) => (None, Some(digest)),
            _ => (None, None),
        };
        let candidates: Vec<_> = self
            .targets()
            .filter(|(reference, _)| self.references.get(*reference) == Some(id))
            .filter(|(_, target)| self.manifests.get(target).is_some())
            .collect();
        let exact = candidates.iter().find(|(reference, target)| {
            Some(*reference) == named.as_ref() || Some(*target) == digest
        });
        // A tag has its index from the pull, build or tag that made it. The index of another name holds other
        // platforms, or the provenance of another build. A push of this tag must not publish them.
        let is_own_tag = named
            .as_ref()
            .is_some_and(|name| name.is_tag() && self.references.contains_key(name));
        let is_shared = |target: &Digest| !is_own_tag || !self.is_index(target);
        // The push of one platform adds a name for its manifest, but the image still has its index.
        let other = || {
            let shared = candidates.iter().filter(|(_, target)| is_shared(target));
            shared.min_by_key(|(_, target)| !self.is_index(target))
        };
        let target = exact.or_else(other).map(|(_, target)| *target);
        target.or_else(|| {
            let mut manifests = self.manifests.all();
            let own = manifests.find(|(_, config, _)| config.digest == *id);
            own.map(|(digest, ..)| digest)
        })
    }

    /// Returns the manifest or index of every image that has one, as [`Self::target_of`] does for
    /// an image ID.
    pub(super) fn targets_by_image(&self) -> BTreeMap<Digest, Digest> {
        let mut named = BTreeMap::new();
        for (reference, target) in self.targets() {
            if let Some(id) = self.references.get(reference)
                && self.manifests.get(&target).is_some()
            {
                let first = named.entry(*id).or_insert(target);
                if !self.is_index(first) && self.is_index(&target) {
                    *first = target;
                }
            }
        }
        for (digest, config, _) in self.manifests.all() {
            named.entry(config.digest).or_insert(digest);
        }
        named
    }

    /// Returns the parts of an image's packed form, whether the store has them or not.
    pub(super) fn packed_of(&self, id: &Digest) -> PackedParts {
        let mut parts = PackedParts {
            documents: BTreeSet::new(),
            layers: BTreeSet::new(),
        };
        for (reference, target) in self.targets() {
            if self.references.get(reference) == Some(id) {
                parts.documents.extend(self.manifests.indexes(&target));
            }
        }
        let unpacked = self.images.get(id).map(|image| &image.record.layers);
        for (digest, config, layers) in self.manifests.all() {
            if config.digest == *id {
                parts.documents.insert(digest);
                let packed = layers.iter().map(|layer| layer.digest);
                let pairs = packed.zip(unpacked.into_iter().flatten().copied());
                parts.layers.extend(pairs);
            }
        }
        parts
    }

    /// Returns whether the disk has the catalog and everything that it lists.
    pub(super) fn is_synced(&self) -> bool {
        self.is_stored && self.unsynced.is_empty()
    }

    /// Returns the digests of all packed content that the images need.
    pub(super) fn content(&self) -> BTreeSet<Digest> {
        let mut needed = self.images.keys().copied().collect();
        let exists = |image: &Digest| self.images.contains_key(image);
        let targets: BTreeSet<_> = self.targets().map(|(_, target)| target).collect();
        for target in &targets {
            self.manifests.collect(target, exists, &mut needed);
        }
        needed
    }

    /// Forgets the packed content that no image has any more. Returns the digests of all packed content to
    /// keep. `keep_packed` is the daemon's option.
    pub(super) fn settle(&mut self, keep_packed: bool) -> BTreeSet<Digest> {
        let mut needed = self.content();
        self.manifests.keep_only(&needed);
        keep_only(&mut self.dropped, &needed);
        let is_needed =
            |pin: &&Reference| pin.digest().is_some_and(|digest| needed.contains(digest));
        self.pinned = self.pinned.iter().filter(is_needed).cloned().collect();
        let named: BTreeSet<_> = self
            .references
            .keys()
            .filter_map(Reference::digest)
            .copied()
            .collect();
        keep_only(&mut self.origins, &named);
        if !keep_packed {
            self.drop_packed(&mut needed);
        }
        needed
    }

    /// Returns the packed content that this catalog needs in addition to `before`. Returns `None` if the
    /// catalogs differ in more than new images and names: [`Self::settle`] then finds out what is needed.
    pub(super) fn growth_since(&self, before: &Self) -> Option<BTreeSet<Digest>> {
        // Only `settle` knows which dropped layers are needed again. The log cannot retire or pin a tag.
        if !self.dropped.is_empty()
            || self.given.len() < before.given.len()
            || self.pinned != before.pinned
        {
            return None;
        }
        let mut targets = BTreeSet::new();
        for difference in before.references.diff(&self.references) {
            let DiffItem::Add(reference, _) = difference else {
                return None;
            };
            targets.extend(reference.digest());
        }
        for difference in before.targets.diff(&self.targets) {
            let DiffItem::Add(_, target) = difference else {
                return None;
            };
            targets.insert(*target);
        }

        let mut needed = BTreeSet::new();
        let exists = |image: &Digest| self.images.contains_key(image);
        for target in &targets {
            self.manifests.collect(target, exists, &mut needed);
        }
        for difference in before.images.diff(&self.images) {
            match difference {
                DiffItem::Add(image, _) => {
                    needed.insert(*image);
                }
                DiffItem::Update { .. } => {}
                DiffItem::Remove(..) => return None,
            }
        }
        // Other manifests may belong to an index that older names refer to, or to none.
        let manifests = self.manifests.added_since(&before.manifests)?;
        let is_complete = manifests.iter().all(|manifest| needed.contains(manifest));
        is_complete.then_some(needed)
    }

    /// Points a reference to an image. `target` is the manifest or index of the image, if there is
    /// one.
    pub(super) fn name(&mut self, reference: Reference, image: Digest, target: Option<Digest>) {
        if reference.digest().is_some() {
            // A registry or another node has this name, so the image is no longer only here.
            self.pinned.remove(&reference);
        } else if let Some(old) = self
            .targets
            .get(&reference)
            .filter(|old| target != Some(**old))
            && let pin = reference.clone().with_digest(*old)
            && self.pinned.contains(&pin)
            && let Some(former) = self.references.get(&reference).copied()
        {
            self.references.insert(pin, former);
        }
        match target.filter(|_| reference.digest().is_none()) {
            Some(target) => self.targets.insert(reference.clone(), target),
            None => self.targets.remove(&reference),
        };
        if self.references.get(&reference) != Some(&image) {
            self.given.remove(&reference);
        }
        self.references.insert(reference, image);
    }

    /// Notes the time at which a user or a registry has decided what a tag means.
    pub(super) fn note_given(&mut self, reference: Reference, now: Timestamp) {
        if reference.digest().is_none() {
            self.given.insert(reference, now);
        }
    }

    /// Returns the stored references that `reference` means: itself, the names with a tag and the
    /// same digest, or else the tags whose manifest has the digest.
    pub(super) fn names_for(&self, reference: &Reference) -> Vec<Reference> {
        let Some(digest) = reference.digest() else {
            return vec![reference.clone()];
        };
        let name = reference.name();
        let same = |other: &&Reference| other.name() == name;
        let exact: Vec<_> = self
            .references
            .keys()
            .filter(|other| other.digest() == Some(digest))
            .filter(same)
            .cloned()
            .collect();
        if !exact.is_empty() {
            return exact;
        }
        self.targets
            .iter()
            .filter(|(tag, target)| self.image_in(tag, target, digest).is_some())
            .map(|(tag, _)| tag)
            .filter(same)
            .cloned()
            .collect()
    }

    pub(super) fn note_use(&mut self, image: &Digest, now: Timestamp) {
        if let Some(known) = self.images.get_mut(image) {
            Arc::make_mut(known).last_used = now;
        }
    }

    /// Gives the children of `image` that are among `relatives` the parent of `image`.
    pub(super) fn skip_parent(&mut self, image: &Digest, relatives: &BTreeSet<Digest>) {
        let parent = self.images.get(image).and_then(|image| image.parent);
        for id in relatives {
            let child = self.images.get_mut(id);
            if let Some(child) = child.filter(|child| child.parent == Some(*image)) {
                Arc::make_mut(child).parent = parent;
            }
        }
    }

    /// Removes a reference. Returns the image that it pointed to.
    pub(super) fn unname(&mut self, reference: &Reference) -> Option<Digest> {
        self.given.remove(reference);
        self.targets.remove(reference);
        self.references.remove(reference)
    }

    /// Returns the image whose ID begins with `text`, with or without `sha256:`. Fails if there is
    /// more than one.
    pub(super) fn by_prefix(&self, text: &str) -> Result<Option<&Arc<ImageEntry>>, Failure> {
        let hex = text.strip_prefix("sha256:").unwrap_or(text);
        if hex.is_empty()
            || !hex
                .bytes()
                .all(|digit| digit.is_ascii_digit() || (b'a'..=b'f').contains(&digit))
        {
            return Ok(None);
        }

        let mut found = self
            .images
            .iter()
            .filter(|(id, _)| id.hex().starts_with(hex));
        let first = found.next();
        if found.next().is_some() {
            return Err(Failure::not_found(format!(
                "ambiguous image id prefix: {text}"
            )));
        }

        Ok(first.map(|(_, image)| image))
    }

    /// Returns the references to an image in alphabetical order.
    pub(super) fn references_of(&self, id: &Digest) -> Vec<&Reference> {
        self.references
            .iter()
            .filter(|(_, target)| *target == id)
            .map(|(reference, _)| reference)
            .collect()
    }

    /// Returns the image that a name means, and those for the other platforms of the same name.
    pub(super) fn platforms_of(&self, name: &str) -> BTreeSet<Digest> {
        let Ok(id) = self.find(name).map(|image| image.id()) else {
            return BTreeSet::new();
        };
        let targets = self.target_of(name, &id).into_iter();
        let listed = targets.flat_map(|target| self.manifests.images(&target));
        let ids = listed.map(|(_, config, _)| config.digest).chain([id]);
        ids.filter(|id| self.images.contains_key(id)).collect()
    }

    /// Returns the images for further platforms that the index of a name lists. They have no names of their own, but
    /// are not dangling.
    pub(super) fn variants(&self) -> BTreeSet<Digest> {
        self.owners_and_variants()
            .map(|(_, variant)| variant)
            .collect()
    }

    /// Returns each variant behind the image that has the name.
    pub(super) fn owners_and_variants(&self) -> impl Iterator<Item = (Digest, Digest)> {
        let indexes = self.targets().filter(|(_, target)| self.is_index(target));
        let owners =
            indexes.filter_map(|(name, target)| Some((*self.references.get(name)?, target)));
        let pairs = owners.flat_map(|(owner, target)| {
            let listed = self.manifests.images(&target).into_iter();
            listed.map(move |(_, config, _)| (owner, config.digest))
        });
        pairs.filter(|(owner, id)| owner != id && self.images.contains_key(id))
    }

    /// Returns whether a name has an image, and no registry is known to have it.
    pub(super) fn is_own(&self, reference: &Reference) -> bool {
        let Some(image) = self.references.get(reference) else {
            return false;
        };
        let name = reference.name();
        // The digest of an index leads to one of its platforms, and the tag may mean another.
        let index = self
            .targets
            .get(reference)
            .map(|index| reference.clone().with_digest(*index));
        let index = index.filter(|index| self.references.contains_key(index));
        let mut known = self.references_of(image).into_iter().chain(&index);
        !known.any(|other| {
            other.digest().is_some() && other.name() == name && !self.pinned.contains(other)
        })
    }

    /// Returns whether a tag stands for one platform of its index alone. Scripts for dockerd make such tags: they
    /// pull and tag one platform after the other. Either the index was pulled and the name has the architecture in it,
    /// as `app:1-armv7` does, or another tag means another platform and the index was not built here.
    pub(super) fn is_platform_tag(&self, tag: &Reference) -> bool {
        let index = self.targets.get(tag).filter(|index| self.is_index(index));
        let (Some(index), Some(image)) = (index, self.get(tag)) else {
            return false;
        };
        let name = format!("{}:{}", tag.path(), tag.tag().unwrap_or_default());
        let is_named = image.record.platform().is_named_in(&name);
        let mut tags = self.targets.iter().filter(|(_, target)| *target == index);
        is_named && self.origins.contains(index)
            || tags.any(|(other, _)| self.references.get(other) != Some(&image.id()))
                && !self.is_built_here(index)
    }

    /// Returns whether a build on this host has made an index. It links the platforms as parents.
    fn is_built_here(&self, index: &Digest) -> bool {
        let listed = self.manifests.images(index);
        let ids = BTreeSet::from_iter(listed.iter().map(|(_, config, _)| config.digest));
        let mut parents = ids.iter().filter_map(|id| self.images.get(id)?.parent);
        parents.any(|parent| ids.contains(&parent))
    }

    pub(super) fn is_index(&self, digest: &Digest) -> bool {
        matches!(self.manifests.get(digest), Some(Node::Index(_)))
    }

    /// Returns the image from which `image` was made. The other platforms of its last build are parents only here.
    pub(super) fn made_from(&self, image: &ImageEntry) -> Option<Digest> {
        let is_other_platform = |id: &Digest| {
            let parent = self.images.get(id);
            parent.is_some_and(|parent| parent.document.platform() != image.document.platform())
        };
        image.parent.filter(|parent| !is_other_platform(parent))
    }

    /// Returns whether another image was built or committed from this image on this host.
    pub(super) fn has_children(&self, id: &Digest) -> bool {
        self.images.values().any(|image| image.parent == Some(*id))
    }

    /// Returns an image and its descendants. Common layers prove nothing: images that differ only in their settings
    /// have the same.
    pub(super) fn family(&self, id: Digest) -> BTreeSet<Digest> {
        let mut children: BTreeMap<Digest, Vec<Digest>> = BTreeMap::new();
        for image in self.images.values() {
            if let Some(parent) = image.parent {
                children.entry(parent).or_default().push(image.id());
            }
        }
        let (mut family, mut found) = (BTreeSet::new(), vec![id]);
        while let Some(id) = found.pop() {
            family.insert(id);
            found.extend(children.remove(&id).into_iter().flatten());
        }
        family
    }

    pub(super) fn references_by_image(&self) -> BTreeMap<Digest, Vec<&Reference>> {
        let mut by_image: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (reference, id) in &self.references {
            by_image.entry(*id).or_default().push(reference);
        }
        by_image
    }
}

/// Removes the digests that are not in `needed`.
fn keep_only(digests: &mut OrdSet<Digest>, needed: &BTreeSet<Digest>) {
    if digests.iter().any(|digest| !needed.contains(digest)) {
        let kept = digests.iter().filter(|digest| needed.contains(digest));
        *digests = kept.copied().collect();
    }
}

pub(super) fn no_such_image(name: &str) -> Failure {
    Failure::new(ErrorKind::NotFound, format!("No such image: {name}"))
}

impl Outline {
    pub(crate) fn of(image: &ImageEntry) -> Self {
        image.document.stand_in.clone().unwrap_or_else(|| Self {
            layers: Some(image.record.layers.iter().map(Digest::short).collect()),
            platform: Some(image.record.platform().to_string()),
        })
    }

    pub(crate) fn is_missing(&self) -> bool {
        self.layers.is_none()
    }

    /// Returns the stand-in for the configuration.
    pub(crate) fn document(&self) -> Document {
        let platform = self
            .platform
            .as_deref()
            .map_or_else(Platform::host, Platform::parse);
        Document {
            architecture: platform.architecture,
            variant: platform.variant,
            os: platform.os,
            comment: "the configuration is damaged: run 'shoal image verify'".to_owned(),
            stand_in: Some(self.clone()),
            ..Document::default()
        }
    }
}

#[cfg(test)]
mod tests;
