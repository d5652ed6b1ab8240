//! The `node` command: shows and changes the nodes of the cluster.

pub(crate) mod drain;
mod stats;
pub(crate) mod targets;

use anyhow::bail;
use clap::{Args, Subcommand};
use shoal_api_types::{Document, Info, Labels, Node};
use shoal_cli_client::context::Context;
use shoal_cli_client::{Filters, escape};
use shoal_proto::level::release_of;
use shoal_render::exit::Failures;
use shoal_render::human::{binary_size, capitalized, printable, printable_json};
use shoal_render::listing::{Listing, Row, row};
use shoal_render::order::natural;
use shoal_render::output;

use super::tasks::{self, TaskListFlags};
use crate::parse::pair;

const LISTING: Listing = Listing {
    headers: &[
        ("ID", "ID"),
        ("Self", ""),
        ("Hostname", "HOSTNAME"),
        ("Status", "STATUS"),
        ("Availability", "AVAILABILITY"),
        ("ManagerStatus", "MANAGER STATUS"),
        ("EngineVersion", "ENGINE VERSION"),
        ("TLSStatus", "TLS STATUS"),
        ("Release", "RELEASE"),
        ("Level", "LEVEL"),
        ("Suspect", "SUSPECT"),
        ("Problems", "PROBLEMS"),
    ],
    table: "{{.ID}} {{if .Self}}*{{else}} {{ end }}\t{{.Hostname}}\t{{.Status}}\t\
        {{.Availability}}\t{{.ManagerStatus}}\t{{.EngineVersion}}",
    quiet: "{{.ID}}",
};

/// Manage Swarm nodes
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal node ls
  shoal node drain w1")]
pub(crate) struct NodeArgs {
    #[command(subcommand)]
    command: NodeCommand,
}

#[derive(Debug, Subcommand)]
enum NodeCommand {
    Demote(RoleArgs),
    Drain(drain::DrainArgs),
    Inspect(InspectArgs),
    #[command(alias = "list")]
    Ls(ListArgs),
    Promote(PromoteArgs),
    Ps(PsArgs),
    #[command(alias = "remove")]
    Rm(RmArgs),
    Stats(stats::StatsArgs),
    Update(UpdateArgs),
}

/// Demote one or more nodes from manager in the swarm
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal node demote m3")]
struct RoleArgs {
    /// Node names or IDs
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
}

/// Promote one or more nodes to manager in the swarm
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal node promote w1")]
struct PromoteArgs {
    /// Node names or IDs
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
}

/// Display detailed information on one or more nodes
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal node inspect --pretty self")]
struct InspectArgs {
    /// Format output: json, or a Go template
    #[arg(short, long)]
    format: Option<String>,
    /// Print the information in a human-friendly format
    #[arg(long)]
    pretty: bool,
    /// Nodes; self is the node of the daemon
    #[arg(required = true, value_name = "self|NODE")]
    nodes: Vec<String>,
}

/// List nodes in the swarm
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal node ls --filter role=manager
  shoal node ls --format '{{.Hostname}} {{.Release}}'")]
struct ListArgs {
    /// Filter output (e.g., role=manager)
    #[arg(short, long, value_name = "NAME=VALUE")]
    filter: Vec<String>,
    /// Format output: table, json, or a Go template
    #[arg(long)]
    format: Option<String>,
    /// Only display IDs
    #[arg(short, long)]
    quiet: bool,
}

/// List tasks running on one or more nodes, defaults to current node
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal node ps w1")]
struct PsArgs {
    #[command(flatten)]
    flags: TaskListFlags,
    /// Node names or IDs
    #[arg(value_name = "NODE", default_value = "self")]
    nodes: Vec<String>,
}

/// Remove one or more nodes from the swarm
#[derive(Debug, Args)]
#[command(
    after_help = "Only a node that is down or has left can be removed without --force.

Example:
  shoal node rm w2"
)]
struct RmArgs {
    /// Force remove a node from the swarm
    #[arg(short, long)]
    force: bool,
    /// Node names or IDs
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
}

/// Update a node
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal node update --availability drain w1      move the node's tasks to other nodes
  shoal node update --label-add zone=b w1")]
