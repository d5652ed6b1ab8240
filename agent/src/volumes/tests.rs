//! Tests of the keeper, the gate, permits and reports with a disk in memory and paused time.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use shoal_kit::entropy::Entropy;
use shoal_proto::error::Failure;
use shoal_proto::id::{NodeId, VolumeId};
use shoal_proto::volume::CopyState::{Closed, Open, Partial, Removed, Retired};
use shoal_proto::volume::*;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::permit::Request;
use super::state::{Copies, Orders, VolumeState};
use super::*;

const ID: VolumeId = VolumeId::from_bits(1);
const OTHER: VolumeId = VolumeId::from_bits(2);
const PEER: NodeId = NodeId::from_bits(1);
const VERIFIED: CopyState = CopyState::Verified { attempt: 7 };

#[derive(Default)]
pub(crate) struct Disk {
    copies: Mutex<Vec<CopyReport>>,
    changed: Notify,
    pub(crate) needed: Mutex<BTreeSet<String>>,
    is_full: Mutex<bool>,
    /// The result of each pass. Without one, a pass runs until it is cancelled.
    result: Mutex<Option<Result<u64, Failure>>>,
    calls: Mutex<Vec<&'static str>>,
}

impl Disk {
    pub(crate) fn with(copies: Vec<CopyReport>) -> Arc<Self> {
        Arc::new(Self {
            copies: Mutex::new(copies),
            ..Self::default()
        })
    }

    pub(crate) fn add(&self, copy: CopyReport) {
        self.copies.lock().push(copy);
        self.changed.notify_one();
    }

    fn set(&self, copy: &CopyReport, mark: Option<Mark>, state: CopyState) -> Result<(), Failure> {
        if *self.is_full.lock() {
            return Err(Failure::unavailable("no space"));
        }
        self.calls.lock().push("change");
        let mut copies = self.copies.lock();
        let copy = copies.iter_mut().find(|one| *one == copy).unwrap();
        copy.mark = mark;
        copy.state = state;
        Ok(())
    }
}

#[async_trait]
impl VolumeDisk for Disk {
    async fn copies(&self) -> Result<Vec<CopyReport>, Failure> {
        Ok(self.copies.lock().clone())
    }
    async fn changed(&self) {
        self.changed.notified().await;
    }
    async fn open(&self, copy: &CopyReport, mark: Mark) -> Result<(), Failure> {
        self.set(copy, Some(mark), Open)
    }
    async fn close(&self, copy: &CopyReport) -> Result<(), Failure> {
        self.set(copy, copy.mark, Closed)
    }
    async fn retire(&self, copy: &CopyReport) -> Result<(), Failure> {
        self.set(copy, copy.mark, Retired)
    }
    async fn set_aside(&self, copy: &CopyReport) -> Result<(), Failure> {
        for one in self.copies.lock().iter_mut().filter(|one| *one == copy) {
            (one.name, one.mark, one.state) = (format!("{}-replaced", copy.name), None, Open);
        }
        Ok(())
    }
    async fn drop_tombstone(&self, copy: &CopyReport) -> Result<(), Failure> {
        self.copies.lock().retain(|one| one != copy);
        Ok(())
    }
    async fn set_needed(
        &self,
        names: &BTreeSet<String>,
        _: &BTreeSet<VolumeId>,
    ) -> Result<(), Failure> {
        self.needed.lock().clone_from(names);
        Ok(())
    }
    async fn pull(&self, _: &Pass, cancel: &CancellationToken) -> Result<u64, Failure> {
        self.calls.lock().push("pull");
        if let Some(result) = self.result.lock().clone() {
            return result;
        }
        cancel.cancelled().await;
        sleep(Duration::from_secs(1)).await;
        self.calls.lock().push("cancelled");
        Err(Failure::unavailable("cancelled"))
    }
}

pub(crate) fn copy(epoch: u64, state: CopyState) -> CopyReport {
    CopyReport {
        name: "data".into(),
        mark: Some(Mark { id: ID, epoch }),
        state,
        storage: Storage::Folder,
    }
}

fn namesake(id: Option<VolumeId>) -> CopyReport {
    CopyReport {
        mark: id.map(|id| Mark { id, epoch: 1 }),
        ..copy(1, Open)
    }
}

pub(crate) fn record(epoch: u64, duty: Duty) -> VolumeRecord {
    VolumeRecord {
        ordered_in: 0,
        name: "data".into(),
        mark: Mark { id: ID, epoch },
        duty,
        images: Vec::new(),
    }
}

