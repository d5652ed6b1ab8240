//! The cluster during an upgrade: its machines, and its API through whichever manager answers.

use anyhow::{Context as _, anyhow, bail, ensure};
use shoal_api_types::Node;
use shoal_cli_client::context::Context;
use shoal_kit::entropy::Entropy;
use shoal_proto::extension::HOLD_LEVEL;
use shoal_provision::layout::{BACKUP, BACKUP_KEY, SOCKET};
use shoal_provision::upgrade::{Marker, Observed, Rank};
use shoal_provision::{LOGIN_LABEL, is_manager, is_reachable, is_ready, name_of};
use shoal_render::output;

use super::Times;
use super::machine::Machine;
use crate::board::{Board, all_of, side_by_side};
use crate::daemon::{eventually, promptly};
use crate::install;
use crate::members::Member;
use crate::release::Release;

/// Writes a backup to `$1`. Its key `$2` is the input, unless there is one; with autolock, `$2` is empty.
const BACK_UP: &str = r#"set -e; umask 077; mkdir -p "${1%/*}"; [ -z "$2" ] || [ -s "$2" ] || cat >"$2"; shoal "$3" swarm backup ${2:+--passphrase-file "$2"} "$1""#;

pub(super) struct Cluster<'a> {
    pub(super) machines: Vec<Machine<'a>>,
    /// The nodes that are down, and that ssh does not reach or need not.
    absent: Vec<Node>,
    /// A client for each manager, with the id of its node.
    apis: Vec<(String, Context)>,
    pub(super) times: Times,
    /// Empty without autolock.
    pub(super) unlock_key: String,
}

impl<'a> Cluster<'a> {
    /// Fails if the machine of a working node cannot be reached.
    pub(super) fn new(
        context: &Context,
        members: Vec<Member>,
        board: &'a Board,
        times: Times,
        unlock_key: String,
    ) -> anyhow::Result<Self> {
        let mut absent = Vec::new();
        let mut machines = Vec::new();
        for Member { node, shell } in members {
            let row = board.row(name_of(&node));
            match shell {
                Err(_) if !is_ready(&node) => absent.push(node),
                Err(error) => machines.push(Err(error.context(name_of(&node).to_owned()))),
                Ok(shell) => machines.push(Ok(Machine {
                    node,
                    shell,
                    row,
                    facts: Default::default(),
                })),
            }
        }

        let machines = all_of(machines)?;
        let api = |machine: &Machine| {
            (
                machine.node.id.clone(),
                Context::of_client(machine.shell.client(None), &context.folder),
            )
        };
        let apis = machines
            .iter()
            .filter(|machine| is_manager(&machine.node))
            .map(api)
            .collect();
        Ok(Self {
            machines,
            absent,
            apis,
            times,
            unlock_key,
        })
    }

