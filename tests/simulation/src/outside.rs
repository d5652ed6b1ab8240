//! The world outside the managers: a backup target, a certificate authority, a receiver, and the visitors of a service.
//! The real duties of the leader work with it.

mod authority;
mod orders;
mod repository;

use std::collections::BTreeMap;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use shoal_manager::ManagerHandle;
use shoal_manager::duty::{Authority, Events, Outside, async_trait};
use shoal_manager_core::network::certificates::{self, Statuses};
use shoal_manager_core::services::decisions::{Answers, ProcessorTime, Questions};
use shoal_manager_core::store::Store;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::network::requests::{NodeCounts, ServiceCounts};
use shoal_proto::object::Task;
use shoal_proto::object::backup::order::Order;
use shoal_proto::object::problem::receiver::{Message, Receiver, Refusal};
use shoal_proto::time::Timestamp;
use tokio::time::sleep;

use self::repository::Repository;
use crate::checks::Messages;
use crate::clock;
use crate::containers::images::Registry;
use crate::host::Host;
use crate::world::World;

/// The open requests on each node, and the processors that each task uses, while visitors come.
const LOAD: u32 = 30;

/// The state that all hosts share.
#[derive(Debug)]
pub(crate) struct Surroundings {
    random: StdRng,
    pub(crate) repository: Repository,
    /// The writes of each item of the points that nodes offer, by ticket.
    offers: BTreeMap<u64, Vec<u64>>,
    /// Whether a backup of the cluster's state lacks its images.
    pub(crate) lacks_images: bool,
    /// The authority fails at most once, because its limits would make the next attempts wait for an hour.
    has_authority_failed: bool,
    pub(crate) messages: Messages,
    pub(crate) registry: Registry,
    /// `None` until the visitors come.
    pub(crate) busy_since: Option<Duration>,
    /// Time that all clocks have skipped.
    pub(crate) skipped: Duration,
}

impl Surroundings {
    pub(crate) fn new(random: StdRng) -> Self {
        Self {
            random,
            repository: Repository::default(),
            offers: BTreeMap::new(),
            lacks_images: false,
            has_authority_failed: false,
            messages: Messages::default(),
            registry: Registry::default(),
            busy_since: None,
            skipped: Duration::ZERO,
        }
    }
}

/// The world as the manager of one host reaches it.
#[derive(Debug, Clone)]
pub(crate) struct SimulatedOutside {
    pub(crate) world: World,
    pub(crate) host: Host,
}

/// Returns the states of the hosts with HTTPS. No service has a certificate of its own.
pub(crate) fn certificates(store: &Store, now: Timestamp) -> Statuses {
    certificates::statuses(store, now, |_| Err("no service has one".to_owned()))
}

/// Returns the host of a node, if its daemon answers `from`.
fn reach(world: &World, from: &Host, node: NodeId) -> Result<Host, Failure> {
    let answers = |host: &Host| {
        let has_path = || from.interface().reach(host.interface().address().into());
        host.number() == from.number() || host.is_connected() && has_path().is_some()
    };
    let host = world.host_of(node).filter(answers);
    host.ok_or_else(|| Failure::unavailable("the node does not answer"))
}

impl SimulatedOutside {
    /// Waits for a server, which takes up to two seconds.
    async fn travel(&self) {
        let delay_ms = self.world.outside().random.random_range(1..2_000);
        sleep(Duration::from_millis(delay_ms)).await;
    }

    fn chance(&self, probability: f64) -> bool {
        self.world.outside().random.random_bool(probability)
    }
}

#[async_trait]
impl Outside for SimulatedOutside {
    async fn order(
        &self,
        _: &ManagerHandle,
        node: NodeId,
        order: Order,
    ) -> Result<Events, Failure> {
        orders::start(self.clone(), node, order)
    }

    async fn counters(&self, manager: &ManagerHandle, questions: &Questions) -> Answers {
        let mut answers = Answers::default();
        if *questions == Questions::default() {
            return answers;
        }

        self.travel().await;
        let busy_since = self.world.outside().busy_since;
        let used = busy_since.map_or(Duration::ZERO, |since| (clock::elapsed() - since) * LOAD);
        let mut counts = ServiceCounts::default();
        counts.clients.open_us = used.as_micros() as u64;
        let counts = NodeCounts {
            process: 1,
            uptime: clock::elapsed(),
            has_outcomes: true,
            services: BTreeMap::from_iter(
                questions.requests.iter().map(|id| (*id, counts.clone())),
            ),
        };

        for node in manager.local().nodes() {
            let host = reach(&self.world, &self.host, node.id).ok();
            let answer = host.as_ref().map(|_| counts.clone());
            answers.requests.insert(node.id, answer);
            for task in host.iter().flat_map(|host| host.containers().running()) {
                let at = Timestamp::ZERO.after(clock::elapsed());
                answers
                    .processors
                    .insert(task.id, ProcessorTime { at, used });
            }
        }
        answers
    }

    async fn call(
        &self,
        _: &Store,
        _: &Receiver,
        message: Option<&Message>,
        _: Timestamp,
    ) -> Result<(), Refusal> {
        self.travel().await;
        if self.chance(0.25) {
            return Err(Refusal {
                reason: "the server has answered 429".to_owned(),
                retry_after: Duration::from_secs(5),
            });
        }
        if let Some(message) = message {
            self.world.outside().messages.receive(message);
        }
        self.travel().await;
        Ok(())
    }

    fn authority(&self) -> &dyn Authority {
        self
    }

    fn certificates(&self, store: &Store, now: Timestamp) -> Statuses {
        certificates(store, now)
    }

    fn is_confined(&self, _: &Store, _: &str, _: &Task) -> bool {
        false
    }
}
