//! Founds the cluster on an installed machine, or joins the machine to it.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use serde_json::json;
use shoal_api_types::{InitBody, JoinBody, Labels, LimitedToken, Node, NodeSpec, TokenSpec};
use shoal_cli_client::context::Context;
use shoal_cli_client::status_of;
use shoal_proto::extension::ENCRYPTION_PORT;
use shoal_provision::add::{self, Action, Role};
use shoal_provision::{LOGIN_LABEL, is_manager, is_reachable, is_ready, name_of};
use tokio::sync::Mutex;

use super::Restore;
use super::prepare::Candidate;
use crate::daemon::{Membership, eventually, reconnect};
use crate::selection::TOKENS;

const TOKEN_LIFE_NS: i64 = 10 * 60 * 1_000_000_000;
const READY_LIMIT: Duration = Duration::from_secs(60);

/// The addresses and ports of new nodes.
#[derive(Debug)]
pub struct Addresses {
    /// Interface or address. With an empty text, each daemon chooses.
    pub advertise_addr: String,
    pub port: u16,
    /// `None` selects the daemon's default.
    pub data_path_port: Option<u32>,
}

impl Addresses {
    pub(super) fn check(&self, machines: usize) -> anyhow::Result<()> {
        ensure!(
            machines == 1 || self.advertise_addr.parse::<IpAddr>().is_err(),
            "several machines cannot advertise one address: name an interface, or add them one by one"
        );
        Ok(())
    }

    fn listen(&self) -> String {
        format!("0.0.0.0:{}", self.port)
    }
}

pub(super) struct Joiner<'a> {
    cluster: &'a Context,
    addresses: &'a Addresses,
    labels: Labels,
    /// Held while a manager joins, because raft changes its members one at a time.
    manager_turn: Mutex<()>,
}

impl<'a> Joiner<'a> {
    pub(super) fn new(cluster: &'a Context, addresses: &'a Addresses, labels: Labels) -> Self {
        Self {
            cluster,
            addresses,
            labels,
            manager_turn: Mutex::default(),
        }
    }

    /// Without an `encryption_port`, the cluster gets the default.
    pub(super) async fn found(
        &self,
        machine: &Candidate<'_>,
        encryption_port: Option<u16>,
    ) -> anyhow::Result<()> {
        machine.row.say("founding the cluster");
        let client = machine.shell.client(None);
        let init = async |advertise_addr: String| {
            let mut body = InitBody {
                listen_addr: self.addresses.listen(),
                advertise_addr,
                data_path_port: self.addresses.data_path_port.unwrap_or_default(),
                ..InitBody::default()
            };
            let label = encryption_port.map(|port| (ENCRYPTION_PORT.to_owned(), port.to_string()));
            body.spec.labels.extend(label);
            client.post("/swarm/init").body(json!(body)).done().await
        };

        // The daemon does not choose among several addresses. The one at which ssh has arrived is then the best guess.
        let given = &self.addresses.advertise_addr;
        let guess = machine
            .shell
            .master
            .address
            .filter(|address| given.is_empty() && !address.is_loopback());
        let result = match (init(given.clone()).await, guess) {
            (Err(error), Some(address)) if status_of(&error) == Some(400) => {
                init(address.to_string()).await
            }
            (result, _) => result,
        };
        match result {
            Err(error) if status_of(&error) >= Some(500) && self.is_port_taken(machine).await => {
                bail!(
                    "{error:#}\nBeside a Docker swarm, choose other ports: --port 2378 --data-path-port 4790"
                )
            }
            result => result,
        }
    }

    /// Founds the cluster with the state of a lost site.
    pub(super) async fn restore(
        &self,
        machine: &Candidate<'_>,
        restore: &Restore<'_>,
    ) -> anyhow::Result<()> {
        // The daemon would refuse to choose among several addresses only after the download, so it gets the guess at
        // once. An address of IPv6 is no guess, because the daemon prefers IPv4.
        let arrival = machine.shell.master.address;
        let guess = arrival.filter(|address| address.is_ipv4() && !address.is_loopback());
        let advertise_addr = match (self.addresses.advertise_addr.as_str(), guess) {
            ("", Some(address)) => address.to_string(),
            (given, _) => given.to_owned(),
        };

        machine.row.say("restoring the cluster");
        let addresses = [
            ("advertiseAddr", advertise_addr),
            ("listenAddr", self.addresses.listen()),
        ];
        let restored = restore(self.cluster, addresses).await;
        machine.row.continue_below();
        restored
    }

    /// Returns whether another program listens at the managers' port. The daemon's error has no code for this.
    async fn is_port_taken(&self, machine: &Candidate<'_>) -> bool {
        let own = [
            Some(Ipv4Addr::LOCALHOST.into()),
            machine.shell.master.address,
        ];
        for address in own.into_iter().flatten() {
            let port = SocketAddr::new(address, self.addresses.port).to_string();
            if check_reach(machine, &[port]).await.is_ok() {
                return true;
            }
        }
        false
    }

