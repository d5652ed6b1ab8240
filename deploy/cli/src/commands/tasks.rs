//! The table of tasks that `service ps` and `node ps` print.

pub(crate) mod data;

use std::collections::BTreeMap;

use clap::Args;
use jiff::Timestamp;
use shoal_api_types::{PortConfig, Service, Task};
use shoal_cli_client::Filters;
use shoal_cli_client::context::Context;
use shoal_render::human;
use shoal_render::human::capitalized;
use shoal_render::listing::{Listing, Row, row};
use shoal_render::order::natural;

pub(crate) const LISTING: Listing = Listing {
    headers: &[
        ("ID", "ID"),
        ("Name", "NAME"),
        ("Image", "IMAGE"),
        ("Node", "NODE"),
        ("DesiredState", "DESIRED STATE"),
        ("CurrentState", "CURRENT STATE"),
        ("Error", "ERROR"),
        ("Ports", "PORTS"),
    ],
    table: "{{.ID}}\t{{.Name}}\t{{.Image}}\t{{.Node}}\t{{.DesiredState}}\t{{.CurrentState}}\t\
        {{.Error}}\t{{.Ports}}",
    quiet: "{{.ID}}",
};

/// Flags that `service ps` and `node ps` share.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct TaskListFlags {
    /// Filter output (e.g., desired-state=running)
    #[arg(short, long, value_name = "NAME=VALUE")]
    pub(crate) filter: Vec<String>,
    /// Format output: table, json, or a Go template
    #[arg(long)]
    pub(crate) format: Option<String>,
    /// Do not map IDs to names
    #[arg(long)]
    pub(crate) no_resolve: bool,
    /// Do not truncate output
    #[arg(long)]
    pub(crate) no_trunc: bool,
    /// Only display task IDs
    #[arg(short, long)]
    pub(crate) quiet: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Names {
    services: BTreeMap<String, String>,
    nodes: BTreeMap<String, String>,
}

impl Names {
    /// Fetches the names of all services and nodes. If `no_resolve` is true, nothing is fetched and
    /// ids are shown instead of names.
    pub(crate) async fn fetch(context: &Context, no_resolve: bool) -> anyhow::Result<Self> {
        if no_resolve {
            return Ok(Self::default());
        }

        let services: Vec<Service> = context.client.get("/services").decode().await?;
        let services = services.into_iter().map(|one| (one.id, one.spec.name));
        let nodes = context.nodes().await?.into_iter();
        let nodes = nodes.map(|node| (node.id, node.description.hostname));
        Ok(Self {
            services: services.collect(),
            nodes: nodes.filter(|(_, name)| !name.is_empty()).collect(),
        })
    }

    /// Returns the name of a node, or the id if the name is unknown.
    pub(crate) fn node<'a>(&'a self, id: &'a str) -> &'a str {
        self.nodes.get(id).map_or(id, String::as_str)
    }

    /// Returns the name of a task: `<service>.<slot>`, or `<service>.<node id>` for a global
    /// service.
    pub(crate) fn task(&self, task: &Task) -> String {
        let service = task.service_id.as_str();
        let service = self.services.get(service).map_or(service, String::as_str);
        match task.slot {
            0 => format!("{service}.{}", task.node_id),
            slot => format!("{service}.{slot}"),
        }
    }
}

pub(crate) async fn fetch(context: &Context, filters: &Filters) -> anyhow::Result<Vec<Task>> {
    context.client.get("/tasks").filters(filters).decode().await
}

/// Fetches the tasks that match the filters and prints them.
pub(crate) async fn print(
    context: &Context,
    flags: &TaskListFlags,
    filters: &Filters,
) -> anyhow::Result<()> {
    let tasks = fetch(context, filters).await?;
    let names = Names::fetch(context, flags.no_resolve).await?;
    let format = flags.format.as_deref();
    let mut rows = rows(&tasks, &names, flags.no_trunc, context.now());
    if format.is_none_or(|format| format.is_empty() || format.starts_with("table")) {
        indent(&mut rows);
    }
    LISTING.print(format, flags.quiet, rows)
}

