//! Installs Shoal on machines, and makes them nodes.
//!
//! ## Design notes
//! No machine joins until all are installed. Otherwise one failure could leave two managers, which survive no loss.
//! And none is installed until the cluster's ports are open, which the uploaded programs check.

mod join;
mod ports;
mod prepare;
mod tunnel_port;

use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use futures::future::LocalBoxFuture;
use shoal_api_types::{Labels, Node};
use shoal_cli_client::context::Context;
use shoal_cli_client::contexts::{self, Store};
use shoal_cli_client::ssh::login::Login;
use shoal_cli_client::{Client, Endpoint};
use shoal_doctor::Report;
use shoal_provision::add::{self, Action, Role};
use shoal_provision::{LOGIN_LABEL, is_manager};
use shoal_render::output;

use super::board::{Board, all_of, side_by_side};
use super::release::Release;
use super::{connect, daemon, selection};
pub use join::Addresses;
use join::Joiner;
use prepare::Candidate;

/// The doctor's checks of the paths between nodes.
const PATH_CHECKS: [&str; 4] = [
    "port-blocked",
    "manager-unreachable",
    "address-family",
    "path-mtu",
];

/// Machines that are to become nodes.
pub struct Addition<'a> {
    pub logins: &'a [Login],
    /// `None` makes workers, but three managers for a new cluster.
    pub role: Option<Role>,
    pub labels: Labels,
    pub release: Release,
    pub addresses: Addresses,
    /// `None` founds an empty cluster.
    pub restore: Option<&'a Restore<'a>>,
    /// Name of the cluster's context.
    pub context: &'a str,
    /// Folder with the client's configuration.
    pub folder: &'a Path,
}

/// Makes a daemon the only manager of a saved cluster. The request for that gets the two query parameters.
pub type Restore<'a> = dyn for<'b> Fn(&'b Context, [(&'static str, String); 2]) -> LocalBoxFuture<'b, anyhow::Result<()>>
    + 'a;

impl<'a> Addition<'a> {
    /// Joins the machines to the selected cluster, or founds one and makes its context the current one. Returns the
    /// way to the cluster.
    pub fn run(self, selected: Option<Context>) -> LocalBoxFuture<'a, anyhow::Result<Context>> {
        Box::pin(async move { self.add(selected).await })
    }

    async fn add(&self, selected: Option<Context>) -> anyhow::Result<Context> {
        self.addresses.check(self.logins.len())?;
        let is_new = selected.is_none();
        let name = self.context;
        let folder = self.folder;
        if is_new {
            selection::check_free(folder, name, &self.logins[0])?;
        }

        let shells = connect::all(&Vec::from_iter(self.logins)).await;
        let board = Board::new();
        let logins = self.logins.iter().zip(shells);
        let examinations =
            logins.map(|(login, shell)| Candidate::examine(shell, board.row(&login.to_string())));
        let mut machines = all_of(side_by_side(examinations).await)?;

        // An interrupted run may have founded the cluster without saving its context.
        let cluster =
            selected.unwrap_or_else(|| Context::of_client(machines[0].shell.client(None), folder));
        let (actions, _) = self.plan(&cluster, is_new, &machines).await?;
        for machine in &machines {
            machine.fetch(&self.release).await?;
        }
        let uploads = machines.iter().map(|machine| machine.stage(&self.release));
        all_of(side_by_side(uploads).await)?;
        let encryption_port = tunnel_port::choose(&machines);
        ports::check(self, &cluster, &machines, &actions, encryption_port).await?;
        all_of(
            side_by_side(
                machines
                    .iter_mut()
                    .map(|machine| machine.prepare(&self.release)),
            )
            .await,
        )?;

        // A daemon that was not running may have turned out to be a member.
        let (actions, remainders) = self.plan(&cluster, is_new, &machines).await?;
        for node in remainders {
            join::remove_remainder(&cluster, &node).await?;
        }
        let joiner = Joiner::new(&cluster, &self.addresses, self.labels.clone());
        if actions[0] == Action::Found {
            let founded = match self.restore {
                Some(restore) => joiner.restore(&machines[0], restore).await,
                None => joiner.found(&machines[0], encryption_port).await,
            };
            machines[0].row.settle(founded)?;
        }
        if is_new {
            Store::new(folder).save_managers(name, &[self.logins[0].url()])?;
            contexts::select(folder, Some(name))?;
        }

        tunnel_port::explain(&cluster, &machines).await?;
        let joins = machines
            .iter()
            .zip(actions)
            .map(|(machine, action)| joiner.settle(machine, action));
        let joined = side_by_side(joins).await;
        let mut nodes = cluster.nodes().await?;
        nodes.retain(|node| !add::is_lost(node));
        let releases = compare_releases(&cluster, &machines).await;
        remember_managers(folder, name, &nodes)?;
        let paths = check_paths(&cluster).await;
        all_of(joined.into_iter().chain([releases, paths]))?;
        conclude(&nodes, is_new.then_some(name))?;
        if is_new {
            check_context(&self.logins[0]).await?;
        }
        Ok(cluster)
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
        if has_cluster && self.restore.is_some() {
            check_restored(cluster, &self.logins[0]).await?;
        }

        let all = match has_cluster {
            true => cluster.nodes().await?,
            false => Vec::new(),
        };
        let (remainders, nodes): (Vec<_>, Vec<_>) = all
            .into_iter()
            .partition(|node| add::is_remainder(node, &machines));

        Ok((add::plan(&machines, &nodes, self.role)?, remainders))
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
        output::note(shoal_render::findings::describe(&of_image_port));
    }

    findings.retain(|finding| PATH_CHECKS.contains(&finding.check.as_str()));
    if !findings.is_empty() {
        bail!(
            "{}\nNo firewall was changed. Open the ports, and repeat the command.",
            shoal_render::findings::describe(&findings)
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

fn conclude(nodes: &[Node], new_context: Option<&str>) -> anyhow::Result<()> {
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

/// Fails unless the cluster that `first` manages comes from a restore and is unconfirmed, as after an interrupted run.
/// Any other cluster may be in use, and the machines would join it in place of the restored one.
async fn check_restored(cluster: &Context, first: &Login) -> anyhow::Result<()> {
    let report = cluster.client.get("/shoal/v1/doctor").decode().await;
    let Report { findings, .. } =
        report.with_context(|| format!("cannot examine the cluster of {first}"))?;
    ensure!(
        findings
            .iter()
            .any(|finding| finding.check == "restore-unconfirmed"),
        "{first} manages a cluster, and --restore replaces none: name fresh machines, or give that cluster up with \
         'shoal swarm leave --force' on each of its nodes"
    );
    Ok(())
}
