//! `compose ps`, which lists the containers of a project, and `compose ls`, which lists projects.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::bail;
use clap::Args;
use jiff::Timestamp;
use serde_json::{Value, json};
use shoal_cli_client::Filters;
use shoal_cli_client::look::Look as _;
use shoal_compose::machine::{Container, label};
use shoal_render::listing::{Listing, Row, row};
use shoal_render::output;

use super::Compose;
use super::scope::is_orphan;
use crate::commands::container::list::container_row;
use crate::parse::flags::Switch as _;

const STATES: [&str; 7] = [
    "created",
    "dead",
    "exited",
    "paused",
    "removing",
    "restarting",
    "running",
];

const CONTAINERS: Listing = Listing {
    headers: &[
        ("ID", "CONTAINER ID"),
        ("Name", "NAME"),
        ("Names", "NAMES"),
        ("Image", "IMAGE"),
        ("Command", "COMMAND"),
        ("Project", "PROJECT"),
        ("Service", "SERVICE"),
        ("CreatedAt", "CREATED AT"),
        ("RunningFor", "CREATED"),
        ("State", "STATE"),
        ("Status", "STATUS"),
        ("Health", "HEALTH"),
        ("ExitCode", "EXIT CODE"),
        ("Ports", "PORTS"),
        ("Labels", "LABELS"),
        ("Mounts", "MOUNTS"),
        ("Networks", "NETWORKS"),
    ],
    table: "{{.Name}}\t{{.Image}}\t{{.Command}}\t{{.Service}}\t{{.RunningFor}}\t{{.Status}}\t\
        {{.Ports}}",
    quiet: "{{.ID}}",
};

const PROJECTS: Listing = Listing {
    headers: &[
        ("Name", "NAME"),
        ("Status", "STATUS"),
        ("ConfigFiles", "CONFIG FILES"),
    ],
    table: "{{.Name}}\t{{.Status}}\t{{.ConfigFiles}}",
    quiet: "{{.Name}}",
};

/// List the containers of the project
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal compose ps -a --format '{{.Service}} {{.State}} {{.Health}}'")]
pub(super) struct PsArgs {
    /// Also show stopped containers, and those of 'compose run'
    #[arg(short, long)]
    all: bool,
    /// Filter output (status=STATE)
    #[arg(long, value_name = "NAME=VALUE")]
    filter: Vec<String>,
    /// Format output: table, json, or a Go template
    #[arg(long)]
    format: Option<String>,
    /// Don't truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Show containers whose services are not in the files (default: true)
    #[arg(long, true_or_false())]
    orphans: Option<bool>,
    /// Only display container IDs
    #[arg(short, long)]
    quiet: bool,
    /// Only display the names of the services
    #[arg(long)]
    services: bool,
    /// Show the containers in this state, such as running or exited
    #[arg(long, value_name = "STATE", value_parser = STATES)]
    status: Vec<String>,
    /// Services (default: all)
    #[arg(value_name = "SERVICE")]
    named: Vec<String>,
}

impl PsArgs {
    pub(super) async fn run(mut self, compose: &Compose<'_>) -> anyhow::Result<()> {
        for state in filter_values(&self.filter, "status")? {
            if !STATES.contains(&state) {
                bail!(
                    "invalid status {state:?}: expected one of {}",
                    STATES.join(", ")
                );
            }
            self.status.push(state.to_owned());
        }

        let scope = compose.scope(&self.named).await?;
        let mut containers = scope.containers;
        containers.retain(|one| self.shows(one));
        if let (Some(false), Some(project)) = (self.orphans, &scope.project) {
            containers.retain(|one| !is_orphan(project, one));
        }
        if self.services {
            let names = BTreeSet::from_iter(containers.iter().map(|one| &one.service));
            return names.into_iter().try_for_each(output::line);
        }

        let now = compose.context.now();
        let rows = containers
            .iter()
            .map(|one| service_row(one, self.no_trunc || self.quiet, now));
        CONTAINERS.print(self.format.as_deref(), self.quiet, rows.collect())
    }

    fn shows(&self, container: &Container) -> bool {
        match self.status.is_empty() {
            true => self.all || (container.is_running() && !container.is_one_off),
            false => self.status.contains(&container.state),
        }
    }
}

