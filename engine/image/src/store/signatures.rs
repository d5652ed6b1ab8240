//! The signatures of images. `<root>/signatures/<hex>` holds those of one manifest or index, and is deleted with it.

use std::collections::BTreeSet;
use std::io::{self, BufReader};
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use shoal_engine_sys::fs::{Directory, replace_file};
use shoal_kit::blocking;
use shoal_proto::error::Failure;
use shoal_signature::Signature;

use super::inner::Inner;
use crate::content::manifests::Manifests;
use crate::digest::Digest;
use crate::failure::failed;
use crate::folders::{open_or_make, remove_leftover};
use crate::reference::Reference;
use crate::store::ImageStore;

/// Number of signatures that a node keeps for one digest. Further ones replace the oldest.
pub const MAX_SIGNATURES: usize = 64;

#[derive(Serialize, Deserialize)]
#[serde(tag = "version")]
enum Stored {
    #[serde(rename = "1")]
    First { signatures: Vec<Signature> },
}

pub(crate) struct SignatureFiles {
    folder: Directory,
    /// The digests that have a file, so that unsigned images cost no access to the disk.
    signed: Mutex<BTreeSet<Digest>>,
}

impl SignatureFiles {
    pub(crate) fn open(root: &Path) -> io::Result<Self> {
        let folder = open_or_make(&root.join("signatures"))?;
        let mut signed = BTreeSet::new();
        for entry in folder.entries()? {
            if let Some(digest) = entry.name.to_str().and_then(Digest::from_hex) {
                signed.insert(digest);
            } else {
                remove_leftover(&folder, &entry.name);
            }
        }

        let signed = Mutex::new(signed);
        Ok(Self { folder, signed })
    }

    /// Deletes the signatures of all other manifests and indexes.
    pub(crate) fn keep_only(&self, manifests: &Manifests) {
        let signed = self.signed.lock().clone();
        for digest in signed.iter().filter(|one| manifests.get(one).is_none()) {
            self.signed.lock().remove(digest);
            remove_leftover(&self.folder, digest.hex().as_ref());
        }
    }

    fn read(&self, digest: &Digest) -> io::Result<Vec<Signature>> {
        let file = match self.folder.open_regular(digest.hex().as_ref()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            opened => opened?,
        };
        match serde_json::from_reader(BufReader::new(file)) {
            Ok(Stored::First { signatures }) => Ok(signatures),
            Err(error) if error.is_io() => Err(error.into()),
            // An error would keep other sources from replacing the file.
            Err(error) => {
                tracing::warn!(%digest, %error, "ignoring the damaged signatures of an image");
                Ok(Vec::new())
            }
        }
    }

    fn add(&self, digest: Digest, new: Vec<Signature>) -> io::Result<()> {
        let mut signatures = self.read(&digest)?;
        let known = signatures.len();
        for signature in new {
            if !signatures.contains(&signature) && signature.is_about(&digest.to_string()) {
                signatures.push(signature);
            }
        }
        if signatures.len() == known {
            return Ok(());
        }

        signatures.drain(..signatures.len().saturating_sub(MAX_SIGNATURES));
        let bytes = serde_json::to_vec(&Stored::First { signatures })?;
        replace_file(&self.folder, digest.hex().as_ref(), &bytes, 0o600)?;
        self.signed.lock().insert(digest);
        Ok(())
    }
}

impl ImageStore {
    /// Returns the stored signatures of a manifest or an index, unverified.
    ///
    /// # Errors
    /// Fails if the disk cannot be read.
    pub async fn signatures(&self, digest: Digest) -> Result<Vec<Signature>, Failure> {
        let inner = Arc::clone(self.inner());
        if !inner.signatures.signed.lock().contains(&digest) {
            return Ok(Vec::new());
        }

        let unreadable = |error| failed("cannot read the signatures of an image", &error);
        blocking::try_run(move || inner.signatures.read(&digest).map_err(unreadable)).await
    }

    /// Stores signatures if this node has the manifest or index, and returns whether it has.
    ///
    /// # Errors
    /// Fails if the disk cannot be written.
    pub async fn add_signatures(
        &self,
        digest: Digest,
        new: Vec<Signature>,
    ) -> Result<bool, Failure> {
        let inner = Arc::clone(self.inner());
        blocking::try_run(move || add(&inner, digest, new)).await
    }

    /// Returns each `NAME@DIGEST` whose stored manifest or index leads to the configuration of an image. Only the
    /// digests are proven: any user can give an image any name.
    pub fn digests_of(&self, image: &Digest) -> BTreeSet<Reference> {
        let catalog = self.inner().catalog.load();
        let mut found = BTreeSet::new();
        for (name, target) in catalog.targets() {
            for (manifest, config, _) in catalog.manifests.images(&target) {
                if config.digest == *image {
                    found.extend([target, manifest].map(|digest| name.clone().with_digest(digest)));
                }
            }
        }
        found
    }

    /// Returns the digest of the manifest or index that a tag has on this node.
    pub fn digest_of_tag(&self, tag: &Reference) -> Option<Digest> {
        self.inner().catalog.load().targets.get(tag).copied()
    }

    /// Returns whether a stored manifest is one platform of a stored index.
    pub fn is_part_of(&self, manifest: &Digest, index: &Digest) -> bool {
        let catalog = self.inner().catalog.load();
        catalog.manifests.config_in(index, manifest).is_some()
    }
}

fn add(inner: &Inner, digest: Digest, new: Vec<Signature>) -> Result<bool, Failure> {
    // The manifest of an image that was just packed must outlive a crash, as its signatures do.
    inner.flush()?;

    let _writer = inner.writer.lock();
    if inner.catalog.load().manifests.get(&digest).is_none() {
        return Ok(false);
    }
    let added = inner.signatures.add(digest, new);
    added.map_err(|error| failed("cannot store the signatures of an image", &error))?;
    Ok(true)
}
