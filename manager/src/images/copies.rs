//! Tells nodes which images they keep and which they may remove, and takes their reports. See
//! `shoal_manager_core::cluster::images`.
//!
//! ## Design notes
//! These messages have calls of their own beside the session, so they never delay a heartbeat or a task.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use shoal_kit::blocking;
use shoal_manager_core::cluster::images::{self, needs::Needs, plan::plan, report};
use shoal_manager_core::store::Store;
use shoal_proto::codec;
use shoal_proto::control::ControlRequest;
use shoal_proto::id::NodeId;
use shoal_proto::object::image::{ImageAssignments, ImageNames, ImageReport, KeptImage};
use shoal_proto::wire::ControlMessage;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;
use tonic::Status;

use crate::inner::{Inner, unavailable};
use crate::raft::types::BatchBody;

/// Shortest time between two plans, and between two rankings of the needed images.
const PAUSE: Duration = Duration::from_millis(500);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

type ByNode = BTreeMap<NodeId, ImageAssignments>;
pub(crate) type AssignmentStream = BoxStream<'static, Result<ControlMessage, Status>>;

#[derive(Debug, Default)]
pub(crate) struct Copies {
    /// The image assignments of the nodes that have any; `None` until they are computed.
    assignments: watch::Sender<Option<ByNode>>,
    /// `None` until a node asks.
    ranking: Mutex<Option<Ranking>>,
}

#[derive(Debug)]
struct Ranking {
    needs: Arc<Needs>,
    store_version: u64,
    made_at: Instant,
}

fn assignments(store: &Store, managers: impl Iterator<Item = NodeId>) -> ByNode {
    let mut all = ByNode::new();
    for kept in store.kept_images() {
        for node in kept.copies.keys() {
            all.entry(*node)
                .or_default()
                .keep
                .push(KeptImage::clone(kept));
        }
    }

    let mut unknown = images::in_use(store);
    unknown.retain(|name, _| !store.is_own_image(name));
    for node in managers {
        let own = all.entry(node).or_default();
        own.check = unknown.keys().map(ToString::to_string).collect();
        own.is_alone = store.nodes().len() == 1;
    }
    all
}

impl Inner {
    /// Follows the store until the manager stops.
    pub(crate) async fn run_copies(self: Arc<Self>) {
        let mut states = self.raft.cell().subscribe();
        let following = async {
            loop {
                let is_settled = self.plan_copies().await;
                self.publish_copies();
                tokio::time::sleep(PAUSE).await;
                if is_settled && states.changed().await.is_err() {
                    return;
                }
            }
        };
        self.stop.run_until_cancelled(following).await;
    }

    /// Commits a plan if this manager leads. Returns whether there was nothing to do.
    async fn plan_copies(&self) -> bool {
        let Some(fence) = self.raft.leading() else {
            return !self.raft.view().leads;
        };
        let time = self.now();
        let changes = plan(&self.store(), time);
        if changes.is_empty() {
            return true;
        }

        let body = BatchBody {
            time,
            fence,
            request: None,
            changes,
        };
        if let Err(error) = self.raft.propose(body, COMMIT_TIMEOUT).await {
            tracing::debug!(%error, "cannot assign copies of images");
        }
        false
    }

    fn publish_copies(&self) {
        let members = self.raft.view().members();
        let managers = members.values().map(|member| member.node_id);
        let all = Some(assignments(&self.store(), managers));
        if *self.copies.assignments.borrow() != all {
            self.copies.assignments.send_replace(all);
        }
    }

    /// Returns the assignments of a node, now and after each change.
    pub(crate) fn watch_images(&self, node: NodeId) -> AssignmentStream {
        let own =
            move |all: &Option<ByNode>| Some(all.as_ref()?.get(&node).cloned().unwrap_or_default());
        let start = (self.copies.assignments.subscribe(), None);
        let changes = futures::stream::unfold(start, move |(mut all, sent)| async move {
            let next = own(&*all.wait_for(|all| own(all) != sent).await.ok()?)?;
            let body = codec::encode(&next).into();
            Some((Ok(ControlMessage { body }), (all, Some(next))))
        });
        changes
            .take_until(self.stop.clone().cancelled_owned())
            .boxed()
    }

    /// Tells a node what the cluster needs of its images.
    pub(crate) async fn image_needs(&self, body: &[u8]) -> Result<ControlMessage, Status> {
        let images: Vec<ImageNames> =
            codec::decode(body).map_err(|error| Status::invalid_argument(error.to_string()))?;
        // The node deletes data after this answer, so an outdated or doubtful store gives none.
        self.is_current()
            .await
            .map_err(|failure| unavailable(&failure))?;
        if self.raft.view().has_differences() {
            return Err(Status::failed_precondition("the managers differ"));
        }

        let needs = self.needs().await?;
        let answers = Vec::from_iter(images.iter().map(|image| needs.find(image)));
        let body = codec::encode(&answers).into();
        Ok(ControlMessage { body })
    }

    /// Ranks the images of the present store, or of a later one. All nodes that ask meanwhile share the result.
    async fn needs(&self) -> Result<Arc<Needs>, Status> {
        let asked_version = self.store().version();
        let mut ranking = self.copies.ranking.lock().await;
        if let Some(known) = &*ranking {
            if known.store_version >= asked_version {
                return Ok(Arc::clone(&known.needs));
            }
            tokio::time::sleep_until(known.made_at + PAUSE).await;
        }

        let store = self.store();
        let store_version = store.version();
        let needs = blocking::run(move || Arc::new(Needs::of(&store))).await;
        let needs = needs.map_err(|error| Status::internal(error.to_string()))?;
        *ranking = Some(Ranking {
            needs: Arc::clone(&needs),
            store_version,
            made_at: Instant::now(),
        });
        Ok(needs)
    }

    pub(crate) async fn report_images(&self, node: NodeId, body: &[u8]) -> Result<(), Status> {
        let reports: Vec<ImageReport> =
            codec::decode(body).map_err(|error| Status::invalid_argument(error.to_string()))?;
        // If an image was loaded on all nodes, all report it. The leader needs only the first report.
        self.is_current()
            .await
            .map_err(|failure| unavailable(&failure))?;
        if !report::changes(&self.store(), node, &reports).is_empty() {
            let stored = self
                .control(ControlRequest::ReportImages { node, reports })
                .await;
            stored.map_err(|failure| unavailable(&failure))?;
        }
        Ok(())
    }
}
