//! Follows the containers of `compose up` in the foreground: their output, exits and restarts.
//!
//! ## Design notes
//! The monitor attaches to a container before its start, so it gets all output with every log
//! driver. The daemon or another command begins the later runs, and their output comes from the log.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::anyhow;
use futures::future::{LocalBoxFuture, try_join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use serde_json::{Value, json};
use shoal_cli_client::look::Look as _;
use shoal_cli_client::stream::{Documents, Source};
use shoal_cli_client::{is_not_found, status_of};
use shoal_compose::Project;
use shoal_compose::machine::{Container, label};
use shoal_render::output;
use tokio::sync::watch;

use super::Compose;
use super::logs::Printer;
use super::scope::of_project;
use crate::commands::container::body::Attached;
use crate::commands::container::inspect;
use crate::commands::container::run::attach_to;

/// Prints the output of one run of a container.
type Output<'a> = LocalBoxFuture<'a, anyhow::Result<()>>;

#[derive(Debug, Clone)]
pub(super) struct Exit {
    pub(super) service: String,
    pub(super) code: i32,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    /// The container is about to start.
    #[default]
    Expected,
    /// The container runs, or will restart.
    Running,
    Ended,
}

#[derive(Debug, Clone, Default)]
struct Followed {
    service: String,
    phase: Phase,
    ran_before: bool,
    /// A stream is open for the next run.
    is_attached: bool,
    open_streams: usize,
    /// The daemon's time of the last exit. The log up to this time has been shown.
    exit_nanos: i64,
}

#[derive(Debug, Default)]
pub(super) struct Activity {
    /// By their ids.
    containers: BTreeMap<String, Followed>,
    /// The first exit of each service with each code, in the order of time.
    pub(super) exits: Vec<Exit>,
}

impl Activity {
    /// Returns the service of each container that runs or is about to start.
    pub(super) fn services(&self) -> impl Iterator<Item = &str> {
        let active = self
            .containers
            .values()
            .filter(|one| one.phase != Phase::Ended);
        active.map(|one| one.service.as_str())
    }

    /// Returns whether a container does not run, and all its output has been printed.
    pub(super) fn is_quiet(&self, id: &str) -> bool {
        self.containers.get(id).is_none_or(|one| {
            one.phase != Phase::Running && (one.open_streams == 0 || one.is_attached)
        })
    }

    fn add_exit(&mut self, service: &str, code: i32) {
        if !self
            .exits
            .iter()
            .any(|exit| exit.service == service && exit.code == code)
        {
            let service = service.to_owned();
            self.exits.push(Exit { service, code });
        }
    }
}

pub(super) struct Monitor<'a> {
    compose: &'a Compose<'a>,
    project: &'a Project,
    /// The services whose output is printed.
    shown: BTreeSet<String>,
    printer: Printer,
    activity: watch::Sender<Activity>,
}

impl<'a> Monitor<'a> {
    pub(super) fn new(
        compose: &'a Compose<'a>,
        project: &'a Project,
        shown: BTreeSet<String>,
        printer: Printer,
    ) -> Self {
        let activity = watch::Sender::default();
        Self {
            compose,
            project,
            shown,
            printer,
            activity,
        }
    }

    pub(super) async fn until(&self, is_done: &dyn Fn(&Activity) -> bool) {
        let _never_closed = self.activity.subscribe().wait_for(is_done).await.is_ok();
    }

    pub(super) fn exits(&self) -> Vec<Exit> {
        self.activity.borrow().exits.clone()
    }

    /// Returns whether a container was already running at [`Self::attach`].
    pub(super) fn ran_before(&self, id: &str) -> bool {
        self.activity
            .borrow()
            .containers
            .get(id)
            .is_some_and(|one| one.ran_before)
    }

    /// Lists the replicas of the enabled services.
    pub(super) async fn containers(&self) -> anyhow::Result<Vec<Container>> {
        let mut containers = self.compose.containers(&self.project.name).await?;
        containers.retain(|one| self.follows(one));
        Ok(containers)
    }

    fn follows(&self, container: &Container) -> bool {
        !container.is_one_off && self.project.services.contains_key(&container.service)
    }

    /// Returns the containers, which the caller may start now, and the future that follows them.
    /// That future ends only with an error.
    pub(super) async fn attach(
        &self,
    ) -> anyhow::Result<(Vec<Container>, LocalBoxFuture<'_, anyhow::Error>)> {
        // The subscription comes before the list, so that no exit is missed.
        let filters = of_project(&self.project.name)
            .with("label", label::CONFIG_HASH)
            .with("type", "container");
        let request = self.compose.context.client.get("/events").filters(&filters);
        let events = Source::Body(request.send().await?.into_body());

        let containers = self.containers().await?;
        let outputs = try_join_all(containers.iter().map(|one| self.begin(one))).await?;
        let following = self.follow(events, outputs.into_iter().flatten().collect());
        let lost = || anyhow!("the daemon has closed the connection; the containers may still run");
        let following = following.map(move |result| result.err().unwrap_or_else(lost));
        Ok((containers, following.boxed_local()))
    }

    /// Changes the record of a container, and returns the record from before.
    fn update(&self, container: &Container, change: &dyn Fn(&mut Followed)) -> Followed {
        let mut before = Followed::default();
        self.activity.send_modify(|activity| {
            let followed = activity.containers.entry(container.id.clone()).or_default();
            followed.service.clone_from(&container.service);
            before.clone_from(followed);
            change(followed);
        });
        before
    }