struct UpdateArgs {
    /// Availability of the node ("active", "pause", "drain")
    #[arg(long, ignore_case = true, value_parser = ["active", "pause", "drain"])]
    availability: Option<String>,
    /// Role of the node ("worker", "manager")
    #[arg(long, ignore_case = true, value_parser = ["worker", "manager"])]
    role: Option<String>,
    /// Add or update a node label (key=value)
    #[arg(long, value_name = "KEY=VALUE")]
    label_add: Vec<String>,
    /// Remove a node label if it exists
    #[arg(long, value_name = "KEY")]
    label_rm: Vec<String>,
    /// Node name or ID
    node: String,
}

impl NodeArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        match self.command {
            NodeCommand::Demote(args) => set_role(context, &args.nodes, "worker").await,
            NodeCommand::Promote(args) => set_role(context, &args.nodes, "manager").await,
            NodeCommand::Drain(args) => args.run(context).await,
            NodeCommand::Inspect(args) => args.run(context).await,
            NodeCommand::Ls(args) => args.run(context).await,
            NodeCommand::Ps(args) => args.run(context).await,
            NodeCommand::Rm(args) => args.run(context).await,
            NodeCommand::Stats(args) => args.run(context).await,
            NodeCommand::Update(args) => args.run(context).await,
        }
    }
}

/// Replaces the name `self` with the id of the daemon's node. Returns other names unchanged.
async fn reference(context: &Context, name: &str) -> anyhow::Result<String> {
    if name != "self" {
        return Ok(name.to_owned());
    }
    let info = context.info().await?;
    match info.swarm.node_id.as_str() {
        "" => bail!(
            "This node is not a swarm manager. Use \"shoal swarm init\" or \"shoal swarm join\" \
             to connect this node to swarm and try again."
        ),
        id => Ok(id.to_owned()),
    }
}

async fn node(context: &Context, name: &str) -> anyhow::Result<Document<Node>> {
    context.node(&reference(context, name).await?).await
}

/// Lets a drained or paused node take tasks again.
pub(crate) async fn activate(context: &Context, name: &str) -> anyhow::Result<()> {
    context
        .change_node(&reference(context, name).await?, |spec| {
            spec.availability = "active".to_owned()
        })
        .await
}

async fn set_role(context: &Context, names: &[String], role: &str) -> anyhow::Result<()> {
    let mut failures = Failures::default();
    for name in names {
        let change = async {
            let node = node(context, name).await?;
            if node.spec.role == role {
                return output::line(format!("Node {name} is already a {role}."));
            }
            let mut spec = node.spec.clone();
            spec.role = role.to_owned();
            context.update_node(&node, spec).await?;
            let done = if role == "manager" {
                "promoted to a manager"
            } else {
                "demoted"
            };
            output::line(format!("Node {name} {done} in the swarm."))
        };
        failures.keep(change.await);
    }

    failures.finish()
}

impl InspectArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        let mut failures = Failures::default();
        let mut nodes = Vec::new();
        for name in &self.nodes {
            let json = async {
                context
                    .object("nodes", &reference(context, name).await?)
                    .await
            };
            nodes.extend(failures.keep(json.await));
        }
        if self.pretty || self.format.as_deref() == Some("pretty") {
            for node in nodes {
                let node = Document::<Node>::new(printable_json(&node, printable))?;
                output::text(pretty(&node))?;
            }
        } else {
            output::inspected(self.format.as_deref(), &nodes)?;
        }
        failures.finish()
    }
}

impl ListArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        let mut nodes: Vec<Node> = context
            .client
            .get("/nodes")
            .filters(&Filters::parse(&self.filter)?)
            .list()
            .await?;
        let info = context.info().await?;
        nodes.sort_by_cached_key(|node| natural(&node.description.hostname));
        output::exact_text(self.render(&nodes, &info).map_err(anyhow::Error::msg)?)
    }

    /// The default table is docker's, and gains a column while a node has problems.
    fn render(&self, nodes: &[Node], info: &Info) -> Result<String, String> {
        let rows = nodes.iter().map(|node| node_row(node, info)).collect();
        let is_default = !self.quiet && matches!(self.format.as_deref(), None | Some("" | "table"));
        if is_default && nodes.iter().any(|node| !node.problems.is_empty()) {
            let format = format!("table {}\t{{{{.Problems}}}}", LISTING.table);
            return LISTING.render(Some(&format), false, rows);
        }
        LISTING.render(self.format.as_deref(), self.quiet, rows)
    }
}

