//! Reports the images of services that this node has built, loaded or got with a login, and keeps the copies that the
//! managers assign to it.

mod keeper;
mod private;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_agent::AgentHandle;
use shoal_engine::Engine;
use shoal_engine::image::reference::Reference;
use shoal_engine::image::store::sent;
use shoal_proto::id::NodeId;
use shoal_proto::object::image::{ImageAssignments, ImageReport, OwnImage};
use tokio::sync::{Notify, watch};

use self::keeper::Keeper;
use self::private::PrivateImages;
use super::prunes;
use super::pulls::Pulls;
use super::sweep::Sweep;

/// Shortest time between two reports of own images.
const PAUSE: Duration = Duration::from_secs(1);
/// Further pause if the managers did not take a report. They may be overloaded.
const AFTER_FAILURE: Duration = Duration::from_secs(10);

/// `None` until a manager has sent assignments.
pub(super) type Assignments = watch::Receiver<Option<ImageAssignments>>;

/// Names of images that services use, and that this node has yet to look for among its own.
#[derive(Debug, Default)]
pub(crate) struct UsedImages {
    names: Mutex<BTreeSet<String>>,
    added: Notify,
}

impl UsedImages {
    pub(crate) fn note(&self, name: &str) {
        let mut names = self.names.lock();
        names.insert(name.to_owned());
        self.added.notify_one();
    }

    async fn take(&self) -> BTreeSet<String> {
        self.added.notified().await;
        std::mem::take(&mut self.names.lock())
    }
}

pub(crate) struct Copies {
    engine: Engine,
    pulls: Arc<Pulls>,
    agent: AgentHandle,
    node: NodeId,
}

/// Returns the name without its digest.
fn tag_of(name: &str) -> Option<Reference> {
    Reference::parse(name.split('@').next()?)
        .ok()
        .map(Reference::or_latest)
}

impl Copies {
    pub(crate) const fn new(
        engine: Engine,
        pulls: Arc<Pulls>,
        agent: AgentHandle,
        node: NodeId,
    ) -> Self {
        Self {
            engine,
            pulls,
            agent,
            node,
        }
    }

    /// Runs until the agent stops. The parts run side by side, because loading a copy takes long.
    pub(crate) async fn run(self) {
        let (latest, assignments) = watch::channel(None);
        let sweep = Sweep::new(&self.engine, &self.pulls);
        tokio::select! {
            () = self.agent.watch_images(&latest) => {}
            () = self.follow(assignments.clone()) => {}
            () = prunes::protect(&self.engine, &self.agent, assignments.clone()) => {}
            () = self.report_own(assignments.clone()) => {}
            () = PrivateImages::new(&self).run() => {}
            () = sweep.run(assignments.clone()) => {}
            () = Keeper::new(&self).run(assignments) => {}
        }
    }

    /// Notes the images to check.
    async fn follow(&self, mut assignments: Assignments) {
        let mut checked = BTreeSet::new();
        while assignments.changed().await.is_ok() {
            let assigned = assignments.borrow_and_update().clone().unwrap_or_default();
            for name in assigned.check.difference(&checked) {
                self.pulls.used.note(name);
            }
            checked = assigned.check;
        }
    }

    async fn report_own(&self, mut assignments: Assignments) {
        // Managers that send assignments also take reports.
        if assignments.changed().await.is_err() {
            return;
        }
        let used = &self.pulls.used;
        loop {
            let names = used.take().await;
            let own = names.iter().filter_map(|name| self.own_image(name));
            let reports = Vec::from_iter(own.map(ImageReport::Own));
            if !self.report(&reports).await {
                names.iter().for_each(|name| used.note(name));
                tokio::time::sleep(AFTER_FAILURE).await;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Returns whether the managers have got the reports.
    async fn report(&self, reports: &[ImageReport]) -> bool {
        if reports.is_empty() {
            return true;
        }
        let sent = self.agent.report_images(reports).await;
        sent.inspect_err(|failure| tracing::debug!(%failure, "cannot report images"))
            .is_ok()
    }

    /// Returns the image with this name if it was built or loaded here, and no registry is known to have it.
    fn own_image(&self, name: &str) -> Option<OwnImage> {
        let images = self.engine.images();
        let found = images.resolve(name).ok()?;
        let tag = tag_of(name)?;
        let has_own_tag = images.is_own(&tag)
            && images
                .id_of(&tag.to_string())
                .is_ok_and(|id| id == found.id);
        let exact = Reference::parse(name).ok()?.for_lookup();
        // No registry has a sent image, so a copy counts, too: the node that received the image may be gone.
        let is_sent = sent::is_sent(&exact) && exact.is_digest();
        let is_own = has_own_tag || images.is_pinned(&exact) || is_sent;
        is_own.then(|| OwnImage {
            name: name.to_owned(),
            id: found.id.to_string(),
            created: found.created,
            needs_login: false,
        })
    }
}
