//! Gives an order to a node, and passes its progress on.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use shoal_manager_core::store::{Store, no_target};
use shoal_proto::control::ControlRequest;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::id::NodeId;
use shoal_proto::level::Feature;
use shoal_proto::object::Node;
use shoal_proto::object::backup::check::Finding;
use shoal_proto::object::backup::order::{
    BackupEvent, Event, Order, Outcome, Peer, Point, Repository, Ticket,
};
use shoal_proto::object::backup::{BackupRequest, Location, Target};
use shoal_proto::volume::NeededImage;
use tokio_util::task::AbortOnDropHandle;

use super::Reporter;
use crate::duty::{Events, Outside, write};
use crate::inner::ManagerHandle;

/// A node that is silent for so long has lost the order.
const SILENCE: Duration = Duration::from_secs(30);

/// The end of an order. The node holds the order's offer until this value is dropped.
pub struct Ended {
    pub result: Result<Outcome, Failure>,
    /// Time for which tasks were frozen.
    pub pause: Duration,
    pub has_found_damage: bool,
    _listener: Option<AbortOnDropHandle<()>>,
}

impl Ended {
    pub fn outcome(&self) -> Result<&Outcome, Failure> {
        self.result.as_ref().map_err(Failure::clone)
    }

    pub fn point(&self) -> Result<&Point, Failure> {
        let point = self.outcome()?.point.as_ref();
        point.ok_or_else(|| Failure::unavailable("the node has offered no point"))
    }
}

/// Waits for the end of an order.
pub async fn follow(events: Result<Events, Failure>, reporter: &Reporter) -> Ended {
    let waiting = async {
        let mut events = events?;
        loop {
            let lost = || Failure::unavailable("the node has stopped answering");
            let next = tokio::time::timeout(SILENCE, events.next()).await;
            match next.ok().flatten().ok_or_else(lost)?? {
                Event::Progress(progress) => reporter.send(BackupEvent {
                    step: progress.step,
                    done_bytes: progress.done_bytes,
                    total_bytes: progress.total_bytes,
                    ..BackupEvent::default()
                }),
                Event::End {
                    result,
                    pause,
                    has_found_damage,
                } => {
                    let listener = tokio::spawn(events.for_each(async |_| ()));
                    return Ok(Ended {
                        result,
                        pause,
                        has_found_damage,
                        _listener: Some(AbortOnDropHandle::new(listener)),
                    });
                }
            }
        }
    };
    waiting.await.unwrap_or_else(|failure| Ended {
        result: Err(failure),
        pause: Duration::ZERO,
        has_found_damage: false,
        _listener: None,
    })
}

/// The nodes, as one manager reaches them.
#[derive(Clone)]
pub struct Nodes {
    pub manager: ManagerHandle,
    pub outside: Arc<dyn Outside>,
}

impl Nodes {
    pub async fn order(&self, node: NodeId, order: Order, reporter: &Reporter) -> Ended {
        let mut ended = follow(Box::pin(self.start(node, order)).await, reporter).await;
        if let Err(failure) = &mut ended.result {
            failure.message = format!(
                "on {}: {}",
                self.manager.local().node_name(node),
                failure.message
            );
        }
        ended
    }

    async fn start(&self, node: NodeId, order: Order) -> Result<Events, Failure> {
        let store = self.manager.local();
        match store.node(node) {
            _ if node == self.manager.node_id() => {}
            None => return Err(Failure::unavailable("the node was removed")),
            Some(known) if !known.status.is_responsive() => {
                return Err(Failure::unavailable("the node is down"));
            }
            Some(_) => {}
        }

        let starting = self.outside.order(&self.manager, node, order);
        let answer = tokio::time::timeout(SILENCE, starting).await;
        answer.map_err(|_| Failure::unavailable("the node does not answer"))?
    }

    pub async fn request(&self, request: BackupRequest) -> Result<(), Failure> {
        write(&self.manager, ControlRequest::Backups(request)).await
    }

    /// Stores a fact about a repository, if the node has named the repository.
    pub(super) async fn note(&self, repository_id: &str, finding: Finding) -> Result<(), Failure> {
        if repository_id.is_empty() {
            return Ok(());
        }

        let repository_id = repository_id.to_owned();
        self.request(BackupRequest::Finding {
            repository_id,
            finding,
        })
        .await
    }

