//! Tests services whose images are in no registry: copies, backups and forced updates.

use anyhow::{Context, ensure};
use shoal_tests::command::run_with_input;
use shoal_tests::image;
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

use super::recovery::shoal;
use super::service::converged;

const TAG: &str = "127.0.0.1:9/app:1";

fn build(lab: &Lab, host: &str, tag: &str, version: usize) -> anyhow::Result<()> {
    let command = lab.docker_command(host, &["import", "-", tag]);
    run_with_input(command, &image::large(version)?)?
        .ok()
        .map(drop)
}

/// Creates a service without tasks, so that no task brings the image to a node. Returns the service's image.
fn create(lab: &Lab, name: &str, image: &str) -> anyhow::Result<String> {
    let create = "service create -d --replicas 0 --stop-signal KILL --name";
    lab.ok("m1", &format!("{create} {name} {image} sleep 1000"))?;
    image_of(lab, name)
}

fn image_of(lab: &Lab, service: &str) -> anyhow::Result<String> {
    let format = "{{.Spec.TaskTemplate.ContainerSpec.Image}}";
    let image = lab.ok(
        "m1",
        &format!("service inspect --format {format} {service}"),
    )?;
    Ok(image.trim().to_owned())
}

fn update(lab: &Lab, service: &str, options: &str) -> anyhow::Result<String> {
    lab.ok("m1", &format!("service update -d {options} {service}"))?;
    image_of(lab, service)
}

/// Waits until three nodes other than `lost` keep each of three images.
fn until_kept(lab: &Lab, lost: Option<&str>) -> anyhow::Result<()> {
    until(60, "each image has three copies", || {
        let images = lab.get("m1", "/shoal/v1/images")?;
        let all = images.as_array().context("no list")?.iter();
        let nodes = all.filter_map(|image| image["Nodes"].as_array()).flatten();
        ensure!(
            nodes.filter(|node| node.as_str() != lost).count() == 9,
            "{images}"
        );
        Ok(())
    })
    .map(drop)
}

#[test]
fn images_outlast_prunes_and_the_node_that_built_them() -> anyhow::Result<()> {
    let lab = Lab::up("copies", 3, 1)?;
    build(&lab, "m3", TAG, 1)?;
    let first = create(&lab, "app", TAG)?;
    build(&lab, "m3", TAG, 2)?;
    let second = update(&lab, "app", &format!("--image {TAG}"))?;
    let bare = "127.0.0.1:9/bare:1";
    build(&lab, "m3", bare, 3)?;
    create(&lab, "bare", &format!("--no-resolve-image {bare}"))?;
    until_kept(&lab, None)?;

    let key = format!("{}/key", lab.dir());
    let file = format!("{}/backup", lab.dir());
    std::fs::write(&key, "correct horse")?;
    for command in [&["swarm", "backup"][..], &["swarm", "restore", "--check"]] {
        let told = shoal(
            &lab,
            "m1",
            &[command, &["--passphrase-file", &key, &file]].concat(),
        )?
        .err;
        ensure!(
            [&first, &second, bare]
                .iter()
                .all(|image| told.contains(image)),
            "{told}"
        );
    }

    lab.shoal(&["kill", "-9", "m3"])?.ok()?;
    for host in ["m1", "m2"] {
        lab.ok(host, "image prune -af")?;
    }
    until_kept(&lab, Some("m3"))?;
    ensure!(update(&lab, "app", "--rollback")? == first);
    for service in ["app", "bare"] {
        update(&lab, service, "--replicas 3")?;
        converged(&lab, "m1", service, "3/3")?;
    }
    // The store knows the newest image of the tag without its manager.
    ensure!(update(&lab, "app", "--force")? == second);
    lab.down()
}

#[test]
fn a_forced_update_replaces_only_a_digest_from_the_clusters_tag() -> anyhow::Result<()> {
    let lab = Lab::up("forced", 1, 1)?;
    build(&lab, "m1", TAG, 1)?;
    let first = create(&lab, "tagged", TAG)?;
    let untagged = create(&lab, "untagged", &first.replace(":1@", "@"))?;
    create(&lab, "typed", &first)?;
    ensure!(update(&lab, "tagged", "--force")? == first);

    build(&lab, "m1", TAG, 2)?;
    ensure!(update(&lab, "tagged", "--env-add A=1")? == first);
    let second = update(&lab, "tagged", "--force")?;
    ensure!(second != first && second.contains('@'), "{second}");
    ensure!(update(&lab, "tagged", "--rollback")? == first);
    ensure!(update(&lab, "typed", "--force")? == first);
    ensure!(update(&lab, "untagged", "--force")? == untagged);
    lab.down()
}
