//! The majority goes away, containers fail and hosts reboot. The site has to return before the managers do.
//!
//! ## Design notes
//! The expectations come from the specs and settings, and not from the restraints that the managers have sent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use shoal_manager_core::store::Store;
use shoal_proto::assignment::EndpointOwner;
use shoal_proto::control::ControlRequest;
use shoal_proto::id::TaskId;
use shoal_proto::object::Task;
use shoal_proto::spec::{Mount, RestartCondition, SecretStorage, ServiceMode, VolumeAffinity};
use tokio::time::sleep;

use super::gap::separated;
use super::run::Run;
use super::{Fault, Step, millis, pick};
use crate::checks::may_store_secrets;
use crate::host::Host;
use crate::workload::site;

/// Time from the start of a daemon without managers to the start of its containers.
pub(super) const BOOTS_WITHIN: Duration = Duration::from_secs(25);
/// Time after that in which the tasks have to serve. The fourth restart waits for 40 s, and a program may listen late.
const SERVES_WITHIN: Duration = Duration::from_secs(40);
/// Time in which nodes notice the loss of the majority, and in which managers take requests after its return.
const NOTICED_WITHIN: Duration = Duration::from_secs(60);
/// Time in which a node carries out its last orders, and stores them.
const LAG: Duration = Duration::from_secs(5);

const STORAGES: [Option<SecretStorage>; 4] = [
    None,
    None,
    Some(SecretStorage::None),
    Some(SecretStorage::All),
];

/// A host that works without a manager.
struct Lone {
    host: Host,
    /// The tasks that the host may have run when it lost its session.
    tasks: BTreeMap<TaskId, Arc<Task>>,
    /// The tasks among these that were in service, and whose end it has not reported.
    wanted: BTreeSet<TaskId>,
    /// How often each container had started before the faults.
    runs: BTreeMap<TaskId, u32>,
    has_new_daemon: bool,
    has_rebooted: bool,
}

/// A task that writes to shared storage may have a successor that its node does not know.
fn is_restarted(task: &Task) -> bool {
    let policy = task.spec.restart.as_ref();
    let mut mounts = task.spec.container.mounts.iter();
    policy.is_none_or(|one| one.condition != RestartCondition::None && one.max_attempts == 0)
        && !mounts.any(Mount::is_written_share)
}

/// Returns whether a task starts after a reboot. No volume moves or has a standby copy in this phase.
fn boots(store: &Store, host: &Host, task: &Task) -> bool {
    let Some(spec) = store.service(task.service_id).map(|service| &service.spec) else {
        return false;
    };
    let container = &task.spec.container;
    let affinity = spec
        .volume_affinity
        .unwrap_or(store.default_volume_affinity());
    let is_single = spec.mode == ServiceMode::Replicated { replicas: 1 };
    let is_loose = is_single && affinity < VolumeAffinity::Follow;

    store
        .cluster()
        .is_some_and(|one| one.spec.boots_alone == Some(true))
        && is_restarted(task)
        && !spec.mode.is_job()
        && !spec.needs_manager_to_boot
        && (container.secrets.is_empty() || may_store_secrets(host, store))
        && (container.mounts.is_empty() || !is_loose)
}

impl Lone {
    fn new(host: Host) -> Self {
        let mut lone = Self {
            host,
            tasks: BTreeMap::new(),
            wanted: BTreeSet::new(),
            runs: BTreeMap::new(),
            has_new_daemon: false,
            has_rebooted: false,
        };
        lone.note_tasks();
        lone
    }

    fn note_tasks(&mut self) {
        let containers = self.host.containers();
        let running = containers.running().into_iter();
        self.tasks.extend(running.map(|task| (task.id, task)));
        self.runs.extend(containers.runs());
    }

