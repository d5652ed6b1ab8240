//! The command `machine add`.
//!
//! ## Design notes
//! No machine joins until all are installed. Otherwise one failure could leave two managers, which survive no loss.

mod join;
mod prepare;
mod restore;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use clap::Args;
use shoal_api_types::{Labels, Node};
use shoal_doctor::Report;
use shoal_provision::add::{self, Action, Role};
use shoal_provision::{LOGIN_LABEL, is_manager};

use super::board::{Board, all_of, side_by_side};
use super::login::Login;
use super::release::Release;
use super::{connect, daemon, selection};
use crate::client::{Client, Endpoint};
use crate::context::Context;
use crate::host::HostFlags;
use crate::parse::pair;
use crate::swarm::site;
use crate::{contexts, doctor, output};
use join::{Addresses, Joiner};
use prepare::Candidate;
use restore::RestoreFlags;

const FIRST_CONTEXT: &str = "shoal";

/// The doctor's checks of the paths between nodes.
const PATH_CHECKS: [&str; 4] = [
    "port-blocked",
    "manager-unreachable",
    "address-family",
    "path-mtu",
];

/// Install Shoal on machines, and join them to the cluster or found one
#[derive(Debug, Args)]
#[command(
    after_help = "The machines need systemd, and a login as root or with sudo. Without a cluster, the first one founds
it, the first three become managers, and a new context leads there. Repeat the command to complete an
interrupted run. With --restore, the new cluster is the one that a backup target has saved.

Example:
  shoal machine add root@192.0.2.1 root@192.0.2.2 root@192.0.2.3
  shoal machine add --release target/package --label disk=ssd me@db1
  shoal machine add --new shop --restore /mnt/backups --password-file backup.key root@192.0.2.1"
)]
pub(super) struct AddArgs {
    /// Role of the new nodes (default: worker, but three managers for a new cluster)
    #[arg(long, value_parser = ["manager", "worker"])]
    role: Option<String>,
    /// Label for the nodes
    #[arg(short, long, value_name = "KEY=VALUE")]
    label: Vec<String>,
    /// Install this folder of 'deploy/package' instead of this program
    #[arg(long, value_name = "FOLDER")]
    release: Option<PathBuf>,
    /// Found a cluster although one is selected, and give its context this name
    #[arg(long, value_name = "NAME")]
    new: Option<String>,
    #[command(flatten)]
    addresses: Addresses,
    #[command(flatten)]
    restore: RestoreFlags,
    /// Logins, or aliases of ssh's configuration
    #[arg(required = true, value_name = "[USER@]HOST[:PORT]", value_parser = Login::parse)]
    logins: Vec<Login>,
}

impl AddArgs {
    pub(super) async fn run(self, host: &HostFlags, folder: &Path) -> anyhow::Result<()> {
        self.addresses.check(self.logins.len())?;
        let release = self
            .release
            .as_deref()
            .map_or_else(Release::this_program, Release::open)?;
        let selected = match self.new.is_some() || self.restore.is_wanted() {
            true => None,
            false => selection::cluster(host, folder).await?,
        };
        let is_new = selected.is_none();
        let name = match is_new {
            true => self.new.clone().unwrap_or_else(|| FIRST_CONTEXT.to_owned()),
            false => host.context_name(folder)?,
        };
        if is_new {
            selection::check_free(folder, &name, &self.logins[0])?;
        }

        let shells = connect::all(&Vec::from_iter(&self.logins)).await;
        let board = Board::new();
        let logins = self.logins.iter().zip(shells);
        let examinations =
            logins.map(|(login, shell)| Candidate::examine(shell, board.row(&login.to_string())));
        let mut machines = all_of(side_by_side(examinations).await)?;

        // An interrupted run may have founded the cluster without saving its context.
        let cluster =
            selected.unwrap_or_else(|| Context::of_client(machines[0].shell.client(None), folder));
        let site = self.restore.read(&cluster)?;
        self.plan(&cluster, is_new, &machines).await?;
        all_of(side_by_side(machines.iter_mut().map(|machine| machine.prepare(&release))).await)?;

        // A daemon that was not running may have turned out to be a member.
        let (actions, remainders) = self.plan(&cluster, is_new, &machines).await?;
        for node in remainders {
            join::remove_remainder(&cluster, &node).await?;
        }
        let joiner = Joiner::new(&cluster, &self.addresses, self.labels());
        if actions[0] == Action::Found {
            let founded = match &site {
                Some(site) => joiner.restore(&machines[0], site).await,
                None => joiner.found(&machines[0]).await,
            };
            machines[0].row.settle(founded)?;
        }
        if is_new {
            contexts::save_managers(folder, &name, &[self.logins[0].url()], true)?;
        }

        let joins = machines
            .iter()
            .zip(actions)
            .map(|(machine, action)| joiner.settle(machine, action));
        let joined = side_by_side(joins).await;
        let mut nodes = cluster.nodes().await?;
        nodes.retain(|node| !add::is_lost(node));
        let releases = compare_releases(&cluster, &machines).await;
        remember_managers(folder, &name, &nodes)?;
        let paths = check_paths(&cluster).await;
        all_of(joined.into_iter().chain([releases, paths]))?;
        conclude(&nodes, is_new.then_some(&name))?;
        if site.is_some() {
            site::advise(&cluster).await?;
        }
        if is_new {
            check_context(&self.logins[0]).await?;
        }
        Ok(())
    }

