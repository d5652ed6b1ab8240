//! The course of a run: clients use a cluster while the faults of the plan happen. Then the cluster has to
//! serve and settle, again after the disaster, and again after the loss of its leader.

use std::sync::OnceLock;
use std::time::Duration;

use futures::future::join_all;
use rand::RngExt;
use shoal_manager_core::store::Store;
use shoal_proto::level::LEVEL;
use shoal_proto::spec::NodeRole;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use super::disaster::Saved;
use super::duties::DONE_WITHIN;
use super::{Disaster, Fault, Plan, Step, moves, observe, pick};
use crate::checks::{
    Expected, check_all_told, check_lock, check_peak, check_root, check_stored, settled,
};
use crate::host::Host;
use crate::network::Link;
use crate::workload::{Workload, data};
use crate::world::World;

/// Time after the last fault in which every manager answers again.
pub(super) const SERVES_WITHIN: Duration = Duration::from_secs(60);
/// Time in which everything runs as it should. Rolling updates of slow containers need minutes.
const SETTLES_WITHIN: Duration = Duration::from_secs(300);
/// Time in which the other managers answer after the leader has failed, and the same for a killed leader
/// in a fast network. Both include a read and a write.
pub(super) const FAILOVER: Duration = Duration::from_secs(20);
const FAST_FAILOVER: Duration = Duration::from_millis(800);
/// Time after which the managers have forgotten the delays that they measured during the faults.
const CALM: Duration = Duration::from_secs(60);

/// Time for which some clusters are left alone. It is longer than the longest interval of regular work.
const REST: Duration = Duration::from_secs(660);

pub(super) struct Run {
    pub(super) world: World,
    pub(super) plan: Plan,
    pub(super) workload: Workload,
    /// Empty until the disaster has struck.
    pub(super) suffered: OnceLock<Disaster>,
}

/// Runs the plan of the world's seed. Returns a summary, or the violation.
pub(crate) async fn run(world: World) -> Result<String, String> {
    let mut plan = Plan::new(&mut world.random("plan"));
    let is_scripted = moves::is_scripted(world.seed());
    if is_scripted {
        plan = plan.for_moves();
    }
    world.event(format!(
        "{} managers, {} workers, {:?}, disaster {:?}",
        plan.managers, plan.workers, plan.conditions, plan.disaster
    ));
    let workload = Workload::new(world.clone());
    let run = Run {
        world,
        plan,
        workload,
        suffered: OnceLock::new(),
    };
    run.build().await?;
    observe::start(&run.world);
    if is_scripted {
        return run.disturb_moves().await;
    }

    run.command_until("create its data", data::create).await?;
    let first = &run.world.hosts()[0];
    let first_backup = Saved::of(first).await?;

    if run.has_duties()
        && let Err(reason) = run.assign_duties().await
    {
        run.world.event(reason);
    }
    let first_root = run.root().await?;
    let ((), has_rotated, later_backup) =
        tokio::join!(run.trouble(), run.rotate_roots(), run.back_up_any_time());
    run.heal("the faults").await?;
    if has_rotated && run.root().await? == first_root {
        return Err("the cluster has forgotten a rotation of its root".to_owned());
    }
    run.check_files()?;
    run.settle_data().await?;
    run.survive_gap().await?;
    run.outlive_login().await?;
    let duties = match run.has_duties() {
        true => run.check_duties().await?,
        false => "no duties".to_owned(),
    };
    let alone = run.lose_majority().await?;
    run.survive_hang().await?;
    match run.plan.disaster {
        Some(disaster) => {
            run.suffer(disaster, later_backup.unwrap_or(first_backup))
                .await?;
            run.heal(&format!("{disaster:?}")).await?;
            // The backup may have had the duties.
            if disaster == Disaster::Restore && run.has_duties() {
                run.end_duties().await?;
            }
            run.world.ledger().data.lock().resume();
        }
        None => run.join(&run.add_host(LEVEL), first).await?,
    }

    for host in run.world.hosts() {
        host.containers()
            .crash_one(&mut run.world.random("last crash"));
    }
    run.heal("failed containers").await?;
    run.rest().await?;
    if run.plan.managers > 1 && run.plan.disaster != Some(Disaster::LostHost) {
        run.fail_over().await?;
    }

    check_peak().map_err(|violation| violation.to_string())?;
    let (reads, writes) = run.workload.counts();
    Ok(format!("{reads} reads, {writes} writes, {duties}, {alone}"))
}