fn hold_from(origin: Origin) -> Duty {
    Duty::Hold {
        origin,
        is_needed: true,
    }
}

pub(crate) fn hold(epoch: u64) -> Duty {
    hold_from(Origin::Copy { epoch })
}

fn transfer(is_last_pass: bool) -> Transfer {
    Transfer {
        peer: PEER,
        peer_addr: Some([127, 0, 0, 1].into()),
        attempt: 7,
        is_last_pass,
        bytes_per_second: None,
    }
}

pub(crate) async fn settle() {
    sleep(Duration::from_secs(20)).await;
}

struct Node {
    disk: Arc<Disk>,
    state: watch::Sender<VolumeState>,
}

impl Node {
    fn with(copies: Vec<CopyReport>) -> Self {
        let disk = Disk::with(copies);
        let state = watch::Sender::default();
        tokio::spawn(keeper::run(disk.clone(), state.clone()));
        Self { disk, state }
    }

    fn assign(&self, record: Option<VolumeRecord>) {
        self.state
            .send_modify(|state| state.orders = Some(Orders::new(1, record)));
    }

    /// Gives the node a record of epoch 2, and returns the report that follows.
    async fn order(&self, duty: Duty) -> VolumeReport {
        self.assign(Some(record(2, duty)));
        settle().await;
        self.state.borrow().view.clone().unwrap().unwrap().report()
    }