    /// `store` is from just before the loss of the majority.
    fn note_wanted(&mut self, store: &Store) {
        self.note_tasks();
        let is_wanted = |id: &TaskId| {
            store.task(*id).is_some_and(|task| {
                let service = store.service(task.service_id);
                task.is_serving() && service.is_some_and(|one| !one.is_rebalancing())
            }) && !self.host.containers().is_finished(*id)
        };
        self.wanted = self.tasks.keys().copied().filter(is_wanted).collect();
    }

    /// Checks that the host runs nothing but the tasks that the rules allow.
    fn check_starts(&self, store: &Store) -> Result<(), String> {
        let runs = self.host.containers().runs();
        for task in self.host.containers().running() {
            let is_allowed = match self.has_rebooted {
                true => boots(store, &self.host, &task),
                false => is_restarted(&task) || runs.get(&task.id) == Some(&1),
            };
            if !is_allowed || !self.tasks.contains_key(&task.id) {
                let host = self.host.name();
                return Err(format!("alone: {host} must not start {}", task.name()));
            }
        }
        Ok(())
    }

    /// Checks that the containers which ended with their host have started. Those that crashed wait for their delay.
    fn check_boot(&self, store: &Store) -> Result<(), String> {
        let is_down = |id| self.wanted.contains(&id) && self.host.containers().is_interrupted(id);
        let mut down = self.tasks.values().filter(|task| is_down(task.id));
        match down.find(|task| boots(store, &self.host, task)) {
            Some(task) => Err(format!(
                "alone: {} has not booted {} in time",
                self.host.name(),
                task.name()
            )),
            None => Ok(()),
        }
    }

    /// Checks that the tasks which have to return are in service, and that no request goes to a stopped one.
    fn check_service(&self, store: &Store) -> Result<(), String> {
        let host = self.host.name();
        let runs = self.host.containers().runs();
        let view = self.host.containers().networks();
        for (id, task) in self.tasks.iter().filter(|(id, _)| self.wanted.contains(id)) {
            let name = task.name();
            let mut endpoints = task.networks.iter().map(|attachment| {
                let network = view.networks.get(&attachment.network)?;
                Some(network.endpoints.get(&EndpointOwner::Task(*id))?.serving)
            });
            let returns = match self.has_new_daemon {
                true => boots(store, &self.host, task),
                false => is_restarted(task),
            };

            if returns {
                if !runs.contains_key(id) {
                    return Err(format!("{name} does not run on {host}"));
                }
                if !endpoints.all(|serving| serving == Some(true)) {
                    return Err(format!("{name} gets no traffic on {host}"));
                }
            } else if !runs.contains_key(id)
                // A new daemon without assignments leaves the networks alone.
                && (self.has_rebooted || !self.has_new_daemon)
                && endpoints.any(|serving| serving == Some(true))
            {
                return Err(format!(
                    "traffic goes to {name}, which does not run on {host}"
                ));
            }
        }
        Ok(())
    }

    /// Checks that the containers with the starts `last` have outlasted the return of the managers, and that these
    /// know of the restarts.
    fn check_kept(
        &self,
        last: &BTreeMap<TaskId, u32>,
        before: &Store,
        after: &Store,
    ) -> Result<(), String> {
        let host = self.host.name();
        let node = self.host.status().node_id;
        let since = |store: &Store| Some(store.node(node?)?.status.since);
        let was_down = since(before) != since(after);
        let moved = separated(after);

        let runs = self.host.containers().runs();
        for (id, count) in last.iter().filter(|(id, _)| self.wanted.contains(id)) {
            let Some(old) = before.task(*id) else {
                continue;
            };
            let name = old.name();
            let new = after.task(*id).filter(|task| task.is_serving());
            let may_go = was_down || moved.contains(id) || after.service(old.service_id).is_none();
            if new.is_none() && may_go {
                continue;
            }

            let Some(new) = new.filter(|_| runs.get(id) == Some(count)) else {
                return Err(format!(
                    "alone: {name} on {host} has not kept its container"
                ));
            };
            let has_crashed = !self.has_new_daemon && self.runs.get(id) < Some(count);
            if has_crashed && new.status.restarts <= old.status.restarts {
                return Err(format!(
                    "alone: the restarts of {name} on {host} are unknown"
                ));
            }
        }
        Ok(())
    }
}

