//! All hosts of a run, and the loop that lets their time pass.
//!
//! ## Design notes
//! Each daemon has a tokio runtime of its own with a paused clock. So a kill ends all its tasks at once,
//! and a suspended daemon stands still. The loop runs one runtime after the other for a short step, and
//! then delivers the messages that are due. The plan has a runtime, too.

use std::fmt::{self, Display};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rand::SeedableRng;
use rand::rngs::StdRng;
use shoal_proto::id::NodeId;
use tokio::runtime::Runtime;

use crate::clock;
use crate::containers::volume_disk::Sources;
use crate::host::{Host, UnlockKeys};
use crate::network::Network;
use crate::outside::Surroundings;
use crate::volumes::Ledger;

/// Length of a step while hosts talk, and while no message is due. The first message after a silence waits
/// for the end of its long step.
const SHORT_STEP: Duration = Duration::from_millis(1);
const LONG_STEP: Duration = Duration::from_millis(20);
/// Simulated time after which a run counts as stuck.
const LIMIT: Duration = Duration::from_secs(3600);

/// Clones are the same world.
#[derive(Clone)]
pub(crate) struct World(Arc<Shared>);

/// The hosts refer to their world, so a derived form would never end.
impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "world of seed {}", self.seed())
    }
}

struct Shared {
    seed: u64,
    prints_events: bool,
    network: Network,
    hosts: Mutex<Vec<Host>>,
    unlock_keys: UnlockKeys,
    ledger: Arc<Ledger>,
    sources: Sources,
    outside: Mutex<Surroundings>,
    /// Number of the host whose daemon runs at the moment; `None` while the plan runs.
    running: Mutex<Option<usize>>,
    violation: OnceLock<String>,
}

/// Creates a runtime whose time passes only in [`pass`].
#[expect(
    clippy::expect_used,
    reason = "a runtime without I/O and threads cannot fail"
)]
pub(crate) fn runtime() -> Runtime {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime")
}

/// Runs the tasks of a runtime for this simulated time.
pub(crate) fn pass(runtime: &Runtime, time: Duration) {
    runtime.block_on(async { tokio::time::sleep(time).await });
}

fn random(seed: u64, purpose: &str) -> StdRng {
    let mut hasher = DefaultHasher::new();
    (seed, purpose).hash(&mut hasher);
    StdRng::seed_from_u64(hasher.finish())
}

impl World {
    pub(crate) fn new(seed: u64, prints_events: bool) -> Self {
        Self(Arc::new(Shared {
            seed,
            prints_events,
            network: Network::new(random(seed, "network")),
            hosts: Mutex::default(),
            unlock_keys: UnlockKeys::default(),
            ledger: Arc::default(),
            sources: Sources::default(),
            outside: Mutex::new(Surroundings::new(random(seed, "outside"))),
            running: Mutex::default(),
            violation: OnceLock::new(),
        }))
    }

    /// Returns random numbers that depend only on the seed and the purpose.
    pub(crate) fn random(&self, purpose: &str) -> StdRng {
        random(self.0.seed, purpose)
    }

    pub(crate) fn seed(&self) -> u64 {
        self.0.seed
    }

    pub(crate) fn ledger(&self) -> &Ledger {
        &self.0.ledger
    }

    pub(crate) fn outside(&self) -> MutexGuard<'_, Surroundings> {
        self.0.outside.lock()
    }

    pub(crate) fn network(&self) -> &Network {
        &self.0.network
    }

    pub(crate) fn hosts(&self) -> Vec<Host> {
        self.0.hosts.lock().clone()
    }

    /// Returns the host whose running daemon is this node.
    pub(crate) fn host_of(&self, node: NodeId) -> Option<Host> {
        let mut hosts = self.hosts().into_iter();
        hosts.find(|host| host.status().node_id == Some(node))
    }

    /// Adds a host whose daemon is not started yet.
    pub(crate) fn add_host(&self) -> Host {
        let interface = self.network().add_host();
        let random = self.random(&format!("host {}", interface.host));
        let host = Host::new(
            self.clone(),
            interface,
            self.0.unlock_keys.clone(),
            Arc::clone(&self.0.ledger),
            Arc::clone(&self.0.sources),
            random,
        );
        self.0.hosts.lock().push(host.clone());
        host
    }

    /// Returns a host whose manager regards itself as the leader.
    pub(crate) fn leader(&self) -> Option<Host> {
        let leads = |host: &Host| host.manager().is_some_and(|manager| manager.is_leader());
        self.hosts().into_iter().find(leads)
    }

    /// Returns the time, and the name of the running host.
    pub(crate) fn log_prefix(&self) -> String {
        let name = self.0.running.lock().map(|number| format!("h{number}"));
        format!(
            "{:8.3} {}",
            clock::elapsed().as_secs_f64(),
            name.as_deref().unwrap_or("==")
        )
    }

    pub(crate) fn event(&self, text: impl Display) {
        if self.0.prints_events {
            println!("{} {text}", self.log_prefix());
        }
    }

    /// Ends the run. Only the first violation counts.
    pub(crate) fn fail(&self, violation: impl Display) {
        self.0
            .violation
            .get_or_init(|| violation.to_string().replace('\n', " "));
    }

    /// Runs all hosts until the plan has ended. Returns a summary, which differs if two runs differ.
    pub(crate) fn run(
        &self,
        plan: impl Future<Output = Result<String, String>> + Send + 'static,
    ) -> Result<String, String> {
        let director = runtime();
        let plan = director.spawn(plan);
        while !plan.is_finished() {
            let quiet = self.network().deliver();
            let step = quiet.clamp(SHORT_STEP, LONG_STEP);
            for host in self.hosts() {
                *self.0.running.lock() = Some(host.number());
                host.step(step);
            }

            *self.0.running.lock() = None;
            clock::advance(step);
            pass(&director, step);
            if let Some(violation) = self.ledger().violation.get() {
                self.fail(violation);
            }
            if clock::elapsed() > LIMIT {
                self.fail("the plan does not end");
            }
            if let Some(violation) = self.0.violation.get() {
                return Err(violation.clone());
            }
        }

        let summary = director
            .block_on(plan)
            .map_err(|error| error.to_string())??;
        let traffic = self.network().digest();
        Ok(format!(
            "{} s, {summary}, traffic {traffic:016x}",
            clock::elapsed().as_secs()
        ))
    }
}
