//! Raises the level of the cluster when all managers support a higher one, and refuses older managers.
//!
//! ## Design notes
//! The leader takes three steps:
//!
//! 1. It asks every member of the raft group for the highest level that the member supports.
//! 2. It asks every member to adopt the lowest answer: the member stores the level as the format of its
//!    cluster folder. From then on, older releases refuse the folder, and the member admits no older manager.
//! 3. It writes the level to the store.
//!
//! Without the second step, a manager could return to its old release after its answer, and then apply
//! entries that it does not understand. A new manager adopts the level before it receives an entry.
//!
//! The second step ends the way back, so the leader checks the setting `shoal.hold-level` just before it.
//!
//! Below [`OLDEST_LEVEL`], that entry is the only one that a leader writes. Its other loops, all requests and all
//! sessions wait for it.
//!
//! A manager changes its level only by a restart, and announces itself after each start
//! ([`crate::membership::announce`]). So the leader does not poll a manager that has answered.

use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use shoal_kit::backoff::Backoff;
use shoal_kit::call_format::caller_level;
use shoal_kit::reason::describe;
use shoal_kit::{blocking, folder_format};
use shoal_manager_core::store::change::{Change, Object};
use shoal_manager_core::store::newer::requests;
use shoal_manager_core::store::{Store, migrate};
use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::extension::HOLD_LEVEL;
use shoal_proto::level::{FIRST_LEVEL, OLDEST_LEVEL, TooOld, check_manager};
use shoal_proto::wire::LevelRequest;
use tonic::{Request, Status};

use super::revive;
use crate::inner::{Inner, ManagerOptions, unavailable};
use crate::raft::node::View;
use crate::raft::peers::Lane;
use crate::raft::types::{BatchBody, Outcome, RaftMember};

/// Time limit for the answer of a manager, and for the entry with the new level.
const ANSWER: Duration = Duration::from_secs(10);
/// Longest pause after a failed attempt.
const PAUSE: Duration = Duration::from_secs(30);

/// Writes the node's other files in a cluster folder again, in the present format of the folder. May block.
pub type RewriteFiles = fn(&Path) -> Result<(), Failure>;

impl ManagerOptions {
    /// Fails if the cluster folder needs a newer release.
    pub(crate) fn check_folder(&self) -> Result<(), Failure> {
        Ok(folder_format::check(&self.data_dir, self.level)?)
    }

    /// Fails if the files have a held level that is too old. Such a manager stays off, because it would stop the
    /// managers of the previous release as soon as it led them.
    pub(crate) async fn check_old_files(&self) -> Result<(), Failure> {
        if folder_format::read(&self.data_dir)? >= OLDEST_LEVEL {
            return Ok(());
        }
        // The start itself reports damaged files, and repairs some.
        revive::inspect(self)
            .await
            .map_or(Ok(()), |store| refuse_held(&store))
    }

    /// Stores a level as the format of the cluster folder, so that older releases refuse the folder. Fails
    /// if this node does not support the level.
    pub async fn adopt_level(&self, level: u32) -> Result<(), Failure> {
        check_manager(self.level, level).map_err(|low| Failure::conflict(low.to_string()))?;
        let options = self.clone();
        let writing = blocking::run(move || options.write_format(level.max(FIRST_LEVEL)));
        writing.await.map_err(|error| Failure::internal(&error))?
    }

    fn write_format(&self, format: u32) -> Result<(), Failure> {
        self.check_folder()?;
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.data_dir)
            .map_err(|error| Failure::internal(&error))?;
        folder_format::raise(&self.data_dir, format)?;
        (self.rewrite_files)(&self.data_dir)
    }
}

/// Fails if the user holds a level at which this release cannot work.
pub(crate) fn refuse_held(store: &Store) -> Result<(), Failure> {
    match store.check_level() {
        Err(held @ TooOld::Held(_)) => Err(held.into()),
        _ => Ok(()),
    }
}

/// Lets the level of a restored cluster rise if it is too old. The backup itself remains as the way back.
pub(super) fn release_old_level(changes: &mut [Change]) {
    for change in changes {
        if let Change::Put {
            object: Object::Cluster(cluster),
            ..
        } = change
            && cluster.level < OLDEST_LEVEL
        {
            Arc::make_mut(cluster).spec.labels.remove(HOLD_LEVEL);
        }
    }
}

fn refuse_below(supported: u32, needed: u32) -> Result<(), Status> {
    check_manager(supported, needed).map_err(|low| Status::failed_precondition(low.to_string()))
}

impl Inner {
    /// Waits until the cluster has a level at which this release works.
    pub(crate) async fn until_usable_level(&self) {
        let mut states = self.raft.cell().subscribe_to_cluster();
        while self.store().check_level().is_err() && states.changed().await.is_ok() {}
    }

    /// Fails if the cluster stays below that level. The level rises within moments, unless it is held or a manager is off.
    pub(crate) async fn await_usable_level(&self) -> Result<(), Failure> {
        let check = || self.raft.cell().load().store.check_level();
        if let Err(TooOld::Cluster(_)) = check() {
            let waiting = tokio::time::timeout(ANSWER, self.until_usable_level());
            self.stop.run_until_cancelled(waiting).await;
        }
        Ok(check()?)
    }

