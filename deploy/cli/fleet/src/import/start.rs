//! Creates the services of a cutover in one cluster, with each slot on the node of its data.

use std::time::Duration;

use anyhow::{Context as _, bail};
use serde_json::json;
use shoal_api_types::{Accepted, Document, EndedTask, Node, Service, ServiceSpec, Task};
use shoal_cli_client::credentials::AUTH_HEADER;
use shoal_cli_client::{ApiError, Client, Filters, unless_missing};
use shoal_provision::import::{
    Cluster, Cutover, MovedService, PAUSED_LABEL, Stage, is_held, release, stages,
};
use shoal_render::output;
use tokio::time::Instant;

use super::swarms::{Swarms, cluster};

const POLL: Duration = Duration::from_millis(100);
/// Number of tries for an update. The managers change the version of an object, too.
const UPDATE_TRIES: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Docker,
    Shoal,
}

pub(super) struct Starter<'a> {
    swarms: &'a Swarms<'a>,
    side: Side,
    manager: &'a Client,
}

/// A service as one of the clusters gets it.
struct Wanted<'a> {
    service: &'a MovedService,
    spec: Document<ServiceSpec>,
    /// Empty for Docker, which cannot create an ended task.
    ended: &'a [EndedTask],
    stages: Vec<Stage<'a>>,
}

impl<'a> Starter<'a> {
    pub(super) fn new(swarms: &'a Swarms<'a>, side: Side) -> Self {
        let manager = match side {
            Side::Docker => swarms.docker(),
            Side::Shoal => &swarms.context.client,
        };
        Self {
            swarms,
            side,
            manager,
        }
    }

    pub(super) async fn start(&self, cutover: &Cutover) -> anyhow::Result<()> {
        let services = cutover.services.iter();
        let services = services.filter(|one| self.side == Side::Shoal || !one.stays_in_docker);
        let all = services.map(|one| self.wanted(one));
        let all = all.collect::<anyhow::Result<Vec<_>>>()?;

        // All services exist before the first wait, because their tasks may need each other.
        let present = cluster(self.manager).await?;
        let nodes = Vec::from_iter(present.nodes.iter().map(|node| node.id.clone()));
        for wanted in &all {
            let name = &wanted.service.name;
            if present.service(name).is_none() {
                let created = self.create(wanted, &present, &nodes).await;
                created.with_context(|| format!("cannot create the service {name}"))?;
            }
        }

        let grown = async {
            for wanted in &all {
                self.grow(wanted, &nodes).await?;
            }
            anyhow::Ok(())
        };
        grown.await.and(self.pause_only(&[]).await)?;

        for wanted in &all {
            self.await_tasks(wanted).await?;
            if is_held(&self.service(wanted).await?.spec) {
                let restore = |spec: &mut ServiceSpec| release(spec, &wanted.spec);
                self.update(wanted, restore).await?;
            }
        }
        Ok(())
    }

