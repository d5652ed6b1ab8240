//! Tests that named and anonymous volumes keep their data.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use shoal_tests::builds::BuildClient;
use shoal_tests::command::run_with_input;
use shoal_tests::image::busybox;

use super::Host;

/// Each replica has the named volume, and anonymous volumes from the file and from the image.
const FILE: &str = "
services:
  db:
    <<: *idle
    image: store
    scale: 2
    environment: [VERSION=1]
    volumes: ['data:/named', /anonymous]
volumes: {data: {}}";
const REPLICAS: [&str; 2] = ["db-1", "db-2"];

fn import_image(host: &Host, version: u32) -> anyhow::Result<()> {
    let label = format!("LABEL version={version}");
    let args = ["import", "-c", "VOLUME /image", "-c", &label, "-", "store"];
    run_with_input(host.lab.docker_command("m1", &args), &busybox()?)?
        .ok()
        .map(drop)
}

fn volumes(host: &Host) -> anyhow::Result<BTreeSet<String>> {
    Ok(host
        .shoal("volume ls -q")?
        .lines()
        .map(str::to_owned)
        .collect())
}

/// A file in each volume of each replica.
struct Data<'a> {
    host: &'a Host,
    volumes: BTreeSet<String>,
    former_ids: Vec<Value>,
}

impl<'a> Data<'a> {
    fn write(host: &'a Host) -> anyhow::Result<Self> {
        let mut former_ids = Vec::new();
        for replica in REPLICAS {
            let script = format!("for v in named anonymous image; do echo $v >/$v/{replica}; done");
            let name = format!("app-{replica}");
            host.lab
                .docker("m1", &["exec", &name, "sh", "-c", &script])?
                .ok()?;
            former_ids.push(host.inspect(replica)?["Id"].take());
        }
        let volumes = volumes(host)?;
        ensure!(volumes.len() == 5, "{volumes:?}");
        Ok(Self {
            host,
            volumes,
            former_ids,
        })
    }

    /// Checks that each replica is a new container with its old files, and that no volume has come
    /// or gone.
    fn is_in_new_containers(&mut self, step: &str) -> anyhow::Result<()> {
        let host = self.host;
        host.has("db-1:running db-2:running")
            .context(step.to_owned())?;
        for replica in REPLICAS {
            let id = host.inspect(replica)?["Id"].take();
            ensure!(
                !self.former_ids.contains(&id),
                "{step}: {replica} was not replaced"
            );
            self.former_ids.push(id);

            let files = format!("/named/{replica} /anonymous/{replica} /image/{replica}");
            let content = host.shoal(&format!("exec app-{replica} cat {files}"));
            ensure!(
                content.context(step.to_owned())? == "named\nanonymous\nimage",
                "{step}"
            );
        }
        ensure!(
            volumes(host)? == self.volumes,
            "{step}: the volumes have changed"
        );
        Ok(())
    }
}

#[test]
fn with_plugins_volumes_survive_changes_between_docker_and_shoal() -> anyhow::Result<()> {
    let host = Host::up("project-switch")?;
    let docker = BuildClient::find(&host.lab.socket("m1"))?;
    import_image(&host, 1)?;
    host.write(FILE)?;
    let compose = |program: &str, line: &str| {
        let mut command = host.command(line);
        if program == "docker" {
            command = docker.command(&["compose"]);
            command.args(line.split(' ')).current_dir(&host.folder);
        }
        let output = run_with_input(command, b"")?;
        let warns = output.err.to_lowercase().contains("warn");
        ensure!(
            output.code == 0 && !warns,
            "{program} compose {line}: {output:?}"
        );
        Ok(output.out)
    };

    for (first, second) in [("docker", "shoal"), ("shoal", "docker")] {
        compose(first, "up -d")?;
        let mut data = Data::write(&host)?;
        ensure!(compose(second, "ls -q")?.trim() == "app");
        ensure!(compose(second, "ps -q")?.lines().count() == 2);

        // With `--yes`, Docker deletes a named volume that it takes for changed.
        for (program, line) in [
            (second, "up -d --yes"),
            (second, "up -d --yes --force-recreate"),
            (first, "up -d --yes"),
        ] {
            compose(program, line)?;
            data.is_in_new_containers(&format!("created by {first}, {program} {line}"))?;
        }

        compose(second, "down")?;
        host.has("")?;
        ensure!(!host.shoal("network ls")?.contains("app_default"));
        ensure!(
            volumes(&host)? == data.volumes,
            "{second} down removed a volume"
        );
        compose(second, "down -v")?;
        ensure!(!volumes(&host)?.contains("app_data"));
        host.shoal("volume prune -f")?;
    }
    host.lab.down()
}