    /// Makes a machine a ready node with the labels.
    pub(super) async fn settle(
        &self,
        machine: &Candidate<'_>,
        action: Action,
    ) -> anyhow::Result<()> {
        let _turn = match action {
            Action::Join(Role::Manager) => Some(self.manager_turn.lock().await),
            _ => None,
        };
        let node = machine.row.settle(self.enter(machine, action).await)?;
        let role = if is_manager(&node) {
            Role::Manager
        } else {
            Role::Worker
        };
        machine.row.say(&format!(
            "ready as the {} {}",
            role.into_str(),
            shoal_render::human::printable(name_of(&node))
        ));
        Ok(())
    }

    async fn enter(&self, machine: &Candidate<'_>, action: Action) -> anyhow::Result<Node> {
        let mut labels = self.labels.clone();
        labels.insert(LOGIN_LABEL.to_owned(), machine.shell.login().to_string());
        if let Action::Join(role) = action {
            machine.row.say("joining");
            self.join(machine, role, labels.clone()).await?;
        }

        let membership = Membership::of(&machine.shell.client(None)).await?;
        // A worker may not have noticed yet that its manager has left. A manager knows the others from its store.
        let may_be_lost = !membership.control_available || !membership.error.is_empty();
        if action == Action::Keep && may_be_lost {
            machine.row.say("connecting");
            let managers = self.manager_addrs().await?;
            let told = reconnect(&machine.shell.client(None), managers).await;
            told.context("cannot reconnect")?;
        }

        let id = membership.node_id;
        let is_in = async || {
            let node = self.cluster.node(&id).await?;
            ensure!(is_ready(&node), "its state is {}", node.status.state);
            ensure!(
                !is_manager(&node) || is_reachable(&node),
                "the leader does not reach it"
            );
            Ok(Node::clone(&node))
        };
        let node = eventually(READY_LIMIT, "the node is not ready", is_in).await?;
        let nodes = self.cluster.nodes().await?;
        let label = |spec: &mut NodeSpec| {
            add::inherit_labels(&mut spec.labels, name_of(&node), action, &nodes);
            spec.labels.extend(labels.clone());
        };
        self.cluster.change_node(&id, label).await?;
        Ok(node)
    }

    async fn manager_addrs(&self) -> anyhow::Result<Vec<String>> {
        let managers = self.cluster.nodes().await?.into_iter().filter(is_reachable);
        let addrs = managers.filter_map(|node| Some(node.manager_status?.addr));
        Ok(addrs.collect())
    }

    async fn join(
        &self,
        machine: &Candidate<'_>,
        role: Role,
        labels: Labels,
    ) -> anyhow::Result<()> {
        let remote_addrs = self.manager_addrs().await?;
        check_reach(machine, &remote_addrs).await?;

        let spec = TokenSpec {
            role: role.into_str().to_owned(),
            ttl: Some(TOKEN_LIFE_NS),
            uses: Some(1),
            labels,
        };
        let token: LimitedToken = self
            .cluster
            .client
            .post(TOKENS)
            .body(json!(spec))
            .decode()
            .await?;
        let body = JoinBody {
            listen_addr: self.addresses.listen(),
            advertise_addr: self.addresses.advertise_addr.clone(),
            remote_addrs,
            join_token: token.token,
            ..JoinBody::default()
        };
        let joined = machine
            .shell
            .client(None)
            .post("/swarm/join")
            .body(json!(body))
            .done()
            .await;

        // The token expires by itself if this fails.
        let _ = self
            .cluster
            .client
            .delete(format!("{TOKENS}/{}", token.id))
            .done()
            .await;
        joined.context("cannot join")
    }
}

/// Fails unless the machine can connect to all managers. A join would succeed through any one of them.
async fn check_reach(machine: &Candidate<'_>, managers: &[String]) -> anyhow::Result<()> {
    let mut command = vec!["shoal", "machine-step", "reach"];
    command.extend(managers.iter().map(String::as_str));
    let blocked = machine.shell.text(&command).await?;
    if !blocked.is_empty() {
        bail!(
            "{blocked}\nAllow that TCP port from this machine, on the manager and in the provider's firewall. If the \
             address is the wrong one, found the cluster with --advertise-addr."
        );
    }
    Ok(())
}

pub(super) async fn remove_remainder(cluster: &Context, remainder: &Node) -> anyhow::Result<()> {
    cluster
        .change_node(&remainder.id, |spec| {
            spec.role = Role::Worker.into_str().to_owned()
        })
        .await?;
    let remove = async || {
        cluster
            .client
            .delete(format!("/nodes/{}", remainder.id))
            .query("force", 1)
            .done()
            .await
    };
    eventually(
        READY_LIMIT,
        "cannot remove the node of an interrupted join",
        remove,
    )
    .await
}