    fn gate(&self) -> Result<(), Option<String>> {
        gate::check(&self.state.borrow(), &["data".to_owned()])
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_ordered_copy_is_opened_and_lets_tasks_start() {
    let mut all = vec![namesake(None), namesake(Some(OTHER))];
    for state in [Open, Closed, Partial, VERIFIED, Retired, Removed] {
        all.extend([1, 2, 3].map(|epoch| copy(epoch, state)));
    }
    let whole = [Open, Closed, VERIFIED, Retired].map(|state| copy(1, state));
    for (duty, origins) in [
        (hold(1), whole.to_vec()),
        (hold(2), vec![]),
        (hold_from(Origin::Unmarked), vec![namesake(None)]),
        (Duty::Send(transfer(false)), vec![]),
    ] {
        for before in &all {
            let node = Node::with(vec![before.clone()]);
            let after = node.order(duty.clone()).await.copies;
            let opens =
                origins.contains(before) || [copy(2, Open), copy(2, Closed)].contains(before);
            let expected = if opens { copy(2, Open) } else { before.clone() };
            assert_eq!(after, [expected], "{duty:?} {before:?}");
            assert_eq!(node.gate().is_ok(), opens, "{duty:?} {before:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_volume_is_marked_unless_the_node_knows_better() {
    let node = Node::with(vec![]);
    node.assign(Some(record(2, hold_from(Origin::New))));
    assert_eq!(node.gate(), Err(None));
    settle().await;
    assert_eq!(node.gate(), Ok(()));
    node.disk.add(namesake(None));
    settle().await;
    assert_eq!(*node.disk.copies.lock(), [copy(2, Open)]);

    for known in [copy(2, Retired), copy(3, Open), copy(2, Removed)] {
        let node = Node::with(vec![known.clone()]);
        assert_eq!(node.order(hold_from(Origin::New)).await.copies, [known]);
        assert!(node.gate().is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn only_an_older_copy_of_the_same_volume_is_retired() {
    for (duty, before, after) in [
        (Duty::Retire, copy(1, Open), copy(1, Retired)),
        (Duty::Retire, copy(2, Open), copy(2, Closed)),
        (Duty::Retire, namesake(None), namesake(None)),
        (Duty::Retire, namesake(Some(OTHER)), namesake(Some(OTHER))),
        (Duty::Close, copy(1, Open), copy(1, Closed)),
    ] {
        assert_eq!(Node::with(vec![before]).order(duty).await.copies, [after]);
    }
}

#[test]
fn a_verified_copy_never_displaces_a_namesake() {
    let copies = Copies::of(vec![copy(1, VERIFIED), namesake(None)]);
    assert_eq!(
        plan::plan(&Orders::new(1, [record(2, hold(1))]), &copies),
        []
    );
}

#[tokio::test(start_paused = true)]
async fn a_closed_copy_without_a_record_stays_closed() {
    let node = Node::with(vec![copy(1, Closed), copy(1, Removed)]);
    settle().await;
    assert_eq!(node.disk.copies.lock().len(), 2, "no manager has spoken");
    node.assign(None);
    settle().await;
    assert_eq!(*node.disk.copies.lock(), [copy(1, Closed)]);
    assert!(node.gate().is_err());

    node.order(Duty::Close).await;
    assert!(node.disk.needed.lock().contains("data"));
    node.order(Duty::Retire).await;
    assert!(node.disk.needed.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_kept_copy_stays_hidden_and_holds_no_task() {
    let node = Node::with(vec![copy(1, Retired)]);
    assert_eq!(node.order(Duty::Keep).await.copies, [copy(1, Retired)]);
    assert!(node.gate().is_ok());
    let needed = plan::needed(&Orders::new(1, [record(2, Duty::Keep)]));
    assert!(needed.ids.contains(&ID) && needed.names.is_empty());
}

#[tokio::test(start_paused = true)]
async fn no_task_creates_a_namesake_of_an_arriving_volume() {
    let node = Node::with(Vec::new());
    let mut new = record(1, hold_from(Origin::New));
    new.mark.id = OTHER;
    let orders = Orders::new(1, [new, record(1, Duty::Receive(transfer(false)))]);
    node.state.send_modify(|state| state.orders = Some(orders));
    settle().await;
    assert!(node.gate().unwrap_err().unwrap().ends_with("to this node"));
}

#[tokio::test(start_paused = true)]
async fn a_failed_action_is_shown_and_repeated() {
    let node = Node::with(vec![copy(1, VERIFIED)]);
    *node.disk.is_full.lock() = true;
    node.order(hold(1)).await;
    assert!(node.gate().unwrap_err().unwrap().ends_with("no space"));
    *node.disk.is_full.lock() = false;
    settle().await;
    assert_eq!(node.gate(), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn passes_and_tries_are_bounded() {
    for (result, pulls, outcome) in [
        (Ok(1), 1, Outcome::CaughtUp),
        (Ok(1 << 30), 3, Outcome::CaughtUp),
        (
            Err(Failure::unavailable("cut")),
            5,
            Outcome::Failed("cut".into()),
        ),
        (
            Err(Failure::invalid("map")),
            1,
            Outcome::Failed("map".into()),
        ),
    ] {
        let node = Node::with(vec![]);
        *node.disk.result.lock() = Some(result);
        let report = node.order(Duty::Receive(transfer(false))).await;
        assert_eq!(report.transfers[0].outcome, outcome);
        assert_eq!(node.disk.calls.lock().len(), pulls);
    }
}

#[tokio::test(start_paused = true)]
async fn no_pass_touches_a_namesake_or_the_verified_copy_of_its_attempt() {
    let earlier = copy(2, CopyState::Verified { attempt: 6 });
    for (found, pulls, failures) in [
        (copy(2, VERIFIED), 0, 0),
        (earlier, 1, 0),
        (namesake(None), 0, 1),
    ] {
        let node = Node::with(vec![found]);
        let report = node.order(Duty::Receive(transfer(true))).await;
        assert_eq!(node.disk.calls.lock().len(), pulls);
        assert_eq!(report.transfers.len(), failures);
    }
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_pass_ends_before_the_next_action() {
    let node = Node::with(vec![copy(1, Retired)]);
    node.order(Duty::Receive(transfer(false))).await;
    node.order(hold(1)).await;
    assert_eq!(*node.disk.calls.lock(), ["pull", "cancelled", "change"]);
}

#[tokio::test(start_paused = true)]
async fn a_peer_reads_only_as_ordered() {
    let node = Node::with(vec![copy(2, Open)]);
    let ask = |request: Request| request.permit(node.state.subscribe());
    let early = Request {
        peer: PEER,
        id: ID,
        attempt: 7,
        is_last_pass: false,
    };
    let last = Request {
        is_last_pass: true,
        ..early
    };
    let (permit, _) = tokio::join!(ask(early), node.order(Duty::Send(transfer(false))));
    assert_eq!(permit.unwrap().name, "data");

    let peer = NodeId::from_bits(2);
    for wrong in [
        last,
        Request { peer, ..early },
        Request { id: OTHER, ..early },
        Request {
            attempt: 6,
            ..early
        },
    ] {
        assert!(ask(wrong).await.is_err(), "{wrong:?}");
    }

    *node.disk.is_full.lock() = true;
    let report = node.order(Duty::Send(transfer(true))).await;
    assert!(matches!(report.transfers[0].outcome, Outcome::Failed(_)));
    assert!(ask(last).await.is_err(), "the copy is still open");
    assert!(node.gate().is_err());

    *node.disk.is_full.lock() = false;
    let mut permit = ask(last).await.unwrap();
    assert!(permit.revoked().now_or_never().is_none());
    node.order(hold(2)).await;
    assert!(permit.revoked().now_or_never().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_report_is_repeated_until_no_failed_call_can_overtake_it() {
    let node = Node::with(vec![]);
    node.assign(None);
    let sizes = Mutex::new(Vec::new());
    let send = |report: VolumeReport| {
        sizes.lock().push(report.copies.len());
        std::future::ready(match sizes.lock().len() {
            1 => Err(tonic::Status::unavailable("no leader")),
            _ => Ok(()),
        })
    };
    let events = async {
        settle().await;
        node.disk.add(namesake(None));
        sleep(Duration::from_secs(600)).await;
    };
    let mut is_in_doubt = false;
    tokio::select! {
        () = report::run(node.state.subscribe(), &mut is_in_doubt, Entropy::from_seed(1), send) => {}
        () = events => {}
    }
    assert_eq!(*sizes.lock(), [0, 0, 1, 1]);
}

#[tokio::test(start_paused = true)]
async fn data_is_set_aside_only_when_the_ordered_point_is_there() {
    let time = shoal_proto::time::Timestamp;
    let duty = hold_from(Origin::Point { at: time(5) });
    for (state, replaces) in [
        (CopyState::Restored { at: time(5) }, true),
        (CopyState::Standby { at: time(6) }, true),
        (CopyState::Restored { at: time(6) }, false),
        (CopyState::Standby { at: time(4) }, false),
        (Partial, false),
    ] {
        let before = vec![copy(1, Open), copy(1, state)];
        let node = Node::with(before.clone());
        let after = node.order(duty.clone()).await.copies;
        assert_eq!(node.gate().is_ok(), replaces, "{state:?}");
        if replaces {
            assert_eq!(after[0], copy(2, Open));
            assert!(after[1].name.ends_with("-replaced"));
        } else {
            assert_eq!(after, before);
        }
    }
}

#[test]
fn the_volumes_of_a_promotion_open_at_one_time_although_the_leader_knew_an_older_one() {
    let time = shoal_proto::time::Timestamp;
    let record = |(name, id): (&str, VolumeId)| VolumeRecord {
        name: name.into(),
        mark: Mark { id, epoch: 2 },
        duty: hold_from(Origin::Point { at: time(5) }),
        ordered_in: 1,
        images: Vec::new(),
    };
    let standby = |(name, id, at): (&str, VolumeId, i64)| CopyReport {
        name: name.into(),
        mark: Some(Mark { id, epoch: 1 }),
        ..copy(1, CopyState::Standby { at: time(at) })
    };
    let orders = Orders::new(1, [("data", ID), ("logs", OTHER)].map(record));
    let copies = [("data", ID, 6), ("logs", OTHER, 5), ("logs", OTHER, 6)];
    let copies = Copies::of(copies.map(standby).into());

    let opened = Vec::from_iter(
        plan::plan(&orders, &copies)
            .iter()
            .map(|(copy, _)| copy.state),
    );
    assert_eq!(opened, [CopyState::Standby { at: time(6) }; 2]);
}

#[tokio::test(start_paused = true)]
async fn a_copy_stays_as_it_is_until_a_recovered_store_has_heard_of_it() {
    for state in [Open, Closed] {
        let node = Node::with(vec![copy(2, state)]);
        assert_eq!(node.order(Duty::Report).await.copies, [copy(2, state)]);
        assert_eq!(node.gate().is_ok(), state == Open);
    }
}

#[tokio::test(start_paused = true)]
async fn an_endless_series_of_new_volumes_is_reported_every_five_seconds() {
    let node = Node::with(Vec::new());
    node.assign(None);
    settle().await;

    let mut counts = BTreeSet::new();
    for number in 0..1250 {
        node.disk.add(CopyReport {
            name: format!("v{number}"),
            ..namesake(None)
        });
        sleep(Duration::from_millis(10)).await;
        let view = node.state.borrow().view.clone().unwrap().unwrap();
        counts.insert(view.report().copies.len());
    }
    assert_eq!(counts.len(), 3, "{counts:?}");
}
