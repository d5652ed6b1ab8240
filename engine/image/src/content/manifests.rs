//! The stored manifests and indexes, parsed. They tell which packed content belongs to an image.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use shoal_proto::error::chain;

use crate::content::ContentStore;
use crate::digest::Digest;
use crate::oci::{Descriptor, Node, media_type_of};

/// A stored manifest or index.
#[derive(Debug)]
struct Stored {
    /// Describes the document itself.
    descriptor: Descriptor,
    node: Node,
}

/// The rest follows from the digest.
impl PartialEq for Stored {
    fn eq(&self, other: &Self) -> bool {
        self.descriptor.digest == other.descriptor.digest
    }
}

/// Manifests and indexes by their digest.
#[derive(Debug, Clone, Default)]
pub(crate) struct Manifests(OrdMap<Digest, Arc<Stored>>);

impl Manifests {
    /// Reads a manifest or an index, and the manifests that an index lists. Documents that the store
    /// does not have are left out: a pull of one platform stores only that platform's manifest.
    pub(crate) fn read(&mut self, content: &ContentStore, digest: &Digest) {
        let mut seen = BTreeSet::new();
        let mut waiting = vec![*digest];
        while let Some(digest) = waiting.pop() {
            if !seen.insert(digest) || !self.read_one(content, &digest) {
                continue;
            }
            if let Some(Node::Index(children)) = self.get(&digest) {
                waiting.extend(children.iter().map(|child| child.digest));
            }
        }
    }

    /// Reads one document. Returns whether it is known now.
    fn read_one(&mut self, content: &ContentStore, digest: &Digest) -> bool {
        if self.0.contains_key(digest) {
            return true;
        }
        if content.size(digest).is_none() {
            return false;
        }
        let bytes = content.read(digest).map_err(|failure| failure.message);
        let stored = bytes.and_then(|bytes| {
            let media_type = media_type_of(&bytes).map_err(|error| chain(&error))?;
            Ok(Stored {
                descriptor: Descriptor::new(&media_type, *digest, bytes.len() as u64),
                node: Node::parse(&bytes, "").map_err(|error| chain(&error))?,
            })
        });
        match stored {
            Ok(stored) => {
                self.0.insert(*digest, Arc::new(stored));
                true
            }
            Err(error) => {
                tracing::warn!(%digest, %error, "ignoring a damaged manifest");
                false
            }
        }
    }

    pub(crate) fn get(&self, digest: &Digest) -> Option<&Node> {
        self.0.get(digest).map(|stored| &stored.node)
    }

    /// Returns the descriptor of a document, without a platform.
    pub(crate) fn descriptor(&self, digest: &Digest) -> Option<&Descriptor> {
        self.0.get(digest).map(|stored| &stored.descriptor)
    }

    /// Returns the documents that `before` does not have. Returns `None` if it has others.
    pub(crate) fn added_since(&self, before: &Self) -> Option<Vec<Digest>> {
        let differences = before.0.diff(&self.0);
        let added = differences.map(|difference| match difference {
            DiffItem::Add(digest, _) => Some(*digest),
            DiffItem::Update { .. } | DiffItem::Remove(..) => None,
        });
        added.collect()
    }

    /// Forgets all documents that are not in `needed`.
    pub(crate) fn keep_only(&mut self, needed: &BTreeSet<Digest>) {
        let unneeded = self.0.keys().filter(|digest| !needed.contains(digest));
        for digest in unneeded.copied().collect::<Vec<_>>() {
            self.0.remove(&digest);
        }
    }

    /// Returns the known documents at and below `top`, each once.
    fn below(&self, top: &Digest) -> BTreeMap<Digest, &Node> {
        let mut found = BTreeMap::new();
        let mut waiting = vec![*top];
        while let Some(digest) = waiting.pop() {
            let Some(node) = self.get(&digest).filter(|_| !found.contains_key(&digest)) else {
                continue;
            };
            found.insert(digest, node);
            if let Node::Index(children) = node {
                waiting.extend(children.iter().map(|child| child.digest));
            }
        }
        found
    }

    /// Returns the known indexes at and below a document. An index comes before the ones that it lists.
    pub(crate) fn indexes(&self, top: &Digest) -> Vec<Digest> {
        let mut found = Vec::new();
        let mut next = 0;
        let add = |digest: &Digest, found: &mut Vec<Digest>| {
            if matches!(self.get(digest), Some(Node::Index(_))) && !found.contains(digest) {
                found.push(*digest);
            }
        };
        add(top, &mut found);
        while let Some(Node::Index(children)) = found.get(next).and_then(|index| self.get(index)) {
            next += 1;
            for child in children {
                add(&child.digest, &mut found);
            }
        }
        found
    }