fn problems(node: &Node) -> Vec<&str> {
    let all = node.problems.iter();
    all.map(|problem| problem.message.as_str()).collect()
}

fn node_row(node: &Node, info: &Info) -> Row {
    let manager = match &node.manager_status {
        Some(manager) if manager.leader => "Leader".to_owned(),
        Some(manager) => capitalized(&manager.reachability),
        None => String::new(),
    };

    let root = &info.swarm.cluster.tls_info.trust_root;
    let tls = match node.description.tls_info.trust_root.as_str() {
        "" => "Unknown",
        theirs if theirs == root => "Ready",
        _ => "Needs Rotation",
    };

    let level = node.level.map(u64::from);
    let release = level.map(|level| release_of(level).unwrap_or("newer"));
    let mut row = row([
        ("ID", node.id.clone()),
        ("Hostname", node.description.hostname.clone()),
        ("Status", capitalized(&node.status.state)),
        ("Availability", capitalized(&node.spec.availability)),
        ("ManagerStatus", manager),
        (
            "EngineVersion",
            node.description.engine.engine_version.clone(),
        ),
        ("TLSStatus", tls.to_owned()),
        ("Release", release.unwrap_or_default().to_owned()),
        (
            "Level",
            level.map(|level| level.to_string()).unwrap_or_default(),
        ),
        ("Problems", problems(node).join("; ")),
    ]);
    let is_suspect = node
        .problems
        .iter()
        .any(|problem| problem.kind == "suspect");
    row.insert("Suspect".to_owned(), is_suspect.into());
    row.insert("Self".to_owned(), (node.id == info.swarm.node_id).into());
    row
}

impl PsArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        let mut filters = Filters::parse(&self.flags.filter)?;
        let mut failures = Failures::default();
        for name in &self.nodes {
            if let Some(node) = failures.keep(node(context, name).await) {
                filters.add("node", &node.id);
            }
        }
        if filters.has("node") {
            tasks::print(context, &self.flags, &filters).await?;
        }
        failures.finish()
    }
}

impl RmArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        let mut failures = Failures::default();
        for name in &self.nodes {
            let request = context
                .client
                .delete(format!("/nodes/{}", escape(name)))
                .query_if("force", self.force);
            let removal = async {
                let node = context.node(name).await?;
                targets::announce(context, &node).await;
                request.done().await.map(|()| node)
            };
            if let Some(node) = failures.keep(removal.await) {
                output::line(name)?;
                let lost = tasks::data::lost_with(context, &node.id).await;
                output::warnings(&lost.unwrap_or_else(|error| {
                    vec![format!("cannot list the node's volumes: {error:#}")]
                }));
            }
        }
        failures.finish()
    }
}

impl UpdateArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        let node = node(context, &self.node).await?;
        let mut spec = node.spec.clone();
        if let Some(availability) = &self.availability {
            spec.availability = availability.to_lowercase();
        }
        if let Some(role) = &self.role {
            spec.role = role.to_lowercase();
        }
        for key in &self.label_rm {
            if spec.labels.remove(key).is_none() {
                bail!("key {key} doesn't exist in node's labels");
            }
        }
        spec.labels.extend(pair::labels(&self.label_add));

        if spec.availability == "drain" {
            tasks::data::announce_drain(context, &node, false).await?;
        }
        context.update_node(&node, spec).await?;
        output::line(&self.node)
    }
}

