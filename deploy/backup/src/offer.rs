//! The copies that an order holds for others to read.

use std::path::PathBuf;
use std::sync::Arc;

use shoal_engine::volume::Spare;
use shoal_proto::id::NodeId;
use shoal_proto::object::backup::order::{Item, Point, Ticket};
use shoal_proto::time::Timestamp;
use shoal_proto::volume::Mark;
use tokio_util::sync::CancellationToken;

/// No order changes the copies while this value exists.
pub struct Offer {
    pub(crate) ticket: Ticket,
    pub(crate) items: Vec<Item>,
    pub(crate) spares: Vec<Arc<Spare>>,
    pub(crate) at: Timestamp,
    /// Whether the copies are removed afterwards.
    pub(crate) is_temporary: bool,
    pub(crate) ended: CancellationToken,
}

/// One item of an offer, for one reader.
pub struct Offered {
    pub folder: PathBuf,
    /// `None` if there is no limit.
    pub bytes_per_second: Option<u64>,
    pub ended: CancellationToken,
    _offer: Arc<Offer>,
}

impl Offer {
    pub(crate) fn point(&self) -> Point {
        Point {
            ticket: self.ticket.number,
            peer: None,
            items: self.items.clone(),
            at: self.at,
        }
    }

    /// `reader` is `None` for this node itself.
    pub(crate) fn item(self: Arc<Self>, reader: Option<NodeId>, mark: Mark) -> Option<Offered> {
        let position = self.items.iter().position(|item| item.mark == mark)?;
        let may_read = reader.is_none_or(|reader| self.ticket.readers.contains(&reader));
        may_read.then(|| Offered {
            folder: self.spares[position].data.clone(),
            bytes_per_second: self.ticket.bytes_per_second,
            ended: self.ended.clone(),
            _offer: self,
        })
    }
}

impl Drop for Offer {
    fn drop(&mut self) {
        if self.is_temporary {
            discard(std::mem::take(&mut self.spares));
        }
    }
}

/// Removes copies in the background. They stay taken until then.
pub(crate) fn discard(spares: Vec<Arc<Spare>>) {
    std::thread::spawn(move || {
        for failure in spares.iter().filter_map(|spare| spare.discard().err()) {
            tracing::warn!(%failure, "cannot remove a hidden copy");
        }
    });
}
