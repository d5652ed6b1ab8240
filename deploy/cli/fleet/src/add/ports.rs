//! Checks the cluster's ports between the machines, before any of them is installed.
//!
//! ## Design notes
//! The newcomers knock at each other and at the members' TCP ports, and the manager that answers knocks at the
//! newcomers. The kernels of the members hold their UDP ports, so only the doctor can check these, after the join.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use anyhow::{Context as _, ensure};
use serde_json::json;
use shoal_api_types::Node;
use shoal_cli_client::context::Context;
use shoal_cli_client::ssh::shell::Session;
use shoal_cli_client::status_of;
use shoal_doctor::firewall::Opening;
use shoal_doctor::knock::{self, Knocks, Listening, Machine};
use shoal_proto::extension::ENCRYPTION_PORT;
use shoal_proto::network::encryption::DEFAULT_PORT;
use shoal_proto::object::host_network::IMAGE_PORT;
use shoal_provision::add::{Action, Role};
use shoal_provision::{is_reachable, is_ready, name_of};
use shoal_render::output;
use tokio::io::AsyncBufReadExt as _;

use super::Addition;
use super::prepare::Candidate;
use crate::board::{all_of, side_by_side};

const DATA_PATH_PORT: u16 = 4789;
/// Seconds after which a listener frees its ports, if the client has fallen silent.
const LISTEN_LIMIT_S: &str = "600";

/// An order, with the TCP addresses that have accepted no connection.
type Trial = (Knocks, Vec<SocketAddr>);

/// The cluster that the machines are about to join.
#[derive(Default)]
struct Site {
    nodes: Vec<Node>,
    managers: Vec<String>,
    /// Empty before a restore, whose state has the ports.
    udp: BTreeSet<u16>,
    /// The data path port, if all networks are encrypted. It may be closed, but a cure opens it, as the doctor's does.
    unused_udp: Option<u16>,
}

/// A newcomer whose program listens until the session's input ends.
struct Listener<'a> {
    candidate: &'a Candidate<'a>,
    program: &'a str,
    session: Session,
    ports: Listening,
}