impl Run {
    /// Returns a summary.
    pub(super) async fn lose_majority(&self) -> Result<String, String> {
        let mut random = self.world.random("alone");
        self.configure_boots(random.random_bool(0.9), &mut random)
            .await?;
        self.command_until("create the site", site::create).await?;
        self.heal("the site's start").await?;

        let (lost, fault, mut lones) = self.divide_hosts(&mut random);
        let early = lones
            .first()
            .filter(|lone| lost.iter().all(|host| host.number() != lone.host.number()));
        if let Some(early) = early.filter(|_| random.random()) {
            self.shut_down_with_session(&early.host).await?;
        }

        let has_leader = || async { self.store().map(drop) };
        self.expect("have a leader", NOTICED_WITHIN, has_leader)
            .await?;
        let before = self.store()?;
        self.cut_majority(&lost, fault, &mut lones, &mut random)
            .await?;
        for lone in &mut lones {
            lone.note_wanted(&before);
        }

        join_all(lones.iter_mut().map(|lone| self.harass(lone))).await;
        self.check_site(&lones, &before).await?;

        let last = Vec::from_iter(lones.iter().map(|lone| lone.host.containers().runs()));
        self.world.event("the majority returns");
        for host in &lost {
            self.end(host, fault).await;
        }
        self.command_until("reduce the site", site::remove).await?;
        self.configure_boots(random.random_bool(0.8), &mut random)
            .await?;
        self.heal("the return of the majority").await?;

        let after = self.store()?;
        let mut restarted = 0;
        for (lone, last) in lones.iter().zip(&last) {
            lone.check_kept(last, &before, &after)?;
            restarted += last
                .iter()
                .filter(|(id, count)| lone.runs.get(id) < Some(count))
                .count();
        }
        Ok(format!("{restarted} tasks returned alone"))
    }

    async fn configure_boots(&self, is_on: bool, random: &mut StdRng) -> Result<(), String> {
        let secrets = pick(random, &STORAGES);
        let configure = || async {
            self.send(site::configure(&self.store()?, is_on, secrets))
                .await
        };
        let aim = format!("take the settings boot-alone={is_on}, store-secrets={secrets:?}");
        self.expect(&aim, NOTICED_WITHIN, configure).await
    }

    /// Sends requests until none is left.
    pub(super) async fn command_until(
        &self,
        aim: &str,
        requests: fn(&Store) -> Vec<ControlRequest>,
    ) -> Result<(), String> {
        let is_done = || async {
            self.send(requests(&self.store()?)).await?;
            match requests(&self.store()?).len() {
                0 => Ok(()),
                count => Err(format!("{count} requests are left")),
            }
        };
        self.expect(aim, NOTICED_WITHIN, is_done).await
    }

    /// Returns a majority of the managers, its fault, and the hosts that go on.
    fn divide_hosts(&self, random: &mut StdRng) -> (Vec<Host>, Fault, Vec<Lone>) {
        let mut hosts = self.world.hosts();
        hosts[..self.plan.managers].shuffle(random);
        let mut others = hosts.split_off(self.plan.managers / 2 + 1);
        others.shuffle(random);

        let mut faults = vec![Fault::PowerCut, Fault::Kill, Fault::Shutdown];
        // A single manager is its own majority.
        if self.plan.managers > 1 {
            faults.extend([Fault::Isolate; 2]);
        }
        let fault = pick(random, &faults);
        if fault == Fault::Isolate {
            others.extend(hosts.iter().cloned());
        }
        (hosts, fault, others.into_iter().map(Lone::new).collect())
    }

