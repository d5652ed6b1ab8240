//! `compose logs`.
//!
//! ## Design notes
//! The daemon ends the stream of a log when its container exits. After a restart, `--follow` asks
//! for the lines behind the last timestamp that it has seen, so it neither loses nor repeats one.

mod printer;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Error};
use clap::Args;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use shoal_cli_client::look::Look as _;
use shoal_cli_client::status_of;
use shoal_cli_client::stream::{Documents, Source};
use shoal_compose::machine::Container;
use shoal_render::output;

use super::Compose;
use super::scope::{Scope, of_project};
use crate::commands::container::inspect;
use crate::parse::time;
use printer::Lines;
pub(super) use printer::{Printer, Style};

/// Show the output of services
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal compose logs -f --tail 20 web db")]
pub(super) struct LogsArgs {
    /// Follow the output, also of restarted and new containers, until no container runs
    #[arg(short, long)]
    follow: bool,
    /// Show only the replica with this number
    #[arg(long, value_name = "N", requires = "services")]
    index: Option<u32>,
    #[command(flatten)]
    style: Style,
    /// Show logs since a timestamp (2026-01-02T13:23:37Z) or a relative time (42m)
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Show logs before a timestamp (2026-01-02T13:23:37Z) or a relative time (42m)
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Number of lines to show from the end of each log
    #[arg(short = 'n', long, default_value = "all")]
    tail: String,
    /// Show timestamps
    #[arg(short, long)]
    timestamps: bool,
    /// Services (default: all)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

impl LogsArgs {
    pub(super) async fn run(mut self, compose: &Compose<'_>) -> anyhow::Result<()> {
        // Without a last line to continue from, a restart would bring the whole log.
        if self.tail == "0" {
            self.since = Some("0s".to_owned());
        }
        for text in self.since.iter_mut().chain(&mut self.until) {
            *text = time::instant(text, compose.context.now()).map_err(Error::msg)?;
        }

        let scope = compose.scope(&self.services).await?;
        for service in self.services.iter().filter(|_| self.index.is_some()) {
            scope.replica(service, self.index)?;
        }
        let printer = Printer::new(self.style, self.timestamps);
        let logs = Logs {
            compose,
            args: self,
            scope,
            printer,
        };

        let mut cursors = Cursors::new();
        for container in logs.scope.containers.iter().filter(|one| logs.shows(one)) {
            logs.printer.reserve(&container.short_name());
            cursors.insert(
                container.id.clone(),
                logs.cursor(container, &logs.args.tail),
            );
        }
        // With `--until`, the daemon ends the streams at that time.
        if logs.args.follow && logs.args.until.is_none() {
            return logs.follow(cursors).await;
        }
        logs.print_all(cursors).await
    }
}

/// The place in a container's log from which the next request reads.
struct Cursor {
    container: Container,
    /// A time in the API's format. `None` is the beginning of the log.
    since: Option<String>,
    tail: String,
}

/// By the ids of the containers.
type Cursors = BTreeMap<String, Cursor>;

struct Logs<'a> {
    compose: &'a Compose<'a>,
    args: LogsArgs,
    scope: Scope,
    printer: Printer,
}

