//! The connections to both clusters and to their machines.

use anyhow::{Context as _, bail, ensure};
use futures::future::try_join_all;
use serde::Deserialize;
use serde_json::Value;
use shoal_api_types::{Document, SwarmInfo, Volume};
use shoal_cli_client::context::Context;
use shoal_cli_client::ssh::shell::Shell;
use shoal_cli_client::{Client, is_not_found};
use shoal_proto::extension::ENCRYPTION_PORT;
use shoal_provision::import::{Cluster, Container, Journal, Machine, NodePair, Record, Survey};
use shoal_provision::is_ready;
use shoal_render::output;

use super::Import;
use crate::members;
use crate::members::Member;

pub(super) struct Swarms<'a> {
    pub(super) context: &'a Context,
    pub(super) args: &'a Import,
    /// The machines on which dockerd is a node of the swarm. The first one is Docker's manager.
    pub(super) hosts: Vec<Host>,
    pub(super) journal: Journal,
}

pub(super) struct Host {
    pub(super) node: NodePair,
    pub(super) shell: Shell,
    pub(super) docker: Client,
    pub(super) shoal: Client,
    docker_socket: String,
    docker_info: DaemonInfo,
    lost_defaults: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct DaemonInfo {
    swarm: SwarmInfo,
    security_options: Vec<String>,
}

impl DaemonInfo {
    fn remaps_users(&self) -> bool {
        self.security_options.iter().any(|one| one == "name=userns")
    }
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Volumes {
    volumes: Vec<Volume>,
}

impl Host {
    /// Returns `None` for a machine that is down, or whose dockerd is in no swarm.
    async fn open(member: Member, docker_socket: &str) -> anyhow::Result<Option<Self>> {
        if !is_ready(&member.node) {
            return Ok(None);
        }
        let hostname = member.node.description.hostname;
        let shell = member
            .shell
            .with_context(|| format!("cannot reach {hostname}"))?;

        let docker = shell.client(Some(docker_socket));
        let docker_info: DaemonInfo = match docker.get("/info").decode().await {
            Ok(info) => info,
            Err(error) => {
                output::note(format!("Docker does not answer on {hostname}: {error:#}"));
                return Ok(None);
            }
        };
        if docker_info.swarm.node_id.is_empty() {
            return Ok(None);
        }

        // A login may lead to another machine, whose volumes would then be taken for this node's.
        let shoal = shell.client(None);
        let own: DaemonInfo = shoal.get("/info").decode().await?;
        ensure!(
            own.swarm.node_id == member.node.id,
            "{} is not the machine of the node {hostname}: correct it with --login",
            shell.login()
        );
        let mut host = Self {
            node: NodePair {
                hostname,
                docker_id: docker_info.swarm.node_id.clone(),
                shoal_id: member.node.id,
            },
            shell,
            docker,
            shoal,
            docker_socket: docker_socket.to_owned(),
            docker_info,
            lost_defaults: Vec::new(),
        };
        host.compare_defaults().await;
        Ok(Some(host))
    }

    /// A failure is only a warning, because the import works without the comparison.
    async fn compare_defaults(&mut self) {
        match self.step(&["lost-defaults"], &[]).await {
            Ok(text) => {
                let text = String::from_utf8_lossy(&text);
                self.lost_defaults = text.lines().map(str::to_owned).collect();
            }
            Err(error) => output::note(format!(
                "WARNING: compare the options of both daemons on {} yourself, such as log-opts: {}",
                self.node.hostname,
                error.to_string().lines().next().unwrap_or_default()
            )),
        }
    }

    fn is_docker_manager(&self) -> bool {
        self.docker_info.swarm.control_available
    }

    /// Runs `shoal import-step` on the machine, and returns its output.
    pub(super) async fn step(&self, words: &[&str], input: &[u8]) -> anyhow::Result<Vec<u8>> {
        let start = ["shoal", "import-step", "--docker", &self.docker_socket];
        self.shell.run(&[&start, words].concat(), input).await
    }

    async fn journal(&self) -> anyhow::Result<Journal> {
        let text = self.step(&["read-journal"], &[]).await?;
        let journal = serde_json::from_slice(&text);
        journal.with_context(|| format!("cannot decode the journal of {}", self.node.hostname))
    }

