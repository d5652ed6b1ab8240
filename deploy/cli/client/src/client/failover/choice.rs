//! Chooses a manager. The preferred one gets a head start, and then all managers race.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{anyhow, bail};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use jiff::Timestamp;
use shoal_api_types::{Info, Node};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{Failover, PATIENCE};
use crate::client::scope::Scope;
use crate::client::status_of;

/// Time limit of a choice. It is longer than a manager's own wait for a leader, so that the user
/// gets the manager's reason.
const CHOICE_LIMIT: Duration = Duration::from_secs(15);

/// Time after which a manager without a leader may give a report.
const REPORT_PATIENCE: Duration = Duration::from_secs(3);

/// Time before another manager may serve a command that concerns one machine. A lost packet or a slow
/// login of the first manager must not lead such a command to other containers.
const ENGINE_PATIENCE: Duration = Duration::from_millis(2500);

/// Time after which a command that cannot move tells why it waits.
const WAIT_NOTE_DELAY: Duration = Duration::from_secs(3);

/// Time limit for the addresses of the managers. The asked manager waits 1 s for the others.
const LEARN_LIMIT: Duration = Duration::from_secs(2);

/// The user has waited already, and the failed manager may delay the answer.
const LEARN_LIMIT_AFTER_FAILOVER: Duration = Duration::from_millis(250);

/// Lists the managers. The answer proves that a leader has a majority.
const MANAGERS: &str = "/nodes?filters=%7B%22role%22%3A%7B%22manager%22%3Atrue%7D%7D";

/// The error for a manager of another cluster than that of the context.
#[derive(Debug)]
struct OtherCluster(String);

impl std::fmt::Display for OtherCluster {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "it manages another cluster, {}", self.0)
    }
}

impl std::error::Error for OtherCluster {}

/// The answers of a usable manager.
#[derive(Debug, Default)]
struct Probe {
    /// `None` if the daemon is no manager.
    cluster: Option<String>,
    /// Empty unless the command concerns the cluster.
    managers: Vec<Node>,
}

/// Errors of probes, by the index of the manager. A silent manager has no entry.
type Failures = BTreeMap<usize, anyhow::Error>;

impl Failover {
    /// Returns the index of the manager to use, and remembers it for later commands.
    pub(super) async fn find(&self) -> anyhow::Result<usize> {
        if self.managers.len() == 1 {
            return self.survey_only_manager().await.map(|()| 0);
        }
        if self.scope == Scope::FirstManager {
            return self.await_first_manager().await.map(|()| 0);
        }

        let start = Instant::now();
        let preferred = self.preferred();
        let (index, probe) = match self.race(preferred).await {
            Ok(winner) => winner,
            Err(failures) => match self.reporter(start, &failures) {
                Some(index) => return Ok(index),
                None => return self.fall_back(start, &failures),
            },
        };

        let mut memory = self.memory.lock().clone();
        let now = Timestamp::now();
        if index == 0 {
            memory.cluster = memory.cluster.or(probe.cluster);
            memory.note_first_manager(self.scope);
        } else if index != preferred {
            let is_first_down = !self.managers[0].has_answered_since(start);
            memory.note_substitute(&self.managers[index].address, is_first_down, now);
        }

        if !probe.managers.is_empty() && memory.cluster.is_some() {
            let limit = match index == preferred {
                true => LEARN_LIMIT,
                false => LEARN_LIMIT_AFTER_FAILOVER,
            };
            self.learn(index, &probe.managers, &mut memory, limit).await;
        }
        self.remember(memory);
        Ok(index)
    }

    fn preferred(&self) -> usize {
        if self.has_chosen.load(Ordering::Acquire) {
            return self.current.load(Ordering::Relaxed);
        }

        let memory = self.memory.lock();
        let substitute = memory.substitute(self.scope, Timestamp::now());
        let mut addresses = self.managers.iter().map(|one| one.address.as_str());
        addresses
            .position(|address| Some(address) == substitute)
            .unwrap_or(0)
    }

    /// Returns the first manager whose probe succeeds.
    async fn race(&self, preferred: usize) -> Result<(usize, Probe), Failures> {
        let start = Instant::now();
        let probe = |index| async move {
            let result = self.probe(index).await;
            if self.scope == Scope::Engine && index != preferred {
                sleep_until(start + ENGINE_PATIENCE).await;
            }
            (index, result)
        };
        let mut others = Vec::from_iter((0..self.managers.len()).filter(|one| *one != preferred));
        let mut probes = FuturesUnordered::from_iter([probe(preferred)]);
        let mut failures = Failures::new();
        let head_start = match self.has_chosen.load(Ordering::Acquire) {
            true => 2 * self.ping_period,
            false => PATIENCE,
        };

        while !probes.is_empty() {
            tokio::select! {
                biased;
                Some((index, result)) = probes.next() => match result {
                    Ok(probe) => return Ok((index, probe)),
                    Err(error) => drop(failures.insert(index, error)),
                },
                () = sleep_until(start + head_start), if !others.is_empty() => {}
                () = sleep_until(start + CHOICE_LIMIT) => break,
                () = self.await_reporter(start, &failures) => break,
            }
            probes.extend(others.drain(..).map(probe));
        }
        Err(failures)
    }