impl Run {
    /// Lets all faults happen while the clients work.
    async fn trouble(&self) {
        let faults = join_all(self.plan.steps.iter().map(|step| self.inject(*step)));
        let faults = futures::future::join(faults, self.change_unlock_keys());
        self.with_clients("client", faults).await;
    }

    /// Lets the clients work until `events` ends. `name` selects their random numbers.
    pub(super) async fn with_clients<T>(&self, name: &str, events: impl Future<Output = T>) -> T {
        let stop = CancellationToken::new();
        let clients = (0..self.plan.clients).map(|number| {
            let random = self.world.random(&format!("{name} {number}"));
            self.workload.run_client(random, &stop)
        });
        let events = async {
            let _stopping = stop.drop_guard_ref();
            events.await
        };
        tokio::join!(join_all(clients), events).1
    }

    /// Checks that a cluster without clients and faults writes nothing: it elects no leader, loses no node and
    /// replaces no task.
    async fn rest(&self) -> Result<(), String> {
        if self.plan.conditions.link.loss > 0.0 || !self.world.random("rest").random_ratio(1, 4) {
            return Ok(());
        }

        let version = || {
            let manager = self.world.leader().and_then(|host| host.manager());
            let version = manager.map(|manager| manager.local().version());
            version.ok_or("does not rest: there is no leader")
        };
        sleep(CALM).await;
        // A node that has been steady for that time may be getting a replica.
        self.expect("end its moves", SETTLES_WITHIN, || self.is_settled())
            .await?;
        let is_told = || async {
            let manager = self.leader()?.manager().ok_or("no manager leads")?;
            check_all_told(&manager.local(), manager.now(), REST)
        };
        self.expect("record its last problems", DONE_WITHIN * 2, is_told)
            .await?;
        self.world.event("the cluster has to rest");
        let before = version()?;
        sleep(REST).await;
        let after = version()?;
        if after != before {
            let store = self.world.leader().and_then(|host| host.manager());
            let store = store.map(|manager| manager.local());
            let events = store.as_ref().and_then(|store| store.changes_since(before));
            let first = events.and_then(|events| events.first()?.key());
            return Err(format!(
                "does not rest: the store went from {before} to {after}, first for {first:?}"
            ));
        }
        Ok(())
    }

    /// Lets the leader fail for good, and checks that the other managers serve meanwhile.
    async fn fail_over(&self) -> Result<(), String> {
        let faults = [
            Fault::Kill,
            Fault::PowerCut,
            Fault::Suspend,
            Fault::Mute,
            Fault::Deaf,
            Fault::StalledDisk,
            Fault::FullDisk,
        ];
        let fault = pick(&mut self.world.random("failover"), &faults);
        let conditions = self.plan.conditions;
        let is_fast = conditions.link == Link::default() && conditions.sync.as_millis() <= 1;
        let mut limit = FAILOVER;
        if is_fast && matches!(fault, Fault::Kill | Fault::PowerCut) {
            sleep(CALM).await;
            limit = FAST_FAILOVER;
        }

        let mut others = self.managers();
        let leader = others.remove(self.world.leader().map_or(0, |host| host.number()));
        let step = Step {
            at: Duration::ZERO,
            lasts: limit * 2,
            host: None,
            fault,
        };
        self.begin(&leader, step).await;
        let aim = format!("serve within {limit:?} after {fault:?} of the leader");
        self.expect(&aim, limit, || self.probe(&others)).await
    }

    /// Checks that crashes have damaged no files. The repair from other managers would hide this.
    fn check_files(&self) -> Result<(), String> {
        if self.plan.has(Fault::OtherRole) {
            return Ok(());
        }

        for host in self.managers() {
            let files = std::fs::read_dir(host.data_dir()).map_err(|error| error.to_string())?;
            if files.flatten().any(|file| {
                file.file_name()
                    .to_string_lossy()
                    .starts_with("raft.former")
            }) {
                return Err(format!("{} had to replace its files", host.name()));
            }
        }
        Ok(())
    }

    pub(super) async fn heal(&self, cause: &str) -> Result<(), String> {
        self.expect(&format!("serve after {cause}"), SERVES_WITHIN, || {
            self.serves()
        })
        .await?;
        self.expect(&format!("settle after {cause}"), SETTLES_WITHIN, || {
            self.is_settled()
        })
        .await
    }