    async fn machine(&self) -> anyhow::Result<Machine> {
        let docker_volumes: Volumes = self.docker.get("/volumes").decode().await?;
        let shoal_volumes: Volumes = self.shoal.get("/volumes").decode().await?;
        let shoal_info: DaemonInfo = self.shoal.get("/info").decode().await?;
        Ok(Machine {
            node: self.node.clone(),
            containers: containers(&self.docker).await?,
            docker_volumes: docker_volumes.volumes,
            shoal_volumes: shoal_volumes.volumes,
            remaps_differently: self.docker_info.remaps_users() != shoal_info.remaps_users(),
            lost_defaults: self.lost_defaults.clone(),
        })
    }
}

impl<'a> Swarms<'a> {
    pub(super) async fn open(context: &'a Context, args: &'a Import) -> anyhow::Result<Self> {
        let members = members::open(&context.client, &args.logins).await?;
        let hosts = members.into_iter();
        let hosts = try_join_all(hosts.map(|one| Host::open(one, &args.docker_socket))).await?;
        let mut hosts = Vec::from_iter(hosts.into_iter().flatten());
        hosts.sort_by_key(|host| (!host.is_docker_manager(), host.node.hostname.clone()));

        let managers = hosts.iter().filter(|host| host.is_docker_manager());
        let mut swarms = managers.map(|host| &host.docker_info.swarm.cluster);
        let Some(swarm) = swarms.next() else {
            bail!(
                "no machine of this cluster is a manager of a Docker swarm: add one with \
                 `shoal machine add`, or name dockerd's socket with --docker-socket"
            );
        };
        ensure!(
            swarms.all(|other| other.id == swarm.id),
            "the machines belong to several Docker swarms: import one swarm at a time"
        );
        let port = context.swarm().await?.info.data_path_port;
        ensure!(
            port != swarm.data_path_port,
            "Shoal and Docker both use UDP port {port} for overlay networks: create Shoal's \
             cluster with another --data-path-port"
        );

        let journals = try_join_all(hosts.iter().map(Host::journal)).await?;
        let journal = journals.into_iter().max_by_key(|journal| journal.serial);
        Ok(Self {
            context,
            args,
            hosts,
            journal: journal.unwrap_or_default(),
        })
    }

    pub(super) fn docker(&self) -> &Client {
        &self.hosts[0].docker
    }

    pub(super) fn host(&self, node: &NodePair) -> anyhow::Result<&Host> {
        let mut hosts = self.hosts.iter();
        let found = hosts.find(|host| host.node.shoal_id == node.shoal_id);
        found.with_context(|| format!("cannot reach Docker on {}", node.hostname))
    }

    pub(super) async fn survey(&self) -> anyhow::Result<Survey> {
        let docker = cluster(self.docker()).await;
        let mut docker = docker.context("cannot read Docker's swarm")?;
        add_hidden_networks(self.docker(), &mut docker).await?;

        let is_member = |host: &&Host| docker.nodes.iter().any(|one| one.id == host.node.docker_id);
        let hosts = self.hosts.iter().filter(is_member);
        let machines = try_join_all(hosts.map(Host::machine)).await?;

        let shoal = &self.context.client;
        let swarm = self.context.swarm().await?;
        let encryption_port = swarm.info.spec.labels.get(ENCRYPTION_PORT);
        Ok(Survey {
            docker,
            shoal: cluster(shoal).await?,
            machines,
            cluster_volumes: shoal.get("/shoal/v1/volumes").list().await?,
            is_encryption_port_taken: encryption_port.is_none_or(|port| port == "7946"),
        })
    }

    pub(super) async fn store(&mut self, record: &Record) -> anyhow::Result<()> {
        self.journal.put(record.clone());
        self.save().await
    }

    /// Specs may hold passwords, so only the machines that have them already get the journal.
    pub(super) async fn save(&mut self) -> anyhow::Result<()> {
        self.journal.serial += 1;
        let text = serde_json::to_vec_pretty(&self.journal)?;
        for host in self.hosts.iter().filter(|host| host.is_docker_manager()) {
            let saved = host.step(&["write-journal"], &text).await;
            saved.with_context(|| format!("cannot save the journal on {}", host.node.hostname))?;
        }
        Ok(())
    }
}

pub(super) async fn containers(daemon: &Client) -> anyhow::Result<Vec<Container>> {
    daemon.get("/containers/json").query("all", 1).list().await
}

pub(super) async fn cluster(manager: &Client) -> anyhow::Result<Cluster> {
    let services: Vec<Value> = manager.get("/services").list().await?;
    let services = services.into_iter().map(Document::new);
    Ok(Cluster {
        services: services.collect::<Result<_, _>>()?,
        nodes: manager.get("/nodes").list().await?,
        tasks: manager.get("/tasks").list().await?,
        networks: manager.get("/networks").list().await?,
        secrets: manager.get("/secrets").list().await?,
        configs: manager.get("/configs").list().await?,
    })
}

/// The swarm has its own ids for `host` and `bridge`, which dockerd does not list.
async fn add_hidden_networks(manager: &Client, docker: &mut Cluster) -> anyhow::Result<()> {
    for name in ["host", "bridge"] {
        let request = manager.get(format!("/networks/{name}"));
        match request.query("scope", "swarm").decode().await {
            Ok(network) => docker.networks.push(network),
            Err(error) if is_not_found(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