    fn labels(&self) -> Labels {
        pair::labels(&self.label)
    }

    /// Returns an action for each machine, and the nodes that interrupted joins have left.
    async fn plan(
        &self,
        cluster: &Context,
        is_new: bool,
        candidates: &[Candidate<'_>],
    ) -> anyhow::Result<(Vec<Action>, Vec<Node>)> {
        let machines = Vec::from_iter(candidates.iter().map(Candidate::observed));
        let has_cluster = !is_new || candidates[0].membership.control_available;
        if has_cluster && self.restore.is_wanted() {
            restore::check_restored(cluster, &self.logins[0]).await?;
        }

        let all = match has_cluster {
            true => cluster.nodes().await?,
            false => Vec::new(),
        };
        let (remainders, nodes): (Vec<_>, Vec<_>) = all
            .into_iter()
            .partition(|node| add::is_remainder(node, &machines));

        let wish = self.role.as_deref().map(|role| {
            if role == "manager" {
                Role::Manager
            } else {
                Role::Worker
            }
        });
        Ok((add::plan(&machines, &nodes, wish)?, remainders))
    }
}

fn remember_managers(folder: &Path, name: &str, nodes: &[Node]) -> anyhow::Result<()> {
    let managers = nodes.iter().filter(|node| is_manager(node));
    let logins = managers.filter_map(|node| Login::parse(node.spec.labels.get(LOGIN_LABEL)?).ok());
    selection::edit_managers(folder, name, &Vec::from_iter(logins), None)
}

/// This command could ask for a password, but those of the context cannot.
async fn check_context(login: &Login) -> anyhow::Result<()> {
    let client = Client::new(Endpoint::parse(&login.url(), None)?);
    if let Err(error) = client.get("/_ping").done().await {
        output::note(format!("WARNING: the context does not work yet: {error:#}"));
    }
    Ok(())
}

/// Warns of each machine whose daemon has another release than the manager that answers.
async fn compare_releases(cluster: &Context, machines: &[Candidate<'_>]) -> anyhow::Result<()> {
    let theirs = daemon::release(&cluster.client).await?;
    for machine in machines {
        let own = daemon::release(&machine.shell.client(None)).await?;
        if own != theirs {
            output::note(format!(
                "WARNING: {} runs {own}, but the cluster runs {theirs}: give all nodes one release \
                 with 'shoal swarm upgrade'",
                machine.shell.login()
            ));
        }
    }
    Ok(())
}

/// Fails with the doctor's cures if nodes cannot reach each other.
async fn check_paths(cluster: &Context) -> anyhow::Result<()> {
    let report = cluster.client.get("/shoal/v1/doctor").decode().await;
    let Report { mut findings, .. } =
        report.context("cannot check the ports; try 'shoal doctor'")?;
    let of_image_port = findings.extract_if(.., |finding| finding.check == "image-port-taken");
    let of_image_port = Vec::from_iter(of_image_port);
    if !of_image_port.is_empty() {
        output::note(doctor::describe(&of_image_port));
    }

    findings.retain(|finding| PATH_CHECKS.contains(&finding.check.as_str()));
    if !findings.is_empty() {
        bail!(
            "{}\nNo firewall was changed. Open the ports, and repeat the command.",
            doctor::describe(&findings)
        );
    }
    Ok(())
}

pub(super) fn advise_on_managers(nodes: &[Node]) -> anyhow::Result<()> {
    let managers = nodes.iter().filter(|node| is_manager(node)).count();
    if managers == 2 || managers == 1 && nodes.len() >= 3 {
        output::line(
            "The cluster survives the loss of a manager only with three of them: see 'shoal node promote'.",
        )?;
    }
    Ok(())
}

fn conclude(nodes: &[Node], new_context: Option<&String>) -> anyhow::Result<()> {
    let managers = nodes.iter().filter(|node| is_manager(node)).count();
    let counted =
        |count: usize, noun: &str| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
    output::line(format!(
        "The cluster has {} and {}.",
        counted(managers, "manager"),
        counted(nodes.len() - managers, "worker")
    ))?;
    advise_on_managers(nodes)?;

    match new_context {
        Some(name) => output::line(format!(
            "The context {name} leads to it, and is now the current one."
        )),
        None => Ok(()),
    }
}