/// Returns the row of `shoal ps` with the fields that Docker's `compose ps` adds.
fn service_row(container: &Container, no_trunc: bool, now: Timestamp) -> Row {
    // The API's list has the health and the exit code only in texts such as `Exited (3) 1 hour ago`.
    let status = container.summary.text("Status");
    let detail = status.split(['(', ')']).nth(1).unwrap_or_default();
    let health = match detail {
        "healthy" | "unhealthy" => detail,
        "health: starting" => "starting",
        _ => "",
    };
    let publishers = container.summary.items("Ports").iter().map(publisher);

    let mut fields = container_row(&container.summary, no_trunc, now);
    fields.extend(row([
        ("Name", container.name.clone()),
        ("Project", container.label(label::PROJECT).to_owned()),
        ("Service", container.service.clone()),
        ("Health", health.to_owned()),
    ]));
    fields.insert(
        "ExitCode".to_owned(),
        detail.parse::<i64>().unwrap_or(0).into(),
    );
    fields.insert("Publishers".to_owned(), publishers.collect());
    fields
}

fn publisher(port: &Value) -> Value {
    json!({
        "URL": port.text("IP"),
        "TargetPort": port.number("PrivatePort"),
        "PublishedPort": port.number("PublicPort"),
        "Protocol": port.text("Type"),
    })
}

/// List the projects of this machine
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal compose ls -a")]
pub(super) struct LsArgs {
    /// Also show stopped projects
    #[arg(short, long)]
    all: bool,
    /// Filter output (name=PART)
    #[arg(long, value_name = "NAME=VALUE")]
    filter: Vec<String>,
    /// Format output: table, json, or a Go template
    #[arg(long)]
    format: Option<String>,
    /// Only display the names
    #[arg(short, long)]
    quiet: bool,
}

impl LsArgs {
    pub(super) async fn run(self, compose: &Compose<'_>) -> anyhow::Result<()> {
        let parts = filter_values(&self.filter, "name")?;
        let filters = Filters::default()
            .with("label", label::PROJECT)
            .with("label", label::CONFIG_HASH);
        let request = compose.context.client.get("/containers/json");
        let list = request
            .query_if("all", self.all)
            .filters(&filters)
            .json()
            .await?;

        let mut projects = BTreeMap::<String, Vec<Container>>::new();
        for container in list.items("").iter().cloned().map(Container::new) {
            let name = container.label(label::PROJECT).to_owned();
            if parts.is_empty() || parts.iter().any(|part| name.contains(part)) {
                projects.entry(name).or_default().push(container);
            }
        }

        let rows = Vec::from_iter(projects.iter().map(|(name, all)| project_row(name, all)));
        match self.format.as_deref() {
            // Docker prints one list here, and not a line for each row.
            Some("json") => output::exact_line(serde_json::to_string(&rows)?),
            format => PROJECTS.print(format, self.quiet, rows),
        }
    }
}

fn project_row(name: &str, containers: &[Container]) -> Row {
    let mut counts = BTreeMap::<&str, usize>::new();
    let mut files = Vec::new();
    for container in containers {
        *counts.entry(&container.state).or_default() += 1;
        for file in container.label(label::CONFIG_FILES).split_terminator(',') {
            if !files.contains(&file) {
                files.push(file);
            }
        }
    }

    let states = Vec::from_iter(
        counts
            .iter()
            .map(|(state, count)| format!("{state}({count})")),
    );
    row([
        ("Name", name.to_owned()),
        ("Status", states.join(", ")),
        ("ConfigFiles", files.join(",")),
    ])
}

/// Returns the values of `--filter` for a command whose only filter is `name`.
fn filter_values<'a>(flags: &'a [String], name: &str) -> anyhow::Result<Vec<&'a str>> {
    let mut values = Vec::new();
    for flag in flags {
        match flag.split_once('=') {
            Some((key, value)) if key == name => values.push(value),
            _ => bail!("invalid filter {flag:?}: expected {name}=VALUE"),
        }
    }
    Ok(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_gives_health_and_exit_code() {
        for (status, health, code) in [
            ("Up 2 hours", "", 0),
            ("Up 2 hours (Paused)", "", 0),
            ("Up 2 hours (unhealthy)", "unhealthy", 0),
            ("Up 1 second (health: starting)", "starting", 0),
            ("Exited (3) 1 hour ago", "", 3),
        ] {
            let container = Container::new(json!({"Status": status}));
            let row = service_row(&container, false, Timestamp::UNIX_EPOCH);
            assert_eq!(row["Health"], health);
            assert_eq!(row["ExitCode"], code);
        }
    }
}
