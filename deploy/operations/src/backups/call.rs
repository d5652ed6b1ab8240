//! Gives an order to a node, and passes its progress on.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use http::Request;
use http_body_util::{BodyExt, Full};
use shoal_api_types::BackupEvent;
use shoal_backup::{Event, Order, Outcome, Peer, Point, Repository, Ticket, Worker};
use shoal_kit::entropy::Entropy;
use shoal_manager::ManagerHandle;
use shoal_manager_core::store::Store;
use shoal_manager_core::store::no_target;
use shoal_proto::backup::{BackupRequest, Target};
use shoal_proto::control::ControlRequest;
use shoal_proto::error::{Failure, chain};
use shoal_proto::id::NodeId;
use shoal_proto::volume::NeededImage;
use tokio::sync::mpsc;
use tokio_util::codec::{FramedRead, LinesCodec};
use tokio_util::io::StreamReader;
use tokio_util::task::AbortOnDropHandle;

use crate::admission::send_own;
use crate::remote;

/// A node that is silent for so long has lost the order.
const SILENCE: Duration = Duration::from_secs(30);
const LONGEST_LINE_BYTES: usize = 64 << 20;

type Events = BoxStream<'static, Result<Event, Failure>>;

/// Tells a user how the work goes. The default tells nobody.
#[derive(Clone, Default)]
pub struct Reporter {
    events: Option<mpsc::UnboundedSender<BackupEvent>>,
    name: String,
}

impl Reporter {
    pub fn new() -> (Self, mpsc::UnboundedReceiver<BackupEvent>) {
        let (sender, events) = mpsc::unbounded_channel();
        let reporter = Self {
            events: Some(sender),
            name: String::new(),
        };
        (reporter, events)
    }

    pub(super) fn about(&self, name: impl Into<String>) -> Self {
        Self {
            events: self.events.clone(),
            name: name.into(),
        }
    }

    fn send(&self, event: BackupEvent) {
        if let Some(events) = &self.events {
            drop(events.send(BackupEvent {
                name: self.name.clone(),
                ..event
            }));
        }
    }

    pub(super) fn tell(&self, message: impl Into<String>) {
        self.send(BackupEvent {
            message: message.into(),
            ..BackupEvent::default()
        });
    }

    pub(super) fn fail(&self, failure: &Failure) {
        self.send(BackupEvent {
            error: failure.message.clone(),
            ..BackupEvent::default()
        });
    }

    pub fn end(&self, result: Result<(), Failure>) {
        self.send(BackupEvent {
            error: result
                .err()
                .map(|failure| failure.message)
                .unwrap_or_default(),
            is_end: true,
            ..BackupEvent::default()
        });
    }
}

/// The end of an order. The node holds the order's offer until this value is dropped.
pub(super) struct Ended {
    pub(super) result: Result<Outcome, Failure>,
    /// Time for which tasks were frozen.
    pub(super) pause: Duration,
    _listener: Option<AbortOnDropHandle<()>>,
}

impl Ended {
    pub(super) fn outcome(&self) -> Result<&Outcome, Failure> {
        self.result.as_ref().map_err(Failure::clone)
    }

    pub(super) fn point(&self) -> Result<&Point, Failure> {
        let point = self.outcome()?.point.as_ref();
        point.ok_or_else(|| Failure::unavailable("the node has offered no point"))
    }
}

/// Waits for the end of an order.
pub(super) async fn follow(events: Result<Events, Failure>, reporter: &Reporter) -> Ended {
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
                Event::End { result, pause } => {
                    let listener = tokio::spawn(events.for_each(async |_| ()));
                    return Ok(Ended {
                        result,
                        pause,
                        _listener: Some(AbortOnDropHandle::new(listener)),
                    });
                }
            }
        }
    };
    waiting.await.unwrap_or_else(|failure| Ended {
        result: Err(failure),
        pause: Duration::ZERO,
        _listener: None,
    })
}

