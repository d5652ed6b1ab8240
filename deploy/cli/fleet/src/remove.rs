//! Takes machines out of their cluster.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::future::LocalBoxFuture;
use shoal_api_types::{ClusterVolume, DrainedVolume, NeededImage, Node};
use shoal_cli_client::context::Context;
use shoal_cli_client::ssh::login::Login;
use shoal_cli_client::ssh::shell::Shell;
use shoal_provision::{LOGIN_LABEL, is_manager, is_reachable, is_ready, name_of, remove};
use shoal_render::output;

use super::daemon::{Membership, eventually};
use super::{add, install, selection};
use crate::members;
use crate::members::NodeLogins;

const STEP_LIMIT: Duration = Duration::from_secs(60);

/// Nodes that are to leave their cluster.
pub struct Removal<'a> {
    /// Names, IDs or logins.
    pub nodes: Vec<String>,
    pub logins: NodeLogins,
    /// Whether the only copy of a volume, an image or backups may be left behind.
    pub abandon_data: bool,
    /// Name of the cluster's context.
    pub context: &'a str,
    pub drain: Drain,
}

/// Moves the tasks off the named node, and waits for that. If the flag is set, tasks that cannot move are no error.
pub type Drain = for<'a> fn(&'a Context, &'a str, bool) -> LocalBoxFuture<'a, anyhow::Result<()>>;

impl<'a> Removal<'a> {
    pub fn run(self, cluster: Context) -> LocalBoxFuture<'a, anyhow::Result<()>> {
        Box::pin(async move { self.remove_all(cluster).await })
    }

    async fn remove_all(&self, mut cluster: Context) -> anyhow::Result<()> {
        let nodes = cluster.nodes().await?;
        self.logins.check(&nodes)?;
        let mut leaving = Vec::new();
        for name in &self.nodes {
            // The label has an IPv6 address in brackets.
            let login = Login::parse(name).map_or_else(|_| name.clone(), |one| one.to_string());
            let by_login = nodes
                .iter()
                .find(|node| node.spec.labels.get(LOGIN_LABEL) == Some(&login));
            let id = by_login.map_or(name, |node| &node.id);
            leaving.push(cluster.node(id).await?.id.clone());
        }

        for id in &leaving {
            let node = cluster.node(id).await?;
            let removal = self.remove(&mut cluster, &node).await;
            removal.with_context(|| format!("cannot remove {}", name_of(&node)))?;
            output::line(format!("Node {} is removed.", name_of(&node)))?;
        }
        let had_manager = nodes
            .iter()
            .any(|node| leaving.contains(&node.id) && is_manager(node));
        if had_manager {
            let staying = nodes.into_iter().filter(|node| !leaving.contains(&node.id));
            add::advise_on_managers(&Vec::from_iter(staying))?;
        }
        Ok(())
    }

    async fn remove(&self, cluster: &mut Context, node: &Node) -> anyhow::Result<()> {
        let nodes = cluster.nodes().await?;
        remove::check_majority(node, &nodes)?;
        // A node that is down cannot be drained, and its machine may be gone.
        let shell = match is_ready(node) {
            true => Some(members::open_one(node, &self.logins).await?),
            false => None,
        };
        let successor = match cluster.info().await?.swarm.node_id == node.id {
            true => Some(self.other_manager(node, &nodes).await?),
            false => None,
        };

        self.check_data(cluster, node, shell.is_some()).await?;
        if shell.is_some() {
            self.drain(cluster, node).await?;
            self.check_data(cluster, node, false).await?;
        }

        let staying = Vec::from_iter(successor.iter().map(|shell| shell.login().clone()));
        let leaving = self.logins.of(node).ok();
        selection::edit_managers(&cluster.folder, self.context, &staying, leaving.as_ref())?;
        if let Some(shell) = successor {
            *cluster = Context::of_client(shell.client(None), &cluster.folder);
        }

        if is_manager(node) {
            demote(cluster, node).await?;
        }
        if let Some(shell) = shell {
            leave(&shell, node).await?;
            install::forget_upgrade(&shell).await?;
        }
        let request = cluster.client.delete(format!("/nodes/{}", node.id));
        request.query("force", 1).done().await
    }

    /// Logs in to a manager that stays, because the daemon that the user has selected is about to leave.
    async fn other_manager(&self, leaving: &Node, nodes: &[Node]) -> anyhow::Result<Shell> {
        let others = || {
            nodes
                .iter()
                .filter(|node| node.id != leaving.id && is_reachable(node))
        };
        let other = others()
            .find(|node| self.logins.of(node).is_ok())
            .or(others().next());
        let other = other.context("no other manager is reachable")?;
        let shell = members::open_one(other, &self.logins).await;
        shell.with_context(|| format!("the command has to go on through {}", name_of(other)))
    }

    /// `before_drain` lets the volumes pass that a drain moves.
    async fn check_data(
        &self,
        context: &Context,
        node: &Node,
        before_drain: bool,
    ) -> anyhow::Result<()> {
        if self.abandon_data {
            return Ok(());
        }
        let volumes: Vec<ClusterVolume> = context.client.get("/shoal/v1/volumes").list().await?;
        let drained: Vec<DrainedVolume> = match before_drain {
            true => {
                context
                    .client
                    .get(format!("/shoal/v1/nodes/{}/volumes", node.id))
                    .list()
                    .await?
            }
            false => Vec::new(),
        };
        let targets = context.backup_targets().await?;
        remove::check_data(node, &volumes, &drained, &targets)?;
        if before_drain {
            return Ok(());
        }

        // The nodes that have taken over the tasks may still be reporting their copies.
        let has_copies = async || {
            let images: Vec<NeededImage> = context.client.get("/shoal/v1/images").list().await?;
            Ok(remove::check_images(node, &images)?)
        };
        eventually(STEP_LIMIT, "an image has no other copy", has_copies).await
    }

    async fn drain(&self, cluster: &Context, node: &Node) -> anyhow::Result<()> {
        let name = cluster
            .node(name_of(node))
            .await
            .ok()
            .filter(|found| found.id == node.id);
        let name = name.map_or(node.id.as_str(), |_| name_of(node));
        (self.drain)(cluster, name, self.abandon_data).await
    }
}

async fn demote(cluster: &Context, node: &Node) -> anyhow::Result<()> {
    // The drain may have taken long.
    remove::check_majority(node, &cluster.nodes().await?)?;
    let is_worker = async || {
        cluster
            .change_node(&node.id, |spec| spec.role = "worker".to_owned())
            .await?;
        let now = cluster.node(&node.id).await?;
        ensure!(!is_manager(&now), "it is still among the managers");
        Ok(())
    };
    eventually(STEP_LIMIT, "the node is not demoted", is_worker).await?;
    output::line(format!("Node {} is demoted.", name_of(node)))
}

async fn leave(shell: &Shell, node: &Node) -> anyhow::Result<()> {
    let client = shell.client(None);
    let has_left = async || {
        let membership = Membership::of(&client).await?;
        if membership.is_inactive() {
            return Ok(());
        }
        // A stale login may lead to a machine that is another node by now.
        ensure!(
            membership.node_id == node.id,
            "{} leads to another node",
            shell.login()
        );
        client.post("/swarm/leave").done().await
    };
    eventually(STEP_LIMIT, "the machine has not left", has_left).await
}