/// Fails with one cure for each machine whose ports are closed. `encryption_port` replaces the default of a new
/// cluster.
pub(super) async fn check(
    addition: &Addition<'_>,
    cluster: &Context,
    candidates: &[Candidate<'_>],
    actions: &[Action],
    encryption_port: Option<u16>,
) -> anyhow::Result<()> {
    let is_founded = actions[0] == Action::Found;
    // A member whose daemon is stopped only seems to found a cluster.
    if candidates.iter().all(Candidate::is_member) || is_founded && candidates[0].is_member() {
        return Ok(());
    }
    let mut site = match is_founded {
        true => Site::planned(addition, encryption_port),
        false => Site::of(cluster).await?,
    };

    let mut listeners = Vec::new();
    for (candidate, action) in candidates.iter().zip(actions) {
        if candidate.is_member() {
            continue;
        }
        let started = Listener::start(addition, &site, candidate, *action).await;
        let Some(listener) = candidate.row.settle(started)? else {
            output::note("WARNING: this release cannot check the ports before the machines join");
            return Ok(());
        };
        if *action == Action::Found {
            let manager = listener
                .ports
                .addr
                .map(|addr| SocketAddr::new(addr, addition.addresses.port));
            site.managers.extend(manager.map(|addr| addr.to_string()));
        }
        listeners.push(listener);
    }

    let mut machines = Vec::from_iter(listeners.iter().map(Listener::machine));
    let mut trials = Vec::new();
    if !is_founded {
        trials.extend(knock_from_manager(cluster, Knocks::at(&machines, "a manager")).await?);
    }
    machines.extend(site.members(&listeners[0].ports));
    let knocks = listeners.iter().map(|listener| listener.knock(&machines));
    trials.extend(all_of(side_by_side(knocks).await)?);
    for (listener, machine) in listeners.into_iter().zip(&mut machines) {
        let heard = listener.session.finish(tokio::io::empty()).await?;
        machine.heard = serde_json::from_slice(&heard).context("cannot check the ports")?;
    }

    let findings = knock::check(&machines, &trials, &site.opening(addition, &machines));
    ensure!(
        findings.is_empty(),
        "{}\nNothing was installed. Open the ports, also in the provider's firewall, and repeat the command. If an \
         address is the wrong one, use --advertise-addr.",
        shoal_render::findings::describe(&findings)
    );
    Ok(())
}

/// Returns `None` if the manager's release cannot knock.
async fn knock_from_manager(cluster: &Context, knocks: Knocks) -> anyhow::Result<Option<Trial>> {
    let request = cluster.client.post("/shoal/v1/doctor/knock");
    match request.body(json!(knocks)).decode().await {
        Ok(failed) => Ok(Some((knocks, failed))),
        Err(error) if status_of(&error) == Some(404) => Ok(None),
        Err(error) => Err(error.context("cannot check the ports")),
    }
}

impl Site {
    fn planned(addition: &Addition<'_>, encryption_port: Option<u16>) -> Self {
        if addition.restore.is_some() {
            return Self::default();
        }
        let data_path_port = data_path_port(addition.addresses.data_path_port.unwrap_or(0));
        Self {
            udp: BTreeSet::from([data_path_port, encryption_port.unwrap_or(DEFAULT_PORT)]),
            unused_udp: Some(data_path_port),
            ..Self::default()
        }
    }

    async fn of(cluster: &Context) -> anyhow::Result<Self> {
        let swarm = cluster.swarm().await?;
        let label = swarm.info.spec.labels.get(ENCRYPTION_PORT);
        let encryption_port = label.and_then(|text| text.parse().ok());
        let data_path_port = data_path_port(swarm.info.data_path_port);
        let is_encrypted = cluster.encrypts_all_networks().await?;

        let nodes = cluster.nodes().await?;
        let managers = nodes.iter().filter_map(manager_addr);
        Ok(Self {
            managers: managers.map(|addr| addr.to_string()).collect(),
            udp: BTreeSet::from([data_path_port, encryption_port.unwrap_or(DEFAULT_PORT)]),
            unused_udp: is_encrypted.then_some(data_path_port),
            nodes,
        })
    }

    /// The members name no firewalls, so their cures take them for those of a `newcomer`.
    fn members(&self, newcomer: &Listening) -> Vec<Machine> {
        let mut members = Vec::new();
        for node in self.nodes.iter().filter(|node| is_ready(node)) {
            let manager = manager_addr(node);
            let ports = Listening {
                addr: manager
                    .map(|addr| addr.ip())
                    .or_else(|| node.status.addr.parse().ok()),
                tcp: manager
                    .iter()
                    .map(SocketAddr::port)
                    .chain([IMAGE_PORT])
                    .collect(),
                udp: BTreeSet::new(),
                firewalls: newcomer.firewalls.clone(),
            };
            members.push(Machine {
                name: name_of(node).to_owned(),
                ports,
                ..Machine::default()
            });
        }
        members
    }

    fn opening(&self, addition: &Addition<'_>, machines: &[Machine]) -> Opening {
        let mut opening = Opening {
            tcp: BTreeSet::from([addition.addresses.port, IMAGE_PORT]),
            udp: self.udp.clone(),
            ..Opening::default()
        };
        for machine in machines {
            opening.nodes.extend(machine.ports.addr);
            opening.tcp.extend(&machine.ports.tcp);
        }
        for node in &self.nodes {
            opening
                .nodes
                .extend(node.status.addr.parse::<IpAddr>().ok());
        }
        opening
    }
}

/// Returns the cluster port of a manager that the leader reaches.
fn manager_addr(node: &Node) -> Option<SocketAddr> {
    let status = node
        .manager_status
        .as_ref()
        .filter(|_| is_reachable(node))?;
    status.addr.parse().ok()
}

/// In the API, 0 stands for the default.
fn data_path_port(number: u32) -> u16 {
    let port = u16::try_from(number).ok().filter(|port| *port != 0);
    port.unwrap_or(DATA_PATH_PORT)
}

impl<'a> Listener<'a> {
    /// Returns `None` if the program's release has no such step.
    async fn start(
        addition: &Addition<'_>,
        site: &Site,
        candidate: &'a Candidate<'a>,
        action: Action,
    ) -> anyhow::Result<Option<Self>> {
        let addresses = &addition.addresses;
        let mut options = vec![
            format!("--tcp={IMAGE_PORT}"),
            format!("--advertise-addr={}", addresses.advertise_addr),
        ];
        let needed = site
            .udp
            .iter()
            .filter(|port| site.unused_udp != Some(**port));
        options.extend(needed.map(|port| format!("--udp={port}")));
        options.extend(site.managers.iter().map(|addr| format!("--manager={addr}")));
        if action != Action::Join(Role::Worker) {
            options.push(format!("--tcp={}", addresses.port));
        }
        if addresses.advertise_addr.is_empty() {
            let arrival = candidate
                .shell
                .master
                .address
                .filter(|addr| !addr.is_loopback());
            options.extend(arrival.map(|addr| format!("--guess={addr}")));
        }

        candidate.row.say("checking the ports");
        let program = candidate.program(&addition.release)?;
        let mut command = vec!["timeout", LISTEN_LIMIT_S, program, "machine-step", "listen"];
        command.extend(options.iter().map(String::as_str));
        let mut session = candidate.shell.start(&command).await?;
        let mut line = String::new();
        if session.output.read_line(&mut line).await? == 0 {
            return Ok(None);
        }
        Ok(Some(Self {
            candidate,
            program,
            session,
            ports: serde_json::from_str(&line).context("cannot check the ports")?,
        }))
    }

    fn machine(&self) -> Machine {
        Machine {
            name: self.candidate.shell.login().to_string(),
            ports: self.ports.clone(),
            ..Machine::default()
        }
    }

    async fn knock(&self, machines: &[Machine]) -> anyhow::Result<Trial> {
        let shell = &self.candidate.shell;
        let knocks = Knocks::at(machines, &shell.login().to_string());
        let order = serde_json::to_vec(&knocks)?;
        let answer = shell
            .run(&[self.program, "machine-step", "knock"], &order)
            .await;
        let answer = self.candidate.row.settle(answer)?;
        let failed = serde_json::from_slice(&answer).context("cannot check the ports")?;
        Ok((knocks, failed))
    }
}
