//! Stops the services of a record in one cluster, and starts them in the other.

use anyhow::{Context as _, bail};
use shoal_api_types::{ClusterVolume, Task};
use shoal_cli_client::is_not_found;
use shoal_provision::import::{Container, Cutover, Phase, Record, VolumeCopy};
use shoal_render::output;

use super::prepare::copy_volumes;
use super::start::{Side, Starter, remove, wait};
use super::swarms::{Swarms, cluster, containers};

/// Completes the import of a record that the journal has.
pub(super) async fn finish(swarms: &mut Swarms<'_>, record: Record) -> anyhow::Result<()> {
    let title = record.cutover.title();
    try_finish(swarms, record).await.with_context(|| {
        format!(
            "the import of {title} is incomplete (run the command again, or return to Docker \
             with --undo)"
        )
    })?;
    output::line(format!("{title}: runs in Shoal"))
}

async fn try_finish(swarms: &mut Swarms<'_>, mut record: Record) -> anyhow::Result<()> {
    let title = record.cutover.title();
    if record.phase == Phase::Stopping {
        exempt_ports(swarms, &record.cutover).await?;
        output::line(format!("{title}: stopping in Docker"))?;
        stop_in_docker(swarms, &record.cutover).await?;
        copy_volumes(swarms, &record.cutover.volumes, &["--last", &record.id]).await?;
        await_volumes(swarms, &record.cutover.volumes).await?;
        record.phase = Phase::Starting;
        swarms.store(&record).await?;
    }

    output::line(format!("{title}: starting in Shoal"))?;
    let starter = Starter::new(swarms, Side::Shoal);
    starter.start(&record.cutover).await?;
    record.phase = Phase::Done;
    swarms.store(&record).await
}

/// Docker's ports bypass the firewalls of its machines, and the import must not close them.
async fn exempt_ports(swarms: &Swarms<'_>, cutover: &Cutover) -> anyhow::Result<()> {
    let ports = Vec::from_iter(cutover.published_ports());
    for host in &swarms.hosts {
        // A service may publish a range of thousands, and the length of an address is limited.
        for some in ports.chunks(200) {
            let request = host.shoal.post("/shoal/v1/ports/exemption");
            let request = some
                .iter()
                .fold(request, |request, port| request.query("port", port));
            match request.done().await {
                // Release 0.5 lacks the route, and its upgrade exempts the ports.
                Err(error) if is_not_found(&error) => {}
                other => other.with_context(|| {
                    format!("cannot keep the ports open on {}", host.node.hostname)
                })?,
            }
        }
    }
    Ok(())
}

async fn stop_in_docker(swarms: &Swarms<'_>, cutover: &Cutover) -> anyhow::Result<()> {
    if let Some(name) = cutover.changed_service(&cluster(swarms.docker()).await?) {
        bail!("the service {name} was changed in Docker after the import began");
    }

    let services = Vec::from_iter(cutover.services.iter().filter(|one| !one.stays_in_docker));
    for service in &services {
        remove(swarms.docker(), &format!("/services/{}", service.docker_id)).await?;
    }
    let ids = Vec::from_iter(services.iter().map(|one| one.docker_id.as_str()));
    await_exits(swarms, Side::Docker, |container| {
        container.service_id().is_some_and(|id| ids.contains(&id))
    })
    .await
}

async fn await_exits(
    swarms: &Swarms<'_>,
    side: Side,
    is_awaited: impl Fn(&Container) -> bool,
) -> anyhow::Result<()> {
    for host in &swarms.hosts {
        let daemon = match side {
            Side::Docker => &host.docker,
            Side::Shoal => &host.shoal,
        };
        wait(swarms.args.timeout, async || {
            let all = containers(daemon).await?;
            let left = all.iter().find(|one| is_awaited(one) && !one.has_exited());
            let hostname = &host.node.hostname;
            Ok(left.map(|one| format!("the container {} on {hostname} still runs", one.name())))
        })
        .await?;
    }
    Ok(())
}

/// The scheduler leads a task only to the volumes that its managers know.
async fn await_volumes(swarms: &Swarms<'_>, copies: &[VolumeCopy]) -> anyhow::Result<()> {
    wait(swarms.args.timeout, async || {
        let request = swarms.context.client.get("/shoal/v1/volumes");
        let known: Vec<ClusterVolume> = request.list().await?;
        let is_known = |copy: &VolumeCopy| {
            let mut namesakes = known.iter().filter(|one| one.name == copy.name);
            namesakes.any(|one| one.node_id == copy.node.shoal_id && one.is_confirmed)
        };
        let unknown = copies.iter().find(|copy| !is_known(copy));
        Ok(unknown.map(|VolumeCopy { name, node }| {
            format!("{} has not reported the volume {name}", node.hostname)
        }))
    })
    .await
}

pub(super) async fn undo(swarms: &mut Swarms<'_>, mut record: Record) -> anyhow::Result<()> {
    let title = record.cutover.title();
    record.phase = Phase::Undoing;
    swarms.store(&record).await?;
    try_undo(swarms, &record.cutover)
        .await
        .with_context(|| format!("the undo of {title} is incomplete (run the command again)"))?;

    swarms.journal.records.retain(|one| one.id != record.id);
    swarms.save().await?;
    output::line(format!("{title}: runs in Docker"))
}

async fn try_undo(swarms: &Swarms<'_>, cutover: &Cutover) -> anyhow::Result<()> {
    let shoal = &swarms.context.client;
    output::line(format!("{}: stopping in Shoal", cutover.title()))?;
    Starter::new(swarms, Side::Shoal).pause_only(&[]).await?;
    let present = cluster(shoal).await?;
    let services = cutover.services_in(&present);
    for service in &services {
        remove(shoal, &format!("/services/{}", service.id)).await?;
    }
    // A task may have moved to a node without Docker, and write to a shared volume from there.
    wait(swarms.args.timeout, async || {
        let tasks: Vec<Task> = shoal.get("/tasks").list().await?;
        let is_own = |task: &Task| services.iter().any(|service| service.id == task.service_id);
        let left = tasks
            .iter()
            .find(|task| is_own(task) && task.status.state == "running");
        Ok(left.map(|task| format!("the task {} still runs in Shoal", task.id)))
    })
    .await?;
    await_exits(swarms, Side::Shoal, |one| cutover.has_container(one)).await?;

    // The containers of an interrupted import may still be stopping.
    let docker = cluster(swarms.docker()).await?;
    let is_removed = |id: &str| docker.services.iter().all(|service| service.id != id);
    await_exits(swarms, Side::Docker, |one| {
        cutover.has_container(one) && one.service_id().is_some_and(is_removed)
    })
    .await?;

    output::line(format!("{}: starting in Docker", cutover.title()))?;
    Starter::new(swarms, Side::Docker).start(cutover).await
}
