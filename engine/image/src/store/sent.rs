//! Images that a client has sent for one stack, without a registry.
//!
//! ## Design notes
//! - The store names such an image `stack.invalid/STACK/NAME:TAG-ID`. No registry can have this domain (RFC 2606), so
//!   the image hides none. The tag ends with the image's ID, so the image replaces none, and two pipelines that run at
//!   the same time each deploy their own build.
//! - The store writes the stack into a label of the image. The ID covers the label, so the image is recognised on
//!   every node, also by its ID or through a foreign index that lists its manifest.
//! - A digest is no proof that someone has a layer. A sender may omit only the layers of its own stack, and a pull
//!   gets none of [`ImageStore::sent_only_layers`] for free.

mod expiry;
mod receive;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::sync::Arc;

use shoal_kit::blocking;
use shoal_proto::error::{ErrorKind, Failure};

use crate::digest::Digest;
use crate::reference::Reference;
use crate::store::ImageStore;
use crate::tar::bridge;
use crate::types::{ByteStream, ImageRecord};

/// The domain in the names of all sent images.
pub const DOMAIN: &str = "stack.invalid";

/// Label of a sent image with the name of its stack.
const LABEL: &str = "io.shoal.sent-for";

/// Returns the start of the names of a stack's images, such as `stack.invalid/shop/`.
pub fn prefix(stack: &str) -> String {
    let is_path = Reference::parse(&format!("{DOMAIN}/{stack}")).is_ok();
    if is_path && !stack.contains(['.', '/', ':', '@']) {
        return format!("{DOMAIN}/{stack}/");
    }

    // The stack `Shop` is no valid path, and differs from `shop`.
    let mut hex = String::new();
    for byte in stack.bytes() {
        let _ = write!(hex, "{byte:02x}");
    }
    format!("{DOMAIN}/hex.{hex}/")
}

/// Returns whether the name is that of a sent image.
pub fn is_sent(name: &Reference) -> bool {
    name.domain() == DOMAIN
}

/// Returns whether the name is that of an image which was sent for `stack`.
pub fn belongs_to(name: &Reference, stack: &str) -> bool {
    name.name().starts_with(&prefix(stack))
}

impl ImageRecord {
    /// Returns the stack for which the image was sent; `None` for other images.
    fn sent_for(&self) -> Option<&str> {
        let stack = self.config.labels.as_ref()?.get(LABEL)?;
        (!stack.is_empty()).then_some(stack)
    }

    /// Checks that a service may use the image under the name `called`. Rights depend on this name.
    ///
    /// # Errors
    /// Fails if the image was sent for a stack, and `called` is not among the names of that stack.
    pub fn check_service_name(&self, called: &str) -> Result<(), Failure> {
        let Some(stack) = self.sent_for() else {
            return Ok(());
        };
        if Reference::parse(called).is_ok_and(|name| belongs_to(&name, stack)) {
            return Ok(());
        }

        let message = format!(
            "the image {called} was sent for the stack {stack} (label {LABEL}): services can use it only by its \
             name in {}",
            prefix(stack)
        );
        Err(Failure::new(ErrorKind::PermissionDenied, message))
    }
}

impl ImageStore {
    /// Adds an image for a stack, and returns the image's new name. `name` is a repository with an optional tag.
    ///
    /// The archive is a tar file. Its first entry is the image's configuration, `config.json`. Each other entry is a
    /// layer, `layers/HEX`, which may be compressed. It may omit [`Self::layers_of_stack`].
    ///
    /// # Errors
    /// Fails if the name or the archive is invalid, a layer is missing, or the disk cannot be written.
    pub async fn receive(
        &self,
        stack: &str,
        name: &str,
        archive: ByteStream,
    ) -> Result<Reference, Failure> {
        let store = self.clone();
        let stack = stack.to_owned();
        let name = name.to_owned();
        let archive = bridge::Source::new(archive);
        blocking::try_run(move || receive::receive(&store, &stack, &name, archive)).await
    }

    /// Returns the intact layers of the images that were sent for a stack.
    pub fn layers_of_stack(&self, stack: &str) -> BTreeSet<Digest> {
        let catalog = self.inner().catalog.load();
        let names = catalog.references.iter();
        let own = names.filter(|(name, _)| is_sent(name) && belongs_to(name, stack));
        own.filter_map(|(_, id)| catalog.images.get(id))
            .flat_map(|image| image.record.layers.iter().copied())
            .filter(|layer| self.layers().is_intact(layer))
            .collect()
    }

    /// Returns the layers that sent images have, and no other images.
    pub fn sent_only_layers(&self) -> BTreeSet<Digest> {
        let catalog = self.inner().catalog.load();
        let records = catalog.images.values().map(|image| &image.record);
        let (sent, others): (Vec<_>, Vec<_>) = records.partition(|one| one.sent_for().is_some());

        let mut layers = BTreeSet::from_iter(sent.iter().flat_map(|one| &one.layers).copied());
        for layer in others.iter().flat_map(|one| &one.layers) {
            layers.remove(layer);
        }
        layers
    }

    /// Removes old sent images, except those of containers and those that `needed` names. Returns the removed names.
    ///
    /// # Errors
    /// Fails if the catalog cannot be written.
    pub async fn remove_expired(&self, needed: Vec<String>) -> Result<Vec<String>, Failure> {
        let inner = Arc::clone(self.inner());
        blocking::try_run(move || expiry::remove_expired(&inner, &needed)).await
    }
}