/// Marks the older tasks of each slot for a table.
fn indent(rows: &mut [Row]) {
    let mut before = None;
    for name in rows.iter_mut().filter_map(|row| row.get_mut("Name")) {
        if before.replace(name.clone()).as_ref() == Some(name) {
            *name = format!(" \\_ {}", name.as_str().unwrap_or_default()).into();
        }
    }
}

/// Returns the table rows of tasks, sorted by name. The newest task of a slot comes first.
pub(crate) fn rows(tasks: &[Task], names: &Names, no_trunc: bool, now: Timestamp) -> Vec<Row> {
    let mut named: Vec<(String, &Task)> =
        tasks.iter().map(|task| (names.task(task), task)).collect();
    named.sort_by(|(left_name, left), (right_name, right)| {
        natural(left_name)
            .cmp(&natural(right_name))
            .then_with(|| right.meta.created_at.cmp(&left.meta.created_at))
    });
    let row = |(name, task)| task_row(name, task, names, no_trunc, now);
    named.into_iter().map(row).collect()
}

fn task_row(name: String, task: &Task, names: &Names, no_trunc: bool, now: Timestamp) -> Row {
    let id = task.id.as_str();
    let image = match task.spec.image().split_once('@') {
        Some((name, _)) if !no_trunc => name,
        _ => task.spec.image(),
    };
    let ports = Vec::from_iter(task.status.port_status.ports.iter().map(port));
    let error = match task.status.err.as_str() {
        "" => String::new(),
        error => format!("\"{}\"", human::listed_text(error, 30, no_trunc)),
    };

    let since = human::since(&task.status.timestamp, now).to_lowercase();
    row([
        ("ID", human::listed_id(id, no_trunc)),
        ("Name", name),
        ("Image", image.to_owned()),
        ("Node", names.node(&task.node_id).to_owned()),
        ("DesiredState", capitalized(&task.desired_state)),
        (
            "CurrentState",
            format!("{} {since} ago", capitalized(&task.status.state)),
        ),
        ("Error", error),
        ("Ports", ports.join(",")),
    ])
}

fn port(port: &PortConfig) -> String {
    format!(
        "*:{}->{}/{}",
        port.published_port, port.target_port, port.protocol
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::typed;

    #[test]
    fn the_table_reads_as_dockers() {
        let names = Names {
            services: BTreeMap::from([("s1".to_owned(), "web".to_owned())]),
            nodes: BTreeMap::from([("n1".to_owned(), "m1".to_owned())]),
        };
        let task = |id: &str, slot: u64, state: &str, created: &str, error: &str| -> Task {
            typed(
                json!({"ID": id, "ServiceID": "s1", "NodeID": "n1", "Slot": slot, "CreatedAt": created, "DesiredState": "running",
                "Spec": {"ContainerSpec": {"Image": "web:1@sha256:00"}}, "Status": {"State": state, "Err": error, "Timestamp": "1970-01-01T00:16:40Z"}}),
            )
        };
        let tasks = [
            task("abcdefghijklmnop", 10, "running", "2", ""),
            task(
                "b",
                2,
                "failed",
                "1",
                "task: non-zero exit (1): the whole story",
            ),
            task("c", 2, "running", "2", ""),
        ];
        let now = Timestamp::from_second(1_010).unwrap();
        let mut rows = rows(&tasks, &names, false, now);
        assert_eq!(rows[1]["Name"], "web.2");
        indent(&mut rows);
        let table = LISTING.render(None, false, rows).unwrap();
        assert_eq!(
            table,
            "ID             NAME        IMAGE     NODE      DESIRED STATE   CURRENT STATE            ERROR                              PORTS\n\
             c              web.2       web:1     m1        Running         Running 10 seconds ago                                      \n\
             b               \\_ web.2   web:1     m1        Running         Failed 10 seconds ago    \"task: non-zero exit (1): the …\"   \n\
             abcdefghijkl   web.10      web:1     m1        Running         Running 10 seconds ago                                      \n"
        );
    }
}
