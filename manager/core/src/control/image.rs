//! Stores tags, and the reports of nodes about their images.

use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::image::{ImageReport, Tag};

use super::{Planned, Reply, one};
use crate::cluster::images::{self, report};
use crate::store::Store;
use crate::store::change::Change;

/// A late request may replace a newer tag. It also brings back the older stamps, so the next search repairs the tag.
pub(super) fn store_tag(store: &Store, tag: &Tag) -> Result<Planned, Failure> {
    images::check_level(store)?;
    Ok(one(Change::put(tag.clone()), Reply::Done))
}

pub(super) fn report(
    store: &Store,
    node: NodeId,
    reports: &[ImageReport],
) -> Result<Planned, Failure> {
    images::check_level(store)?;
    Ok(Planned {
        changes: report::changes(store, node, reports),
        reply: Reply::Done,
    })
}