    /// Returns whether all documents that an index lists are known.
    pub(crate) fn is_whole(&self, top: &Digest) -> bool {
        self.get(top).is_some()
            && self.below(top).values().all(|node| match node {
                Node::Index(children) => children
                    .iter()
                    .all(|child| self.0.contains_key(&child.digest)),
                Node::Manifest { .. } => true,
            })
    }

    /// Adds the digests of a document and of all content below it to `needed`. Leaves out the
    /// manifests of images that do not exist, because they were deleted, and their attestations.
    pub(crate) fn collect(
        &self,
        top: &Digest,
        exists: impl Fn(&Digest) -> bool,
        needed: &mut BTreeSet<Digest>,
    ) {
        let below = self.below(top);
        let is_kept = |digest: &Digest| match below.get(digest) {
            Some(Node::Manifest { config, .. }) => exists(&config.digest),
            _ => false,
        };
        let mut attestations = BTreeSet::new();
        for (digest, node) in &below {
            if let Node::Index(children) = node {
                needed.insert(*digest);
                let describes_kept =
                    |child: &&Descriptor| child.subject().is_some_and(|subject| is_kept(&subject));
                attestations.extend(
                    children
                        .iter()
                        .filter(describes_kept)
                        .map(|child| child.digest),
                );
            }
        }
        for (digest, node) in &below {
            if let Node::Manifest { config, layers } = node
                && (exists(&config.digest) || attestations.contains(digest))
            {
                needed.extend([*digest, config.digest]);
                needed.extend(layers.iter().map(|layer| layer.digest));
            }
        }
    }

    /// Returns the manifests at and below a document, each with its configuration and layers.
    pub(crate) fn images<'a>(
        &'a self,
        top: &Digest,
    ) -> Vec<(Digest, &'a Descriptor, &'a [Descriptor])> {
        let below = self.below(top).into_iter();
        let manifest = |(digest, node): (Digest, &'a Node)| match node {
            Node::Manifest { config, layers } => Some((digest, config, layers.as_slice())),
            Node::Index(_) => None,
        };
        below.filter_map(manifest).collect()
    }

    /// Returns the descriptors of the manifests at and below a document, as their indexes list them.
    /// The store may lack some of the manifests.
    pub(crate) fn listed<'a>(&'a self, top: &'a Descriptor) -> Vec<&'a Descriptor> {
        let mut listed = Vec::new();
        let mut indexes = BTreeSet::new();
        let mut left = vec![top];
        while let Some(descriptor) = left.pop() {
            match self.get(&descriptor.digest) {
                Some(Node::Index(children)) => {
                    if indexes.insert(descriptor.digest) {
                        left.extend(children.iter().rev());
                    }
                }
                _ => listed.push(descriptor),
            }
        }
        listed
    }

    /// Returns all stored manifests, each with its configuration and layers.
    pub(crate) fn all(&self) -> impl Iterator<Item = (Digest, &Descriptor, &[Descriptor])> {
        self.0.iter().filter_map(|(digest, stored)| {
            let Node::Manifest { config, layers } = &stored.node else {
                return None;
            };
            Some((*digest, config, layers.as_slice()))
        })
    }

    /// Returns the digest of the configuration in the manifest `manifest`, if that manifest is at or
    /// below the document `top`.
    pub(crate) fn config_in(&self, top: &Digest, manifest: &Digest) -> Option<Digest> {
        self.images(top)
            .into_iter()
            .find(|(digest, ..)| digest == manifest)
            .map(|(_, config, _)| config.digest)
    }

    /// Returns whether a manifest names `packed` for the layer `unpacked`. `layers_of` returns the
    /// unpacked layers of the image with the given configuration.
    pub(crate) fn names_layer<'a>(
        &self,
        packed: &Digest,
        unpacked: &Digest,
        layers_of: impl Fn(&Digest) -> Option<&'a [Digest]>,
    ) -> bool {
        self.all().any(|(_, config, layers)| {
            layers_of(&config.digest).is_some_and(|known| {
                let mut pairs = layers.iter().zip(known);
                pairs.any(|(layer, known)| layer.digest == *packed && known == unpacked)
            })
        })
    }

    /// Returns, for each unpacked layer, a packed form that a manifest names and `is_usable` accepts.
    /// `layers_of` returns the unpacked layers of the image with the given configuration.
    pub(crate) fn packed_layers<'a>(
        &self,
        layers_of: impl Fn(&Digest) -> Option<&'a [Digest]>,
        is_usable: impl Fn(&Digest, &Descriptor) -> bool,
    ) -> BTreeMap<Digest, Descriptor> {
        let mut packed = BTreeMap::new();
        for (_, config, layers) in self.all() {
            if let Some(unpacked) = layers_of(&config.digest)
                && unpacked.len() == layers.len()
            {
                let pairs = unpacked.iter().zip(layers);
                let usable = pairs.filter(|(layer, form)| is_usable(layer, form));
                packed.extend(usable.map(|(layer, form)| (*layer, form.clone())));
            }
        }
        packed
    }
}
