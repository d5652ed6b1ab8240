//! Remembers which volumes the cluster needs, because a prune may come while no manager answers.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::id::VolumeId;

use super::{Known, VolumeStore, durable};

const FILE: &str = ".needs.json";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Needs {
    /// Volumes that prunes spare.
    pub names: BTreeSet<String>,
    /// Volumes whose hidden copies and tombstones stay.
    pub ids: BTreeSet<VolumeId>,
}

/// Content of [`FILE`].
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
struct Content {
    #[serde(flatten)]
    needs: Needs,
    /// Release 0.4 has not written this, so it holds only once a cluster has told its needs again.
    #[serde(default)]
    is_in_cluster: bool,
}

pub(super) struct StoredNeeds {
    /// `None` if the file is damaged. Every copy with a mark then counts as needed.
    content: Option<Content>,
    is_saved: bool,
}

impl StoredNeeds {
    pub(super) fn read(root: &Path) -> Self {
        let read = std::fs::read(root.join(FILE));
        let content = match read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Ok(content) => Some(content),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Some(Content::default()),
            Err(error) => {
                tracing::warn!(%error, "cannot read which volumes the cluster needs; prunes spare all");
                None
            }
        };
        Self {
            content,
            is_saved: true,
        }
    }

    fn needs(&self) -> Option<&Needs> {
        self.content.as_ref().map(|content| &content.needs)
    }

    pub(super) fn is_in_cluster(&self) -> bool {
        self.content.as_ref().is_some_and(|one| one.is_in_cluster)
    }

    pub(super) fn has_id(&self, id: VolumeId) -> bool {
        self.needs().is_none_or(|needs| needs.ids.contains(&id))
    }

    pub(super) fn has_volume(&self, name: &str, known: &Known) -> bool {
        match self.needs() {
            Some(needs) => known.is_closed || needs.names.contains(name),
            None => known.record.mark.is_some(),
        }
    }
}

impl VolumeStore {
    /// The needs apply even if they cannot be saved.
    pub fn set_needs(&self, needs: Needs) -> Result<(), Failure> {
        self.store_needs(needs, true)
    }

    pub(super) fn store_needs(&self, needs: Needs, is_in_cluster: bool) -> Result<(), Failure> {
        let content = Content {
            needs,
            is_in_cluster,
        };
        let mut copies = self.inner.copies();
        if copies.needs.is_saved && copies.needs.content.as_ref() == Some(&content) {
            return Ok(());
        }

        let before = Vec::from_iter(copies.named().map(|(name, _)| name.clone()));
        let saved = durable::write(&self.inner.root, FILE, &content);
        *copies.needs = StoredNeeds {
            content: Some(content),
            is_saved: saved.is_ok(),
        };
        if copies.named().map(|(name, _)| name).ne(&before) {
            self.inner.changes.send_replace(());
        }
        saved.map_err(|error| {
            Failure::new(
                ErrorKind::Internal,
                format!("cannot save the needed volumes: {error}"),
            )
        })
    }

    pub(crate) fn is_needed(&self, name: &str) -> bool {
        self.inner.copies().needs_volume(name)
    }
}