    /// Returns a manager of this cluster whose daemon answers, if the command needs no leader.
    fn reporter(&self, start: Instant, failures: &Failures) -> Option<usize> {
        // A manager without a leader lets the probe wait, or gives up with a status.
        let lacks_leader = |index: &usize| {
            let failure = failures.get(index);
            self.managers[*index].has_answered_since(start)
                && failure.is_none_or(|error| status_of(error).is_some())
        };
        let found = (0..self.managers.len()).find(lacks_leader);
        found.filter(|_| self.scope == Scope::Report)
    }

    async fn await_reporter(&self, start: Instant, failures: &Failures) {
        sleep_until(start + REPORT_PATIENCE).await;
        while self.reporter(start, failures).is_none() {
            sleep(PATIENCE).await;
        }
    }

    async fn probe(&self, index: usize) -> anyhow::Result<Probe> {
        let manager = &self.managers[index];
        let swarm = manager.fetch::<Info>("/info").await?.swarm;
        let mut probe = Probe {
            cluster: Some(swarm.cluster.id).filter(|id| !id.is_empty()),
            managers: Vec::new(),
        };
        if index == 0 && !self.scope.concerns_cluster() {
            return Ok(probe);
        }

        let expected = self.memory.lock().cluster.clone();
        match (&probe.cluster, expected) {
            (None, _) => bail!("it is not a running, unlocked manager"),
            (Some(id), Some(expected)) if *id != expected => bail!(OtherCluster(id.clone())),
            (Some(_), _) => {}
        }

        if self.scope.concerns_cluster() {
            probe.managers = manager.fetch(MANAGERS).await?;
        }
        Ok(probe)
    }

    /// Takes the first manager although its probe has failed, if its daemon answers. Some requests
    /// need no leader, and the others get the daemon's own error.
    fn fall_back(&self, start: Instant, failures: &Failures) -> anyhow::Result<usize> {
        let name = &self.context.context;
        let mut report = format!("no manager of the context \"{name}\" is ready:");
        for (index, manager) in self.managers.iter().enumerate() {
            let reason = match failures.get(&index) {
                Some(error) => format!("{error:#}"),
                None => format!("no answer in {} s", CHOICE_LIMIT.as_secs()),
            };
            let reason = reason.replace('\n', "\n    ");
            report.push_str(&format!("\n  {}: {reason}", manager.address));
        }

        let is_foreign = failures.get(&0).is_some_and(|why| why.is::<OtherCluster>());
        if is_foreign || !self.managers[0].has_answered_since(start) {
            bail!("{report}\nIf the managers have changed, {}.", self.cure());
        }

        if !self.has_chosen.load(Ordering::Acquire) {
            self.warn(&format!("WARNING: {report}"));
        }
        Ok(0)
    }

    async fn await_first_manager(&self) -> anyhow::Result<()> {
        let address = &self.managers[0].address;
        let rule = "This command changes one machine, so it uses only the context's first manager";
        let explain_wait = async {
            sleep(WAIT_NOTE_DELAY).await;
            self.warn(&format!("Waiting for {address}. {rule}."));
            std::future::pending().await
        };

        let result = tokio::select! {
            result = timeout(CHOICE_LIMIT, self.probe(0)) => result,
            never = explain_wait => never,
        };
        match result.unwrap_or_else(|_| Err(anyhow!("the daemon at {address} does not answer"))) {
            Err(error) if status_of(&error).is_some() => Err(error),
            Err(error) => bail!("{error:#}\n{rule}. To put another first, {}.", self.cure()),
            Ok(_) => {
                let mut memory = self.memory.lock().clone();
                memory.note_first_manager(self.scope);
                self.remember(memory);
                Ok(())
            }
        }
    }

    /// Looks for further managers. In a cluster without any, this takes one request, in place of
    /// the ping that tells the version.
    async fn survey_only_manager(&self) -> anyhow::Result<()> {
        let manager = &self.managers[0];
        let start = Instant::now();
        let managers: Vec<Node> = match manager.fetch(MANAGERS).await {
            Ok(managers) => managers,
            // The command may need no cluster. Otherwise its own request gets the same error.
            Err(_) if manager.has_answered_since(start) => return Ok(()),
            Err(error) => return Err(error),
        };
        if managers.len() < 2 {
            return Ok(());
        }

        let info: Info = manager.fetch("/info").await?;
        if !info.swarm.cluster.id.is_empty() {
            let mut memory = self.memory.lock().clone();
            memory.cluster = Some(info.swarm.cluster.id);
            self.learn(0, &managers, &mut memory, LEARN_LIMIT).await;
            self.remember(memory);
        }
        Ok(())
    }

    fn cure(&self) -> String {
        let name = &self.context.context;
        format!("run 'shoal context update {name} --manager ADDRESS --manager ADDRESS…'")
    }
}