    /// Fails if the level of the cluster lacks a request, which an older leader could not even decode. The level may
    /// have just risen, so only a current store can refuse.
    pub(crate) async fn check_request(&self, request: &ControlRequest) -> Result<(), Failure> {
        let store = self.store();
        if store.check_level().is_ok() && requests::check(&store, request).is_ok() {
            return Ok(());
        }
        self.linearize().await?;
        requests::check(&self.store(), request)
    }

    /// Fails if the calling manager does not support the level of the cluster. This happens if someone puts
    /// old files back together with an old release.
    pub(crate) fn check_caller_level<T>(&self, request: &Request<T>) -> Result<(), Status> {
        let needed = self.raft.cell().load().store.level();
        refuse_below(caller_level(request)?, needed)
    }

    /// Returns the level that a new manager has to adopt. Fails if it is higher than `supported`.
    pub(crate) fn level_for_new_manager(&self, supported: u32) -> Result<u32, Status> {
        let adopted = folder_format::read(&self.options.data_dir);
        let adopted = adopted.map_err(|error| unavailable(&error.into()))?;
        let needed = adopted.max(self.store().level());
        refuse_below(supported, needed)?;
        Ok(needed)
    }

    /// Adopts a level if the request names one. Returns the highest level that this manager supports.
    pub(crate) async fn answer_level(&self, request: LevelRequest) -> Result<u32, Failure> {
        if let Some(level) = request.adopt {
            self.options.adopt_level(level).await?;
        }
        Ok(self.options.level)
    }

    /// Returns the highest level that a member supports, after the member has adopted the level `adopt`.
    pub(crate) async fn ask_level(
        &self,
        member: &RaftMember,
        adopt: Option<u32>,
    ) -> Result<u32, Failure> {
        let request = LevelRequest { adopt };
        if member.node_id == self.node_id() {
            return self.answer_level(request).await;
        }

        let peer = self
            .peers
            .client(member.node_id, member.addr, Lane::Requests);
        let mut peer = peer.map_err(|error| Failure::internal(&error))?;
        let reason = match tokio::time::timeout(ANSWER, peer.level(request)).await {
            Ok(Ok(answer)) => return Ok(answer.into_inner().supported),
            Ok(Err(status)) => describe(&status),
            Err(_) => "no answer in time".to_owned(),
        };
        let name = self.store().node_name(member.node_id);
        Err(Failure::unavailable(format!("manager {name}: {reason}")))
    }

    /// Returns the highest level that all members support. Fails unless all of them answer.
    async fn common_level(&self, view: &View, adopt: Option<u32>) -> Result<u32, Failure> {
        let members = view.members();
        let questions = members.values().map(|member| self.ask_level(member, adopt));
        let mut common = self.options.level;
        for answer in join_all(questions).await {
            common = common.min(answer?);
        }
        Ok(common)
    }

    /// Runs on the leader until the cluster has the level of this manager.
    pub(crate) async fn run_levels(self: Arc<Self>, term: u64) {
        let mut backoff = Backoff::new(Duration::from_millis(100), PAUSE, self.entropy());
        let mut views = self.raft.views();
        let mut problem = String::new();
        // A new cluster has no objects yet. It starts with the level of its first manager.
        while self.store().cluster().is_some() && self.store().level() < self.options.level {
            self.wait_while_held().await;
            let view = views.borrow_and_update().clone();
            let raised = self.raise_level(&view, term).await;
            if let Err(failure) = &raised
                && failure.message != problem
            {
                problem.clone_from(&failure.message);
                tracing::info!(reason = problem, "the level of the cluster cannot rise yet");
            }

            tokio::select! {
                biased;
                () = self.announced.notified() => backoff.reset(),
                changed = views.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(backoff.next_delay()), if raised.is_err() => {}
            }
        }
    }

    async fn wait_while_held(&self) {
        let mut states = self.raft.cell().subscribe();
        let is_held = || self.raft.cell().load().store.holds_level();
        if is_held() {
            tracing::info!("{HOLD_LEVEL} keeps the level of the cluster from rising");
        }
        while is_held() && states.changed().await.is_ok() {}
    }

    /// Raises the level of the cluster as far as the members in `view` allow.
    async fn raise_level(&self, view: &View, term: u64) -> Result<(), Failure> {
        let level = self.common_level(view, None).await?;
        if level <= self.store().level() {
            return Ok(());
        }
        if self.store().holds_level() {
            return Err(Failure::conflict(format!("{HOLD_LEVEL} is set")));
        }

        // From here on, this leader admits no older manager. One that it has admitted before appears in
        // the members by the time a majority has confirmed the leader.
        self.options.adopt_level(level).await?;
        let adopted = self.common_level(view, Some(level)).await?;
        drop(self.changing_members.lock().await);
        let confirmed = self.raft.read_index(ANSWER).await;
        confirmed.map_err(|error| Failure::internal(&error))?;
        let has_same_members = self.raft.view().membership == view.membership;
        if adopted < level || view.is_changing() || !has_same_members {
            return Err(Failure::unavailable("the managers are changing"));
        }

        let body = BatchBody {
            time: self.now(),
            fence: term,
            request: None,
            changes: migrate::raise(&self.store(), level),
        };
        match self.raft.propose(body, ANSWER).await {
            Ok(Outcome::Applied { .. }) => {
                tracing::info!(
                    level,
                    "all managers are upgraded: raised the level of the cluster"
                );
                Ok(())
            }
            Ok(Outcome::Refused(error)) => Err(error.into()),
            Ok(_) => Err(Failure::unavailable("the leader changed")),
            Err(error) => Err(Failure::internal(&error)),
        }
    }
}