impl Logs<'_> {
    fn shows(&self, container: &Container) -> bool {
        let service = &container.service;
        let is_selected = match self.args.services.as_slice() {
            [] => self.scope.project.is_none() || self.scope.services.contains_key(service),
            named => named.contains(service),
        };
        let has_index = self
            .args
            .index
            .is_none_or(|index| index == container.number);
        is_selected && has_index && !container.is_one_off
    }

    fn cursor(&self, container: &Container, tail: &str) -> Cursor {
        Cursor {
            container: container.clone(),
            since: self.args.since.clone(),
            tail: tail.to_owned(),
        }
    }

    /// Prints one log after the other, unless the streams stay open.
    async fn print_all(&self, cursors: Cursors) -> anyhow::Result<()> {
        let mut cursors = Vec::from_iter(cursors.into_values());
        cursors.sort_by_key(|one| (one.container.service.clone(), one.container.number));

        let limit = if self.args.follow { usize::MAX } else { 1 };
        let streams = futures::stream::iter(cursors).map(|cursor| self.print(cursor));
        let mut streams = streams.buffer_unordered(limit);
        while let Some(result) = streams.next().await {
            result?;
        }
        Ok(())
    }

    /// `idle` has the logs without an open stream.
    async fn follow(&self, mut idle: Cursors) -> anyhow::Result<()> {
        let mut events = self.events().await?;
        let mut documents = Documents::default();
        let mut known = BTreeSet::from_iter(idle.keys().cloned());
        // The logs that may have lines which no open stream will bring.
        let mut due = known.clone();
        let mut streams = FuturesUnordered::new();

        loop {
            let mut containers = self.compose.containers(&self.scope.name).await?;
            containers.retain(|one| self.shows(one));
            // A successor has a temporary name until shortly before its start.
            for container in containers.iter().filter(|one| one.state != "created") {
                if known.insert(container.id.clone()) {
                    idle.insert(container.id.clone(), self.cursor(container, "all"));
                    due.insert(container.id.clone());
                }
            }
            for (_, cursor) in idle.extract_if(.., |id, _| due.remove(id)) {
                streams.push(self.print(cursor));
            }

            let is_alive = |one: &Container| one.is_running() || !known.contains(&one.id);
            if streams.is_empty() && !containers.iter().any(is_alive) {
                // The event of a last short run may still be on its way.
                return self.print_all(idle).await;
            }

            tokio::select! {
                Some(cursor) = streams.next() => {
                    idle.extend(cursor?.map(|cursor| (cursor.container.id.clone(), cursor)));
                }
                chunk = events.chunk() => {
                    let chunk = chunk?.context("the daemon has closed the connection")?;
                    let events = documents.push(&chunk)?;
                    let starts = events.iter().filter(|event| event.text("Action") == "start");
                    due.extend(starts.map(|event| event.text("Actor.ID").to_owned()));
                }
            }
        }
    }

    async fn events(&self) -> anyhow::Result<Source> {
        let mut filters = of_project(&self.scope.name).with("type", "container");
        for action in ["start", "die", "stop", "destroy"] {
            filters.add("event", action);
        }
        let request = self.compose.context.client.get("/events").filters(&filters);
        Ok(Source::Body(request.send().await?.into_body()))
    }

    /// Prints a log until its stream ends. Returns the place behind its last line, or `None` if the
    /// log cannot be read.
    async fn print(&self, mut cursor: Cursor) -> anyhow::Result<Option<Cursor>> {
        let name = cursor.container.short_name();
        let (source, mut lines) = match Box::pin(self.open(&cursor)).await {
            Ok(opened) => opened,
            Err(error) => {
                match status_of(&error) {
                    // The container has been removed meanwhile.
                    Some(404 | 409) => {}
                    Some(501) => output::note(format!("WARNING: {name} keeps no log: {error}")),
                    _ => return Err(error),
                }
                return Ok(None);
            }
        };
        self.printer.copy_lines(&name, source, &mut lines).await?;

        "all".clone_into(&mut cursor.tail);
        if let Some(latest) = lines.latest {
            cursor.since = Some(time::show(latest.as_nanosecond() + 1));
        }
        Ok(Some(cursor))
    }

    async fn open(&self, cursor: &Cursor) -> anyhow::Result<(Source, Lines)> {
        let context = self.compose.context;
        let id = &cursor.container.id;
        let is_stamped = self.args.follow || self.args.timestamps;

        let _permit = self.compose.permits.acquire().await?;
        let tty = inspect(context, id).await?.truth("Config.Tty");
        let request = context.client.get(format!("/containers/{id}/logs"));
        let request = request
            .query_if("stdout", true)
            .query_if("stderr", true)
            .query_if("follow", self.args.follow)
            .query_if("timestamps", is_stamped)
            .query("tail", &cursor.tail)
            .query_some("since", cursor.since.as_ref())
            .query_some("until", self.args.until.as_ref());
        let source = Source::Body(request.send().await?.into_body());
        Ok((source, Lines::new(tty, is_stamped)))
    }
}