#[test]
fn volumes_survive_every_recreation_and_go_only_on_request() -> anyhow::Result<()> {
    let host = Host::up("project-volumes")?;
    import_image(&host, 1)?;
    host.write(FILE)?;
    host.compose("up -d")?;
    let mut data = Data::write(&host)?;

    import_image(&host, 2)?;
    host.compose("up -d")?;
    data.is_in_new_containers("new image")?;

    host.write(&FILE.replace("environment: [VERSION=1]", "runtime: absent"))?;
    host.run("up -d")?.refused()?;
    host.has("db-1:running db-2:running")?;

    let file = FILE.replace("VERSION=1", "VERSION=2");
    host.write(&file.replace("data: {}", "data: {labels: [a=b]}"))?;
    host.compose("stop")?;
    ensure!(
        host.compose("up -d --yes")?
            .contains("the volume keeps its data")
    );
    data.is_in_new_containers("changed service and volume")?;

    host.write(&format!(
        "{file}\nnetworks: {{default: {{internal: true}}}}"
    ))?;
    host.compose("up -d")?;
    ensure!(host.lab.get("m1", "/networks/app_default")?["Internal"] == true);
    data.is_in_new_containers("changed network")?;

    host.write(&FILE.replace("data: {}", "data: {name: app_data, external: true}"))?;
    host.compose("down -v")?;
    ensure!(host.shoal("volume ls -q")? == "app_data");

    host.compose("up -d")?;
    host.shoal("exec app-db-1 touch /anonymous/old /image/old")?;
    host.compose("up -d --renew-anon-volumes")?;
    let files = host.shoal("exec app-db-1 ls /named /anonymous /image")?;
    ensure!(files.contains("db-1") && !files.contains("old"), "{files}");

    a_namesake_in_another_folder_is_spared(&host)?;
    host.lab.down()
}

fn a_namesake_in_another_folder_is_spared(host: &Host) -> anyhow::Result<()> {
    let root = host.folder.path();
    let file = "services: {db: {image: store, command: 'true', volumes: ['data:/data']}}\nvolumes: {data: {}}";
    for folder in ["shop/docker", "blog/docker"] {
        std::fs::create_dir_all(root.join(folder))?;
        std::fs::write(root.join(folder).join("compose.yaml"), file)?;
    }
    std::os::unix::fs::symlink("shop", root.join("link"))?;
    let run =
        |folder: &str, line: &str| host.run(&format!("-f {folder}/docker/compose.yaml {line}"));
    let has_data = || volumes(host).map(|all| all.contains("docker_data"));

    run("shop", "up --no-start")?.ok()?;
    ensure!(!run("link", "up --no-start")?.err.contains("belongs to"));
    for line in ["up -d", "create", "run db", "down", "rm -f"] {
        let refusal = run("blog", line)?.refused()?;
        ensure!(refusal.contains("shop/docker: choose"), "{line}: {refusal}");
    }
    run("shop", "down")?.ok()?;
    ensure!(run("blog", "up --no-start")?.err.contains("shop/docker"));
    ensure!(run("blog", "down -v")?.err.contains("shop/docker") && has_data()?);
    run("blog", "-p docker down -v")?.ok()?;
    ensure!(!has_data()?);

    run("shop", "up --no-start")?.ok()?;
    std::fs::rename(root.join("shop"), root.join("moved"))?;
    run("moved", "down -v")?.ok()?;
    ensure!(!has_data()?);
    Ok(())
}