fn pretty(node: &Node) -> String {
    let labels = |labels: &Labels| {
        labels
            .iter()
            .map(|(key, value)| format!(" - {key}={value}\n"))
            .collect::<String>()
    };

    let description = &node.description;
    let mut text = format!("ID:\t\t\t{}\n", node.id);
    if !node.spec.labels.is_empty() {
        text.push_str(&format!("Labels:\n{}", labels(&node.spec.labels)));
    }

    text.push_str(&format!(
        "Hostname:\t\t{}\nJoined at:\t\t{}\nStatus:\n",
        description.hostname, node.meta.created_at
    ));
    text.push_str(&format!(
        " State:\t\t\t{}\n",
        capitalized(&node.status.state)
    ));
    if !node.status.message.is_empty() {
        text.push_str(&format!(" Message:\t\t{}\n", node.status.message));
    }
    for problem in problems(node) {
        text.push_str(&format!(" Problem:\t\t{problem}\n"));
    }

    text.push_str(&format!(
        " Availability:\t\t{}\n Address:\t\t{}\n",
        capitalized(&node.spec.availability),
        node.status.addr
    ));
    if let Some(manager) = &node.manager_status {
        let leader = if manager.leader { "Yes" } else { "No" };
        let address = &manager.addr;
        let raft = capitalized(&manager.reachability);
        text.push_str(&format!(
            "Manager Status:\n Address:\t\t{address}\n Raft Status:\t\t{raft}\n Leader:\t\t\
             {leader}\n"
        ));
    }

    let system = &description.platform.os;
    let machine = &description.platform.architecture;
    text.push_str(&format!(
        "Platform:\n Operating System:\t{system}\n Architecture:\t\t{machine}\n"
    ));
    let cpus = description.resources.nano_cpus / 1_000_000_000;
    text.push_str(&format!(
        "Resources:\n CPUs:\t\t\t{cpus}\n Memory:\t\t{}\n",
        binary_size(description.resources.memory_bytes)
    ));
    text.push_str(&format!(
        "Engine Version:\t\t{}\n",
        description.engine.engine_version
    ));
    if !description.engine.labels.is_empty() {
        text.push_str(&format!(
            "Engine Labels:\n{}",
            labels(&description.engine.labels)
        ));
    }

    text
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::typed;

    #[test]
    fn the_table_reads_as_dockers() {
        let node = |id: &str, name: &str, manager: Value| {
            json!({"ID": id, "Spec": {"Availability": "active"}, "Status": {"State": "ready"}, "ManagerStatus": manager,
                "Description": {"Hostname": name, "Engine": {"EngineVersion": "28.5.2"}}})
        };
        let info = typed(json!({"Swarm": {"NodeID": "aaaaaaaaaaaaaaaaaaaaaaaaa"}}));
        let nodes = [
            node(
                "aaaaaaaaaaaaaaaaaaaaaaaaa",
                "m1",
                json!({"Leader": true, "Reachability": "reachable"}),
            ),
            node("bbbbbbbbbbbbbbbbbbbbbbbbb", "w1", Value::Null),
        ]
        .map(typed::<Node>);
        let table = LISTING
            .render(
                None,
                false,
                nodes.iter().map(|node| node_row(node, &info)).collect(),
            )
            .unwrap();
        assert_eq!(
            table,
            "ID                            HOSTNAME   STATUS    AVAILABILITY   MANAGER STATUS   ENGINE VERSION\n\
             aaaaaaaaaaaaaaaaaaaaaaaaa *   m1         Ready     Active         Leader           28.5.2\n\
             bbbbbbbbbbbbbbbbbbbbbbbbb     w1         Ready     Active                          28.5.2\n"
        );
    }

    #[test]
    fn nulls_and_unknown_states_are_shown() {
        let info = typed(json!({"Swarm": {"Cluster": null, "Warnings": null}}));
        let node = typed(json!({"Spec": {"Labels": null}, "Status": {"State": "asleep"}}));
        assert_eq!(node_row(&node, &info)["Status"], "Asleep");
    }

    #[test]
    fn the_level_of_a_node_tells_its_release() {
        let (own, _) = env!("CARGO_PKG_VERSION").rsplit_once('.').unwrap();
        let levels = [None, Some(3), Some(shoal_proto::level::LEVEL), Some(99)];
        for (level, release) in levels.into_iter().zip(["", "0.3", own, "newer"]) {
            assert_eq!(
                node_row(&typed(json!({"Level": level})), &Info::default())["Release"],
                release
            );
        }
    }
}