    /// Repeats the check until it succeeds. Fails with the last reason if this takes too long.
    pub(super) async fn expect<F>(
        &self,
        aim: &str,
        limit: Duration,
        check: impl Fn() -> F,
    ) -> Result<(), String>
    where
        F: Future<Output = Result<(), String>>,
    {
        self.world.event(format!("the cluster has to {aim}"));
        let deadline = Instant::now() + limit;
        let mut reason = "no answer".to_owned();
        while Instant::now() < deadline {
            match timeout_at(deadline, check()).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(new)) => reason = new,
                Err(_) => {}
            }
            sleep(Duration::from_secs(1)).await;
        }

        Err(format!("does not {aim}: {reason}"))
    }

    /// Returns the hosts that are not lost for good.
    pub(super) fn living(&self) -> Vec<Host> {
        self.world.hosts().into_iter().filter(Host::is_up).collect()
    }

    fn managers(&self) -> Vec<Host> {
        let mut hosts = self.living();
        hosts.retain(|host| self.role(host) == NodeRole::Manager);
        hosts
    }

    /// Gives each node the role of the plan again, and checks that every manager answers reads and writes.
    async fn serves(&self) -> Result<(), String> {
        for host in self.living() {
            if host.manager().is_some() != (self.role(&host) == NodeRole::Manager) {
                self.set_role(&host, self.role(&host)).await?;
            }
        }

        self.probe(&self.managers()).await
    }

    pub(super) async fn probe(&self, managers: &[Host]) -> Result<(), String> {
        let probes = managers.iter().map(|host| async move {
            let workload = self.workload.clone();
            let number = host.number();
            host.ask_manager(|manager| async move { workload.probe(&manager, number).await })
                .await
        });
        join_all(probes).await.into_iter().collect()
    }

    async fn is_settled(&self) -> Result<(), String> {
        let workload = self.workload.clone();
        let leader = self.leader()?;
        let store = leader
            .ask_manager(|manager| async move { workload.ask_for_peace(&manager).await })
            .await?;

        let mut expected = Vec::new();
        for host in self.living() {
            expected.push(self.check_membership(&host, &store).await?);
            check_lock(&host, &store)?;
            check_root(&host, &store)?;
        }
        self.cure_volumes(&store).await?;
        settled(&store, &expected)?;
        if store.level() != LEVEL {
            return Err(format!("the cluster stays at level {}", store.level()));
        }
        for host in self.living() {
            check_stored(&host, &store)?;
        }

        self.managers()
            .iter()
            .try_for_each(|host| has_store(host, &store))
    }

    /// Checks that a host has the role of the plan, in the store, in the raft group and in its daemon.
    async fn check_membership(&self, host: &Host, store: &Store) -> Result<Expected, String> {
        let name = host.name();
        let status = host.status();
        let node = status.node_id.and_then(|id| store.node(id));
        let node = node.ok_or_else(|| format!("{name} is no member: {}", status.error))?;
        let role = self.role(host);
        if node.spec.role != role {
            self.set_role(host, role).await?;
        }

        let is_manager = role == NodeRole::Manager;
        if node.spec.role != role
            || node.manager.is_some() != is_manager
            || status.control_available != is_manager
        {
            return Err(format!("{name} has not become a {}", role.into_str()));
        }
        if !host.is_connected() {
            return Err(format!("{name} has no session: {}", status.error));
        }
        if is_manager {
            host.ask_manager(|manager| async move { manager.wait_voting().await })
                .await?;
        }

        Ok(Expected {
            node: node.id,
            addr: host.interface().address().into(),
            containers: host.containers().clone(),
        })
    }
}

/// Checks that the manager of a host has exactly the objects of this store.
fn has_store(host: &Host, store: &Store) -> Result<(), String> {
    let own = host
        .manager()
        .map(|manager| manager.local())
        .unwrap_or_default();
    let is_equal = own.cluster() == store.cluster()
        && own.nodes().eq(store.nodes())
        && own.services().eq(store.services())
        && own.tasks().eq(store.tasks())
        && own.networks().eq(store.networks())
        && own.stacks().eq(store.stacks())
        && own.volumes().eq(store.volumes())
        && own.secrets().eq(store.secrets())
        && own.configs().eq(store.configs());
    is_equal
        .then_some(())
        .ok_or_else(|| format!("{} has another store than the leader", host.name()))
}