    /// The host reports the ends of its tasks, so it must boot none of them. It stays off until the majority is gone.
    async fn shut_down_with_session(&self, host: &Host) -> Result<(), String> {
        let tasks = host.containers().runs();
        self.world.event(format!("{} shuts down", host.name()));
        host.shut_down().await;

        // In a worse network, the host may lose its session or the time for its reports.
        let conditions = self.plan.conditions;
        if conditions.link.loss == 0.0
            && conditions.link.delay.is_zero()
            && conditions.sync < Duration::from_millis(100)
        {
            let are_stored = || async {
                let store = self.store()?;
                let mut stored = tasks.keys().filter_map(|id| store.task(*id));
                match stored.find(|task| !task.status.state.is_terminal()) {
                    Some(task) => Err(format!("{} is {}", task.name(), task.status.state)),
                    None => Ok(()),
                }
            };
            self.expect("know the ends of a shutdown", LAG, are_stored)
                .await?;
        }
        Ok(())
    }

    async fn cut_majority(
        &self,
        lost: &[Host],
        fault: Fault,
        lones: &mut [Lone],
        random: &mut StdRng,
    ) -> Result<(), String> {
        let names = Vec::from_iter(lost.iter().map(Host::name));
        self.world
            .event(format!("{fault:?} of the majority {names:?}"));
        join_all(lost.iter().map(|host| self.begin(host, at_once(fault)))).await;

        // An agent that has not noticed the loss yet sends this end, and gets no answer.
        for lone in lones.iter_mut() {
            lone.note_tasks();
            if random.random() {
                lone.host.containers().crash_one(random);
            }
        }

        let are_alone = || async {
            match lones.iter().find(|lone| lone.host.is_connected()) {
                Some(lone) => Err(format!("{} has a session", lone.host.name())),
                None => Ok(()),
            }
        };
        self.expect("notice the loss of its majority", NOTICED_WITHIN, are_alone)
            .await?;
        sleep(LAG).await;
        Ok(())
    }

    /// Lets up to three faults hit a host, one after the other.
    async fn harass(&self, lone: &mut Lone) {
        let host = &lone.host;
        let mut random = self.world.random(&format!("{} alone", host.name()));
        if !host.is_up() {
            host.start();
            lone.has_new_daemon = true;
            lone.has_rebooted = true;
        }

        let faults = [
            Fault::Crash,
            Fault::Crash,
            Fault::Kill,
            Fault::PowerCut,
            Fault::Shutdown,
        ];
        for round in 0..pick(&mut random, &[1, 1, 2, 3]) {
            // The longer pause may end amid a boot, or after it.
            let longest_ms = pick(&mut random, &[3_000, 24_000]);
            sleep(millis(
                &mut random,
                if round == 0 { 1_000 } else { longest_ms },
            ))
            .await;

            let fault = pick(&mut random, &faults);
            self.world.event(format!("{fault:?} on {}", host.name()));
            if fault == Fault::Crash {
                while host.containers().crash_one(&mut random) && random.random_bool(0.7) {}
                continue;
            }
            self.begin(host, at_once(fault)).await;
            self.end(host, fault).await;
            lone.has_new_daemon = true;
            lone.has_rebooted |= fault != Fault::Kill;
        }
    }

    async fn check_site(&self, lones: &[Lone], store: &Store) -> Result<(), String> {
        if lones.is_empty() {
            return Ok(());
        }

        sleep(BOOTS_WITHIN).await;
        for lone in lones {
            lone.check_boot(store)?;
        }
        let serves = || async { lones.iter().try_for_each(|lone| lone.check_service(store)) };
        self.expect("serve without a majority", SERVES_WITHIN, serves)
            .await?;
        lones.iter().try_for_each(|lone| lone.check_starts(store))
    }
}

fn at_once(fault: Fault) -> Step {
    Step {
        at: Duration::ZERO,
        lasts: Duration::ZERO,
        host: None,
        fault,
    }
}
