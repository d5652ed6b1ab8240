//! The wanted and the observed state of a node's volumes.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::flaw::Flaw;
use shoal_proto::time::Timestamp;
use shoal_proto::volume::{
    CopyReport, CopyState, Mark, TransferReport, VolumeRecord, VolumeReport,
};

/// Records or copies by the name of their volume. Namesakes can meet on a node, but only one is visible.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ByName<T>(BTreeMap<String, Vec<T>>);

impl<T> ByName<T> {
    fn new(items: impl IntoIterator<Item = T>, name: fn(&T) -> &String) -> Self {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for item in items {
            all.entry(name(&item).clone()).or_default().push(item);
        }
        Self(all)
    }

    pub(super) fn named(&self, name: &str) -> &[T] {
        self.0.get(name).map_or(&[], Vec::as_slice)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &T> {
        self.0.values().flatten()
    }
}

pub(super) type Copies = ByName<CopyReport>;

impl Copies {
    pub(super) fn of(copies: Vec<CopyReport>) -> Self {
        Self::new(copies, |copy| &copy.name)
    }

    /// Returns the copy that users see under this name.
    pub(super) fn visible(&self, name: &str) -> Option<&CopyReport> {
        let mut copies = self.named(name).iter();
        copies.find(|copy| matches!(copy.state, CopyState::Open | CopyState::Closed))
    }

    /// Returns whether a copy with the record's mark has this state.
    pub(super) fn has(&self, record: &VolumeRecord, state: CopyState) -> bool {
        let mut copies = self.named(&record.name).iter();
        copies.any(|copy| copy.mark == Some(record.mark) && copy.state == state)
    }

    /// Returns the copy for `Origin::Point` with this time.
    pub(super) fn point(&self, record: &VolumeRecord, at: Timestamp) -> Option<&CopyReport> {
        let own = self
            .named(&record.name)
            .iter()
            .filter(|copy| epoch_of(copy, record.mark).is_some());
        let points = own.filter_map(|copy| Some((copy.state.point_for(at)?, copy)));
        if Flaw::MixedPoints.is_planted() {
            return points.max_by_key(|(at, _)| *at).map(|(_, copy)| copy);
        }
        points.min_by_key(|(at, _)| *at).map(|(_, copy)| copy)
    }

    /// Returns whether the node has had the record's copy, or a later one. A restored store may not know that.
    pub(super) fn has_trace_of(&self, record: &VolumeRecord) -> bool {
        let mut copies = self.named(&record.name).iter();
        copies.any(|copy| epoch_of(copy, record.mark) >= Some(record.mark.epoch))
    }
}

/// Returns the epoch of a copy; `None` unless the copy belongs to the volume with this mark.
pub(super) fn epoch_of(copy: &CopyReport, volume: Mark) -> Option<u64> {
    let mark = copy.mark.filter(|mark| mark.id == volume.id)?;
    Some(mark.epoch)
}

/// All records of the node at one version of the store.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Orders {
    version: u64,
    pub(super) records: ByName<VolumeRecord>,
}

impl Orders {
    pub(crate) fn new(version: u64, records: impl IntoIterator<Item = VolumeRecord>) -> Arc<Self> {
        let records = ByName::new(records, |record| &record.name);
        Arc::new(Self { version, records })
    }
}

/// The disk after the node has acted on its orders.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct View {
    pub(super) orders: Arc<Orders>,
    pub(super) copies: Copies,
    /// Reasons of the failed actions, by the name of their volume.
    pub(super) failures: BTreeMap<String, String>,
    pub(super) transfers: Vec<TransferReport>,
}

impl View {
    pub(crate) fn report(&self) -> VolumeReport {
        VolumeReport {
            seen_version: self.orders.version,
            copies: self.copies.all().cloned().collect(),
            transfers: self.transfers.clone(),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct VolumeState {
    /// `None` before the first assignments, and after the node's removal from the cluster.
    pub(crate) orders: Option<Arc<Orders>>,
    /// `None` until the node has acted. The error tells why the node cannot list its copies.
    pub(crate) view: Option<Result<Arc<View>, String>>,
}

impl VolumeState {
    pub(super) fn records(&self, name: &str) -> &[VolumeRecord] {
        let orders = self.orders.as_ref();
        orders.map_or(&[], |orders| orders.records.named(name))
    }

    /// Returns the view if the node has acted on the latest records for this name.
    pub(super) fn view_of(&self, name: &str) -> Option<&View> {
        let view = self.view.as_ref()?.as_ref().ok()?;
        (view.orders.records.named(name) == self.records(name)).then_some(view)
    }
}