    /// Gives an order that reads a repository. If that is missing or has other keys, its backups are missing, too.
    pub(super) async fn read(
        &self,
        target: &Target,
        runner: NodeId,
        order: fn(Repository) -> Order,
        reporter: &Reporter,
    ) -> Result<Outcome, Failure> {
        let result = self
            .order(runner, order(repository(target)), reporter)
            .await
            .result;
        if let Err(failure) = &result
            && matches!(
                failure.kind,
                ErrorKind::NotFound | ErrorKind::InvalidArgument
            )
        {
            self.note(&target.repository_id, Finding::Lacking).await?;
        }
        result
    }

    /// Returns the id of a target's repository, and fails soon if that does not answer.
    pub(super) async fn open(
        &self,
        name: &str,
        target: &Target,
        runner: NodeId,
        reporter: &Reporter,
    ) -> Result<String, Failure> {
        // A worker reaches a bucket through this manager.
        let runner = match target.location {
            Location::S3 { .. } => self.manager.node_id(),
            Location::Folder { .. } => runner,
        };
        let id = repository_id(self.read(target, runner, Order::Open, reporter).await?);
        // Any worker may run restic, and another id would hide the damage of the repository.
        let is_trusted = target.repository_id.is_empty() || runner == self.runner(target, None);
        if id.is_empty() || id == target.repository_id || !is_trusted {
            return Ok(target.repository_id.clone());
        }

        let finding = Finding::Opened {
            target: name.to_owned(),
            node_key: target.node_key.clone(),
        };
        self.note(&id, finding).await?;
        Ok(id)
    }

    /// Returns the node that runs restic: that of the target's folder, or else `wanted`. This manager takes the place
    /// of a worker that has neither a bucket's keys nor a gateway.
    pub fn runner(&self, target: &Target, wanted: Option<NodeId>) -> NodeId {
        let store = self.manager.local();
        let can_run = |id: &NodeId| {
            let is_old = |node: &Arc<Node>| {
                !store.has_bucket_keys(node.id) && !node.supports(Feature::Backups)
            };
            matches!(target.location, Location::Folder { .. })
                || !store.node(*id).is_some_and(is_old)
        };
        let node = target.location.node().or(wanted.filter(can_run));
        node.unwrap_or_else(|| self.manager.node_id())
    }

    /// Ends the work when its target is removed.
    pub(super) async fn while_target<T>(
        &self,
        name: &str,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let exists = |store: &Store| name.is_empty() || store.backup_target(name).is_some();
        tokio::select! {
            biased;
            result = work => result,
            () = self.manager.wait_while(Duration::MAX, exists) => {
                Err(Failure::unavailable(format!("the target {name} was removed")))
            }
        }
    }

    pub fn ticket(&self, readers: Vec<NodeId>) -> Ticket {
        let store = self.manager.local();
        Ticket {
            number: self.manager.inner.entropy().next_u64(),
            readers,
            bytes_per_second: store
                .cluster()
                .and_then(|cluster| cluster.spec.volume_bytes_per_second),
        }
    }

    /// Returns the point that `source` offers, as `reader` has to name it.
    pub fn point_for(&self, point: &Point, source: NodeId, reader: NodeId) -> Point {
        let peer = (source != reader).then(|| Peer {
            node: source,
            addr: self
                .manager
                .local()
                .node(source)
                .and_then(|node| node.status.addr),
        });
        Point {
            peer,
            ..point.clone()
        }
    }
}

/// Returns the answer to `Order::Open`; empty if it is no id.
pub fn repository_id(opened: Outcome) -> String {
    let is_id = opened.id.len() == 64 && opened.id.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_id { opened.id } else { String::new() }
}

pub fn target_in<'a>(store: &'a Store, name: &str) -> Result<&'a Target, Failure> {
    store.backup_target(name).ok_or_else(|| no_target(name))
}

/// Returns the way into a target for nodes, without the user's password.
pub fn repository(target: &Target) -> Repository {
    let container = &target.restic.task.container;
    Repository {
        location: target.location.clone(),
        image: NeededImage {
            name: container.image.clone(),
            auth: container.registry_auth.clone(),
        },
        password: target.node_password.clone(),
        key: target.node_key.clone(),
        options: target.options.clone(),
        gateway: None,
    }
}
