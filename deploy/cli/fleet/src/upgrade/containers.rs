//! Decides whether a node's new release has cost it a container.

use std::time::Duration;

use anyhow::ensure;
use jiff::Timestamp;
use serde::Deserialize;
use shoal_api_types::{Labels, Task};
use shoal_cli_client::{Client, Filters, unless_missing};
use shoal_provision::upgrade::{Fate, is_lost};

use super::cluster::Cluster;
use crate::daemon::promptly;

const TASK_LABEL: &str = "com.docker.swarm.task.id";
/// Filter for the events that tell how a container has ended.
pub(super) const ENDS: &str = r#"{"type":{"container":true},"event":{"die":true,"kill":true}}"#;
/// A container counts as restarting until it has run for this time since its last restart.
const SETTLING: Duration = Duration::from_hours(1);

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Container {
    id: String,
    name: String,
    restart_count: u64,
    state: State,
    config: Config,
    host_config: HostConfig,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct HostConfig {
    auto_remove: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct State {
    running: bool,
    restarting: bool,
    exit_code: i64,
    started_at: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Config {
    labels: Labels,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Event {
    actor: Actor,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Actor {
    #[serde(rename = "ID")]
    id: String,
    /// A signal has no `exitCode`.
    attributes: Labels,
}

impl Container {
    fn has_run_for(&self, time: Duration, now: Timestamp) -> bool {
        let start = self.state.started_at.parse();
        start.is_ok_and(|start: Timestamp| start <= now - time)
    }

    /// A container that is young or restarting may be crashing with any release.
    fn is_steady(&self, monitor: Duration, now: Timestamp) -> bool {
        !self.state.restarting
            && self.has_run_for(monitor, now)
            && (self.restart_count == 0 || self.has_run_for(SETTLING, now))
    }

    /// Returns `None` unless the container has ended under the new daemon, which has sent the `events`.
    fn fate(&self, after: Option<&Self>, events: &[Event]) -> Option<Fate> {
        let Some(after) = after else {
            // The exit status of a container that removes itself has vanished with it.
            return (!self.host_config.auto_remove).then_some(Fate::Missing);
        };
        let ends = events.iter().filter(|event| event.actor.id == self.id);
        let codes = Vec::from_iter(ends.map(|event| event.actor.attributes.get("exitCode")));
        let is_clean = codes
            .iter()
            .all(|code| code.is_some_and(|code| code == "0"));

        let state = &after.state;
        let is_running = state.running && !state.restarting;
        let has_restarted = state.started_at != self.state.started_at;
        if !is_running && (state.exit_code != 0 || !is_clean && !has_restarted) {
            return Some(Fate::Exited(state.exit_code));
        }
        if is_running && !has_restarted {
            return None;
        }
        // Without an event, the former daemon has seen the exit. Its restart policy has then counted it.
        let is_explained = !codes.is_empty() || after.restart_count > self.restart_count;
        Some(match is_clean && (is_explained || !has_restarted) {
            true => Fate::Completed,
            false => Fate::Restarted,
        })
    }
}

/// Returns the containers whose end would speak against a release.
pub(super) async fn steady(client: &Client, monitor: Duration) -> anyhow::Result<Vec<Container>> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Listed {
        id: String,
    }

    let listed: Vec<Listed> = promptly(client.get("/containers/json").list()).await?;
    let now = Timestamp::now();
    let mut containers = Vec::new();
    for Listed { id } in listed {
        let container = inspect(client, &id).await?;
        containers.extend(container.filter(|one| one.is_steady(monitor, now)));
    }
    Ok(containers)
}

async fn inspect(client: &Client, id: &str) -> anyhow::Result<Option<Container>> {
    unless_missing(promptly(client.get(format!("/containers/{id}/json")).decode()).await)
}

/// Fails if the release is to blame for the end of a container. `events` is the new daemon's stream of [`ENDS`].
pub(super) async fn check(
    cluster: &Cluster<'_>,
    client: &Client,
    before: &[Container],
    events: &[u8],
) -> anyhow::Result<()> {
    // The stream was cut, so its last event may be incomplete.
    let events = serde_json::Deserializer::from_slice(events).into_iter();
    let events: Vec<Event> = events.map_while(Result::ok).collect();
    for container in before {
        let after = inspect(client, &container.id).await?;
        if let Some(fate) = container.fate(after.as_ref(), &events) {
            ensure!(
                !is_to_blame(cluster, container, &fate).await?,
                "the container {} has not survived the restart",
                container.name.trim_start_matches('/')
            );
        }
    }
    Ok(())
}

async fn is_to_blame(
    cluster: &Cluster<'_>,
    container: &Container,
    fate: &Fate,
) -> anyhow::Result<bool> {
    let Some(id) = container.config.labels.get(TASK_LABEL) else {
        return Ok(is_lost(fate, false, None));
    };
    let task = cluster.ask(None, async |api| unless_missing(api.task(id).await));
    let Some(task) = task.await? else {
        return Ok(is_lost(fate, true, None));
    };
    if !is_lost(fate, true, Some(&task.status.state)) {
        return Ok(false);
    }

    let filters = Filters::default().with("service", &task.service_id);
    let tasks = cluster.ask(None, async |api| {
        api.client.get("/tasks").filters(&filters).list().await
    });
    let tasks: Vec<Task> = tasks.await?;
    Ok(container.has_run_for(SETTLING, Timestamp::now()) || !follows_failure(&task, &tasks))
}

/// Returns whether a task is the restart of a failed one. Each restart of a task has a new container.
fn follows_failure(task: &Task, tasks: &[Task]) -> bool {
    let created = |task: &Task| task.meta.created_at.parse::<Timestamp>().ok();
    let earlier = tasks.iter().filter(|other| {
        other.slot == task.slot
            && (task.slot > 0 || other.node_id == task.node_id)
            && created(other) < created(task)
    });
    let former = earlier.max_by_key(|other| created(other));
    former.is_some_and(|former| former.status.state == "failed")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn typed<T: serde::de::DeserializeOwned>(value: Value) -> T {
        serde_json::from_value(value).unwrap()
    }

    /// `phase` is `running`, `restarting` or `exited`.
    fn container(phase: &str, code: i64, start: &str, restarts: u64) -> Container {
        let state = json!({
            "Running": phase != "exited",
            "Restarting": phase == "restarting",
            "ExitCode": code,
            "StartedAt": format!("2027-01-01T{start}Z"),
        });
        typed(json!({"Id": "a", "RestartCount": restarts, "State": state}))
    }

    #[test]
    fn a_container_that_was_restarting_does_not_count() {
        let now = "2027-01-01T12:00:00Z".parse().unwrap();
        for (phase, start, restarts, expected) in [
            ("running", "11:59:00", 0, true),
            ("running", "11:59:50", 0, false),
            ("restarting", "10:00:00", 1, false),
            ("running", "11:59:00", 7, false),
            ("running", "10:00:00", 7, true),
        ] {
            let found =
                container(phase, 0, start, restarts).is_steady(Duration::from_secs(30), now);
            assert_eq!(found, expected, "{phase} {start} {restarts}");
        }
    }

    #[test]
    fn an_exit_with_zero_counts_only_after_a_signal() {
        let event = |end: &str| {
            let name = if end == "kill" { "signal" } else { "exitCode" };
            typed(json!({"Actor": {"ID": "a", "Attributes": {name: end}}}))
        };
        let (old, new) = ("10:00:00", "12:00:00");
        let before = container("running", 0, old, 0);
        for (after, ends, expected) in [
            (container("running", 0, old, 0), "kill", false),
            (container("running", 0, new, 2), "0 0", false),
            (container("running", 0, new, 1), "", false),
            (container("restarting", 0, old, 1), "0", false),
            (container("exited", 0, old, 0), "kill 0", false),
            (container("running", 0, new, 1), "kill 0", true),
            (container("running", 0, new, 2), "137 0", true),
            (container("running", 0, new, 0), "", true),
            (container("restarting", 137, old, 1), "137", true),
            (container("exited", 128, old, 1), "0", true),
        ] {
            let events: Vec<Event> = ends.split_whitespace().map(event).collect();
            let fate = before.fate(Some(&after), &events);
            let found = fate.is_some_and(|fate| is_lost(&fate, false, None));
            assert_eq!(found, expected, "{after:?} {ends}");
        }
        assert_eq!(before.fate(None, &[]), Some(Fate::Missing));
    }

    #[test]
    fn a_task_was_restarting_if_the_one_before_it_has_failed() {
        let task = |slot: u64, second: u8, state: &str| -> Task {
            let created = format!("2027-01-01T12:00:0{second}Z");
            typed(json!({"Slot": slot, "CreatedAt": created, "Status": {"State": state}}))
        };
        let last = task(1, 5, "failed");
        let mut tasks = vec![last.clone(), task(1, 6, "failed"), task(2, 4, "failed")];
        assert!(!follows_failure(&last, &tasks));
        tasks.push(task(1, 1, "failed"));
        assert!(follows_failure(&last, &tasks));
        tasks.push(task(1, 2, "shutdown"));
        assert!(!follows_failure(&last, &tasks));
    }
}