    pub(super) fn managers(&self) -> impl Iterator<Item = &Machine<'a>> {
        self.machines
            .iter()
            .filter(|machine| is_manager(&machine.node))
    }

    /// Reads the facts of all machines. A node that is down for reasons of its own counts as absent, because it would
    /// fail its trial with any release.
    pub(super) async fn examine(&mut self) -> anyhow::Result<()> {
        self.examine_some(&Vec::from_iter(0..self.machines.len()))
            .await?;
        let is_absent = |machine: &mut Machine| {
            !is_ready(&machine.node) && !machine.facts.marker.is_some_and(Marker::has_replaced)
        };
        self.absent.extend(
            self.machines
                .extract_if(.., is_absent)
                .map(|machine| machine.node),
        );
        Ok(())
    }

    /// Reads the facts of some machines, and finds the leader.
    pub(super) async fn examine_some(&mut self, indexes: &[usize]) -> anyhow::Result<()> {
        let machines = self
            .machines
            .iter_mut()
            .enumerate()
            .filter(|(index, _)| indexes.contains(index));
        let examinations = machines.map(async |(_, machine)| {
            machine.facts = machine.row.settle(install::examine(&machine.shell).await)?;
            anyhow::Ok(())
        });
        all_of(side_by_side(examinations).await)?;

        // The leader only decides the order, and a broken single manager cannot name it.
        for node in self
            .ask(None, async |api| api.nodes().await)
            .await
            .unwrap_or_default()
        {
            if let Some(machine) = self
                .machines
                .iter_mut()
                .find(|machine| machine.node.id == node.id)
            {
                machine.node.manager_status = node.manager_status;
            }
        }
        Ok(())
    }

    pub(super) fn observed(&self, release: Option<&Release>) -> anyhow::Result<Vec<Observed>> {
        let observe = |machine: &Machine| {
            let wanted = release
                .map(|release| release.program(machine.facts.fitness()?))
                .transpose();
            let wanted = wanted.with_context(|| machine.name().to_owned())?;
            Ok(Observed {
                rank: match &machine.node.manager_status {
                    Some(status) if status.leader => Rank::Leader,
                    _ if is_manager(&machine.node) => Rank::Follower,
                    _ => Rank::Worker,
                },
                has_release: wanted
                    .is_some_and(|program| Some(program.digest) == machine.facts.installed),
                marker: machine.facts.marker,
                is_lost_manager: machine.is_lost_manager(),
            })
        };
        all_of(self.machines.iter().map(observe))
    }

    /// Returns whether a node has a new program, and the way back to its former one.
    pub(super) fn is_under_way(&self) -> bool {
        self.machines
            .iter()
            .any(|machine| machine.facts.marker.is_some_and(Marker::has_replaced))
    }

    pub(super) fn require_managers(&self) -> anyhow::Result<()> {
        if let Some(node) = self.absent.iter().find(|node| is_manager(node)) {
            bail!(
                "the manager {} is down: bring it back, or demote it",
                name_of(node)
            );
        }
        Ok(())
    }

    pub(super) fn name_absent(&self, advice: &str) {
        if !self.absent.is_empty() {
            let names = Vec::from_iter(self.absent.iter().map(name_of)).join(", ");
            output::note(format!(
                "WARNING: these nodes are down, and were left out: {names}. {advice}"
            ));
        }
    }

    /// Asks the managers in turn until one answers. The node `last` is asked last, because it is restarting.
    pub(super) async fn ask<T>(
        &self,
        last: Option<&Node>,
        question: impl AsyncFn(&Context) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mut apis = Vec::from_iter(&self.apis);
        apis.sort_by_key(|(id, _)| last.is_some_and(|node| node.id == *id));
        let mut answer = Err(anyhow!("the cluster has no manager that can be reached"));
        for (_, api) in apis {
            answer = promptly(question(api)).await;
            if answer.is_ok() {
                break;
            }
        }
        answer
    }

    /// Waits until a working manager in `group` can restart: all others must be reachable, or the majority is at risk.
    pub(super) async fn await_managers(&self, group: &[usize]) -> anyhow::Result<()> {
        let is_working = |machine: &&Machine| is_manager(&machine.node) && !machine.is_in_doubt();
        let Some(next) = group
            .iter()
            .map(|index| &self.machines[*index])
            .find(is_working)
        else {
            return Ok(());
        };

        let others_work = async || {
            let nodes = self.ask(None, async |api| api.nodes().await).await?;
            match nodes
                .iter()
                .find(|node| node.id != next.node.id && is_manager(node) && !is_reachable(node))
            {
                Some(node) => bail!("the manager {} is not reachable", name_of(node)),
                None => Ok(()),
            }
        };
        eventually(
            self.times.timeout,
            &format!("{} cannot restart", next.name()),
            others_work,
        )
        .await
    }

    pub(super) async fn store_logins(&self) -> anyhow::Result<()> {
        for machine in &self.machines {
            let login = machine.shell.login().to_string();
            if machine.node.spec.labels.get(LOGIN_LABEL) != Some(&login) {
                let label = |spec: &mut shoal_api_types::NodeSpec| {
                    drop(spec.labels.insert(LOGIN_LABEL.to_owned(), login.clone()))
                };
                self.ask(None, async |api| {
                    api.change_node(&machine.node.id, label).await
                })
                .await?;
            }
        }
        Ok(())
    }

    /// Saves the state on each manager. Without autolock, the key lies beside the backup, as the manager's own key lies
    /// beside its data.
    pub(super) async fn back_up(&self) -> anyhow::Result<()> {
        let entropy = Entropy::from_system();
        let key = format!(
            "{}\n",
            String::from_iter((0..4).map(|_| format!("{:016x}", entropy.next_u64())))
        );
        let key_file = if self.unlock_key.is_empty() {
            BACKUP_KEY
        } else {
            ""
        };
        let host = format!("--host=unix://{SOCKET}");

        let backups = self.managers().map(async |machine| {
            machine.row.say("making a backup");
            let command = ["sh", "-c", BACK_UP, "sh", BACKUP, key_file, &host];
            let made = machine.shell.run(&command, key.as_bytes()).await;
            machine.row.settle(made.context("cannot make a backup"))?;
            machine.row.say("waiting for its turn");
            anyhow::Ok(())
        });
        all_of(side_by_side(backups).await).map(drop)
    }

    pub(super) async fn holds_level(&self) -> anyhow::Result<bool> {
        let swarm = self.ask(None, async |api| api.swarm().await).await?;
        Ok(swarm
            .info
            .spec
            .labels
            .get(HOLD_LEVEL)
            .is_some_and(|value| value == "true"))
    }

    pub(super) async fn hold_level(&self, holds: bool) -> anyhow::Result<()> {
        if self.holds_level().await? == holds {
            return Ok(());
        }
        let set = async |api: &Context| {
            let swarm = api.swarm().await?;
            let mut spec = swarm.info.spec.clone();
            spec.labels.insert(HOLD_LEVEL.to_owned(), holds.to_string());
            api.update_swarm(&swarm, spec)?.done().await
        };
        self.ask(None, set).await?;
        ensure!(
            self.holds_level().await? == holds,
            "the managers do not store {HOLD_LEVEL}"
        );
        Ok(())
    }
}