pub(super) fn start_here(worker: &Arc<Worker>, order: Order) -> Events {
    worker.start(order).map(Ok).boxed()
}

/// The nodes, as one manager reaches them.
#[derive(Clone)]
pub(super) struct Nodes {
    pub(super) manager: ManagerHandle,
    pub(super) worker: Arc<Worker>,
}

impl Nodes {
    pub(super) async fn order(&self, node: NodeId, order: Order, reporter: &Reporter) -> Ended {
        let mut ended = follow(self.start(node, order).await, reporter).await;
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
        if node == self.manager.node_id() {
            return Ok(start_here(&self.worker, order));
        }
        match store.node(node) {
            None => return Err(Failure::unavailable("the node was removed")),
            Some(known) if !known.status.is_responsive() => {
                return Err(Failure::unavailable("the node is down"));
            }
            Some(_) if !store.knows_volumes_of(node) => {
                return Err(Failure::conflict("the node needs release 0.4"));
            }
            Some(_) => {}
        }

        let body =
            Bytes::from(serde_json::to_vec(&order).map_err(|error| Failure::internal(&error))?);
        let body = Full::new(body)
            .map_err(|never| match never {})
            .boxed_unsync();
        let request = Request::post("/backups/orders")
            .header("content-type", "application/json")
            .body(body);
        let sending = remote::send(
            &self.manager,
            node,
            request.map_err(|error| Failure::internal(&error))?,
        );
        let answer = tokio::time::timeout(SILENCE, sending).await;
        let answer = answer.map_err(|_| Failure::unavailable("the node does not answer"))??;
        if !answer.status().is_success() {
            return Err(Failure::unavailable(format!(
                "the node has refused the order: {}",
                answer.status()
            )));
        }

        let bytes = answer
            .into_body()
            .into_data_stream()
            .map_err(std::io::Error::other);
        let lines = FramedRead::new(
            StreamReader::new(bytes),
            LinesCodec::new_with_max_length(LONGEST_LINE_BYTES),
        );
        let events = lines.map(|line| {
            let broken = |error| {
                Failure::unavailable(format!(
                    "the connection to the node broke: {}",
                    chain(&error)
                ))
            };
            serde_json::from_str(&line.map_err(broken)?).map_err(|error| Failure::internal(&error))
        });
        Ok(events.boxed())
    }

    pub(super) async fn request(&self, request: BackupRequest) -> Result<(), Failure> {
        send_own(&self.manager, ControlRequest::Backups(request)).await
    }

    /// Returns the node that runs restic: that of the target's folder, or else `wanted`.
    pub(super) fn runner(&self, target: &Target, wanted: Option<NodeId>) -> NodeId {
        target
            .location
            .node()
            .or(wanted)
            .unwrap_or_else(|| self.manager.node_id())
    }

    pub(super) fn ticket(&self, readers: Vec<NodeId>) -> Ticket {
        let store = self.manager.local();
        Ticket {
            number: Entropy::from_system().next_u64(),
            readers,
            bytes_per_second: store
                .cluster()
                .and_then(|cluster| cluster.spec.volume_bytes_per_second),
        }
    }

    /// Returns the point that `source` offers, as `reader` has to name it.
    pub(super) fn point_for(&self, point: &Point, source: NodeId, reader: NodeId) -> Point {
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

pub(super) fn target_in<'a>(store: &'a Store, name: &str) -> Result<&'a Target, Failure> {
    store.backup_target(name).ok_or_else(|| no_target(name))
}

/// Returns the way into a target for nodes, without the user's password.
pub(super) fn repository(target: &Target) -> Repository {
    let container = &target.restic.task.container;
    Repository {
        location: target.location.clone(),
        image: NeededImage {
            name: container.image.clone(),
            auth: container.registry_auth.clone(),
        },
        password: target.node_password.clone(),
        key: target.node_key.clone(),
    }
}