    async fn begin(&self, container: &Container) -> anyhow::Result<Option<Output<'_>>> {
        let _permit = self.compose.permits.acquire().await?;
        if container.is_running() {
            // The log of earlier runs must not appear at the next start.
            let found = inspect(self.compose.context, &container.id).await?;
            self.update(container, &|one| {
                one.phase = Phase::Running;
                one.ran_before = true;
                one.exit_nanos = nanos(found.text("State.FinishedAt"));
            });
            return self.log(container, "tail", "0").await;
        }

        let is_shown = self.shown.contains(&container.service);
        self.update(container, &|one| one.is_attached = is_shown);
        if !is_shown {
            return Ok(None);
        }
        let streams = Attached {
            stdin: false,
            stdout: true,
            stderr: true,
        };
        let attached = attach_to(self.compose.context, &container.id, streams, None).await?;
        let (reader, _) = tokio::io::split(attached.stream);
        Ok(Some(self.print(container, Source::Hijacked(reader)).await?))
    }

    /// Follows the log of a container from the place that a parameter of the API gives.
    async fn log(
        &self,
        container: &Container,
        parameter: &str,
        value: &str,
    ) -> anyhow::Result<Option<Output<'_>>> {
        if !self.shown.contains(&container.service) {
            return Ok(None);
        }
        let request = self
            .compose
            .context
            .client
            .get(format!("/containers/{}/logs", container.id));
        let request = request
            .query("follow", 1)
            .query("stdout", 1)
            .query("stderr", 1);
        let opened = match request.query(parameter, value).send().await {
            Ok(response) => {
                self.print(container, Source::Body(response.into_body()))
                    .await
            }
            Err(error) => Err(error),
        };
        match opened {
            Err(error) if status_of(&error).is_some() => {
                let name = &container.name;
                output::note(format!(
                    "WARNING: cannot show the output of {name}: {error}"
                ));
                Ok(None)
            }
            opened => opened.map(Some),
        }
    }

    async fn print(&self, container: &Container, source: Source) -> anyhow::Result<Output<'_>> {
        // After `--no-recreate`, the container may differ from the file.
        let tty = inspect(self.compose.context, &container.id)
            .await?
            .truth("Config.Tty");
        let container = container.clone();
        let name = container.short_name();
        self.printer.reserve(&name);
        self.update(&container, &|one| one.open_streams += 1);
        Ok(Box::pin(async move {
            self.printer.copy(&name, source, tty).await?;
            self.update(&container, &|one| one.open_streams -= 1);
            Ok(())
        }))
    }

    async fn follow<'s>(
        &'s self,
        mut events: Source,
        mut outputs: FuturesUnordered<Output<'s>>,
    ) -> anyhow::Result<()> {
        let mut documents = Documents::default();
        loop {
            tokio::select! {
                // The last lines of a container come before the line about its exit.
                biased;
                Some(result) = outputs.next() => result?,
                chunk = events.chunk() => {
                    let Some(chunk) = chunk? else { return Ok(()) };
                    for event in documents.push(&chunk)? {
                        outputs.extend(self.handle(&event).await?);
                    }
                }
            }
        }
    }

    async fn handle(&self, event: &Value) -> anyhow::Result<Option<Output<'_>>> {
        let attributes = event.at("Actor.Attributes");
        let container = &Container::new(json!({
            "Id": event.at("Actor.ID"),
            "Names": [attributes.at("name")],
            "Labels": attributes,
        }));
        if !self.follows(container) {
            return Ok(None);
        }

        match event.text("Action") {
            // Another command creates a successor before it stops a container, so `up` goes on.
            "create" => drop(self.update(container, &|one| one.phase = Phase::Expected)),
            "destroy" => drop(self.update(container, &|one| one.phase = Phase::Ended)),
            "die" | "stop" => self.ended(container, event).await?,
            "start" => {
                let before = self.update(container, &|one| {
                    one.phase = Phase::Running;
                    one.is_attached = false;
                });
                if !before.is_attached {
                    let nanos = before.exit_nanos;
                    let since = format!("{}.{:09}", nanos / 1_000_000_000, nanos % 1_000_000_000);
                    return self.log(container, "since", &since).await;
                }
            }
            _ => {}
        }
        Ok(None)
    }

    /// Handles an exit, or the stop of a container, which may have been waiting for its restart.
    async fn ended(&self, container: &Container, event: &Value) -> anyhow::Result<()> {
        let time = event.number("timeNano");
        let restarts = match inspect(self.compose.context, &container.id).await {
            // A short next run may already be over, and its events are still to come.
            Ok(found) => {
                found.truth("State.Running") || nanos(found.text("State.StartedAt")) > time
            }
            Err(error) if is_not_found(&error) => false,
            Err(error) => return Err(error),
        };

        if event.text("Action") == "die" {
            let code = event.text("Actor.Attributes.exitCode").parse().unwrap_or(1);
            let note = if restarts { " (restarting)" } else { "" };
            self.printer.line(
                &container.short_name(),
                &format!("exited with code {code}{note}"),
            )?;
            self.update(container, &|one| one.exit_nanos = time);
            self.activity
                .send_modify(|activity| activity.add_exit(&container.service, code));
        }
        if !restarts {
            self.update(container, &|one| one.phase = Phase::Ended);
        }
        Ok(())
    }
}

/// Converts a time of the API. The API gives the year 1 for an absent time, which becomes 0.
fn nanos(time: &str) -> i64 {
    let time = time.parse::<jiff::Timestamp>().ok();
    time.and_then(|time| time.as_nanosecond().try_into().ok())
        .unwrap_or_default()
}