    fn wanted<'b>(&self, service: &'b MovedService) -> anyhow::Result<Wanted<'b>> {
        let (spec, ended) = match self.side {
            Side::Docker => (&service.docker_spec, &[][..]),
            Side::Shoal => (&service.shoal_spec, service.ended.as_slice()),
        };
        let homes = service.homes.iter().map(|home| match self.side {
            Side::Docker => home.docker_id.as_str(),
            Side::Shoal => home.shoal_id.as_str(),
        });
        Ok(Wanted {
            service,
            spec: Document::new(spec.clone())?,
            ended,
            stages: stages(homes, ended),
        })
    }

    async fn create(
        &self,
        wanted: &Wanted<'_>,
        present: &Cluster,
        nodes: &[String],
    ) -> anyhow::Result<()> {
        let mut spec = ServiceSpec::clone(&wanted.spec);
        present.bind_payloads(spec.container_mut());
        if let Some(mut stage) = wanted.stages.first().cloned() {
            // The nodes of ended tasks have room for the first new one, so that one has to wait for their pause.
            stage.replicas -= u64::from(!wanted.ended.is_empty());
            stage.apply(&mut spec, &wanted.spec, nodes);
        }

        let mut login = None;
        if self.swarms.args.with_registry_auth {
            let logins = &self.swarms.context.logins;
            let found = logins.for_image(spec.task_template.image()).await;
            output::warnings(found.warning().as_slice());
            login = Some(found.header());
        }
        let body = wanted.spec.json_of(&spec)?;
        let request = match self.side {
            Side::Docker => self.manager.post("/services/create").body(body),
            Side::Shoal => {
                let replicas = wanted.spec.mode.replicas();
                let body =
                    json!({"Spec": body, "EndedTasks": wanted.ended, "FinalReplicas": replicas});
                self.manager.post("/shoal/v1/services/import").body(body)
            }
        };
        let accepted: Accepted = request.header(AUTH_HEADER, login).decode().await?;
        output::warnings(&accepted.warnings);
        Ok(())
    }

    async fn service(&self, wanted: &Wanted<'_>) -> anyhow::Result<Document<Service>> {
        let path = format!("/services/{}", wanted.service.name);
        Ok(Document::new(self.manager.fetch(path).await?)?)
    }

    /// Goes through the stages, from the one that the service has reached.
    async fn grow(&self, wanted: &Wanted<'_>, nodes: &[String]) -> anyhow::Result<()> {
        let service = self.service(wanted).await?;
        let reached = service.spec.mode.replicas().unwrap_or(0);
        let stages = wanted.stages.iter().filter(|_| is_held(&service.spec));
        for stage in stages.filter(|stage| stage.replicas >= reached) {
            self.pause_only(&Vec::from_iter(stage.paused.clone()))
                .await?;
            if stage.replicas > reached {
                let apply = |spec: &mut ServiceSpec| stage.apply(spec, &wanted.spec, nodes);
                self.update(wanted, apply).await?;
            }

            wait(self.swarms.args.timeout, async || {
                let mut tasks = tasks_of(self.manager, &service.id).await?;
                tasks.retain(|task| task.slot == stage.slot);
                let is_placed = tasks.iter().any(|task| !task.node_id.is_empty());
                let name = &service.spec.name;
                let slot = stage.slot;
                Ok((!is_placed).then(|| format!("{name}.{slot} has no node{}", reason(&tasks))))
            })
            .await?;
        }
        Ok(())
    }

    /// Waits for as many tasks as ran before the import, unless a user has scaled the service down.
    async fn await_tasks(&self, wanted: &Wanted<'_>) -> anyhow::Result<()> {
        let name = &wanted.service.name;
        let mut running = Vec::new();
        wait(self.swarms.args.timeout, async || {
            let service = self.service(wanted).await?;
            let replicas = service.spec.mode.replicas().unwrap_or(u64::MAX);
            let needed = wanted.service.running_tasks.min(replicas);

            let tasks = tasks_of(self.manager, &service.id).await?;
            running = tasks.clone();
            running.retain(|task| task.status.state == "running");
            let count = running.len() as u64;
            let reason = reason(&tasks);
            Ok((count < needed).then(|| format!("{name} runs {count} of {needed} tasks{reason}")))
        })
        .await?;

        // Docker may give a task that fails at once to the node of a later slot.
        for (home, slot) in wanted.service.homes.iter().zip(1..) {
            let is_home = |id: &String| *id == home.docker_id || *id == home.shoal_id;
            let mut tasks = running.iter();
            if tasks.any(|task| task.slot == slot && !is_home(&task.node_id)) {
                output::note(format!(
                    "WARNING: {name}.{slot} does not run on {}, where it had its data",
                    home.hostname
                ));
            }
        }
        Ok(())
    }

    async fn update(
        &self,
        wanted: &Wanted<'_>,
        change: impl Fn(&mut ServiceSpec),
    ) -> anyhow::Result<()> {
        let updated = with_tries(async || {
            let service = self.service(wanted).await?;
            let mut changed = Service::clone(&service);
            change(&mut changed.spec);
            let request = self
                .manager
                .post(format!("/services/{}/update", service.id));
            let request = request.query("version", service.meta.version.index);
            request.body(service.spec_json_of(&changed)?).done().await
        });
        let failed = || format!("cannot update the service {}", wanted.service.name);
        updated.await.with_context(failed)
    }

    /// Pauses these nodes, and makes the others that an import has paused active again.
    pub(super) async fn pause_only(&self, ids: &[&str]) -> anyhow::Result<()> {
        for node in self.manager.get("/nodes").list::<Node>().await? {
            let is_wanted = ids.contains(&node.id.as_str());
            let is_paused = node.spec.labels.contains_key(PAUSED_LABEL);
            if is_wanted && !is_paused && node.spec.availability == "active" {
                update_node(self.manager, &node.id, pause).await?;
            } else if is_paused && !is_wanted {
                update_node(self.manager, &node.id, resume).await?;
            }
        }
        Ok(())
    }
}

fn pause(node: &mut Node) {
    let spec = &mut node.spec;
    spec.labels.insert(PAUSED_LABEL.to_owned(), String::new());
    spec.availability = "pause".to_owned();
}

fn resume(node: &mut Node) {
    node.spec.labels.remove(PAUSED_LABEL);
    if node.spec.availability == "pause" {
        node.spec.availability = "active".to_owned();
    }
}

/// Returns the newest error of the tasks after a colon, or an empty text.
fn reason(tasks: &[Task]) -> String {
    let failed = tasks.iter().filter(|task| !task.status.err.is_empty());
    let newest = failed.max_by_key(|task| task.meta.version.index);
    newest.map_or_else(String::new, |task| format!(": {}", task.status.err))
}

pub(super) async fn update_node(
    manager: &Client,
    id: &str,
    change: impl Fn(&mut Node),
) -> anyhow::Result<()> {
    with_tries(async || {
        let node = Document::<Node>::new(manager.fetch(format!("/nodes/{id}")).await?)?;
        let mut changed = Node::clone(&node);
        change(&mut changed);
        let request = manager.post(format!("/nodes/{id}/update"));
        let request = request.query("version", node.meta.version.index);
        request.body(node.spec_json_of(&changed)?).done().await
    })
    .await
}

async fn with_tries(update: impl AsyncFn() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let is_outdated = |error: &anyhow::Error| {
        let refusal = error.downcast_ref::<ApiError>();
        refusal.is_some_and(|refusal| refusal.message.contains("update out of sequence"))
    };
    for _ in 1..UPDATE_TRIES {
        match update().await {
            Err(error) if is_outdated(&error) => {}
            other => return other,
        }
    }
    update().await
}

pub(super) async fn tasks_of(manager: &Client, service_id: &str) -> anyhow::Result<Vec<Task>> {
    let filters = Filters::default().with("service", service_id);
    manager.get("/tasks").filters(&filters).list().await
}

/// Succeeds for an object that is gone already.
pub(super) async fn remove(daemon: &Client, path: &str) -> anyhow::Result<()> {
    unless_missing(daemon.delete(path).done().await).map(drop)
}

/// Waits until `obstacle` returns `None`. After `limit`, fails with the last obstacle.
pub(super) async fn wait(
    limit: Duration,
    mut obstacle: impl AsyncFnMut() -> anyhow::Result<Option<String>>,
) -> anyhow::Result<()> {
    let start = Instant::now();
    while let Some(obstacle) = obstacle().await? {
        if start.elapsed() >= limit {
            bail!("after {} s, {obstacle}", limit.as_secs());
        }
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}
