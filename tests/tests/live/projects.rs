//! Tests the commands of `shoal compose` that create, start, stop and remove containers.

mod foreground;
mod volumes;

use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::process::Command;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use shoal_tests::command::{CommandOutput, command, run_with_input};
use shoal_tests::image::NAME;
use shoal_tests::lab::{Lab, binary};
use shoal_tests::wait::until;

/// A host with a folder for the project `app`.
struct Host {
    lab: Lab,
    folder: tempfile::TempDir,
}

impl Host {
    fn up(name: &str) -> anyhow::Result<Self> {
        let lab = Lab::up_with(name, 1, 0, &["--no-cluster"])?;
        lab.load_image(&["m1"])?;
        let folder = tempfile::tempdir()?;
        Ok(Self { lab, folder })
    }

    /// Writes the project's file, in which `*idle` is a service that sleeps and stops at once.
    fn write(&self, text: &str) -> anyhow::Result<()> {
        let idle = format!("{{image: '{NAME}', command: sleep 600, stop_signal: SIGKILL}}");
        let text = format!("name: app\nx-idle: &idle {idle}\n{text}\n");
        Ok(std::fs::write(
            self.folder.path().join("compose.yaml"),
            text,
        )?)
    }

    fn command(&self, line: &str) -> Command {
        let mut command = command(&binary(), &["-H", &self.lab.socket("m1"), "compose"]);
        command.args(line.split(' ')).current_dir(&self.folder);
        command
    }

    fn run(&self, line: &str) -> anyhow::Result<CommandOutput> {
        run_with_input(self.command(line), b"")
    }

    /// Runs a command of `shoal compose` that must succeed, and returns its messages.
    fn compose(&self, line: &str) -> anyhow::Result<String> {
        let output = self.run(line)?;
        ensure!(output.code == 0, "shoal compose {line}: {}", output.err);
        Ok(output.err)
    }

    /// Runs another command of `shoal` that must succeed, and returns its output.
    fn shoal(&self, line: &str) -> anyhow::Result<String> {
        let output = self.lab.own_cli("m1", line)?.ok();
        output.with_context(|| format!("shoal {line}"))
    }

    fn inspect(&self, replica: &str) -> anyhow::Result<Value> {
        self.lab
            .get("m1", &format!("/containers/app-{replica}/json"))
    }

    /// Checks the states of all containers, given as `db-1:running web-1:exited`.
    fn has(&self, expected: &str) -> anyhow::Result<()> {
        let list = self.shoal("ps -a --format {{.Names}}:{{.State}}")?;
        let mut states = Vec::from_iter(list.lines().map(|line| line.trim_start_matches("app-")));
        states.sort_unstable();
        ensure!(
            states.join(" ") == expected,
            "expected {expected}, found {states:?}"
        );
        Ok(())
    }
}

const ORDERED: &str = "
services:
  db:
    <<: *idle
    environment: [VERSION=1]
    command: sh -c 'sleep 0.2; touch /data/ready; exec httpd -f -h /data'
    healthcheck: {test: 'wget -qO- 127.0.0.1/ready', interval: 100ms, retries: 600}
    volumes: ['data:/data']
  migrate:
    <<: *idle
    command: wget -qO /data/migrated db/ready
    depends_on: {db: {condition: service_healthy}}
    volumes_from: [db]
  web:
    <<: *idle
    depends_on:
      db: {condition: service_started, restart: true}
      migrate: {condition: service_completed_successfully}
    configs: [{source: site, target: /etc/site/page}]
    post_start: [{command: 'wget -qO- app-db-1/migrated'}]
    pre_stop: [{command: echo goodbye}]
configs: {site: {content: first}}
volumes: {data: {}}";

#[test]
fn up_follows_the_dependencies_and_replaces_only_changed_containers() -> anyhow::Result<()> {
    let host = Host::up("project-up")?;
    host.write(ORDERED)?;
    let said = host.compose("up --wait")?;
    ensure!(!said.contains("WARNING"), "{said}");
    host.has("db-1:running migrate-1:exited web-1:running")?;
    ensure!(host.shoal("exec app-web-1 cat /etc/site/page")? == "first");

    let web = host.inspect("web-1")?;
    let said = host.compose("up -d")? + &host.compose("up -d --no-deps web")?;
    ensure!(
        !said.contains("Recreated") && !said.contains("Stopped"),
        "{said}"
    );

    let file = ORDERED.replace("VERSION=1", "VERSION=2");
    host.write(&file)?;
    ensure!(host.compose("up -d")?.contains("app-db-1 Recreated"));
    let restarted = host.inspect("web-1")?;
    ensure!(restarted["Id"] == web["Id"]);
    ensure!(restarted["State"]["StartedAt"] != web["State"]["StartedAt"]);

    let file = file.replace("first", "second");
    host.write(&file.replace("db/ready", "db/absent"))?;
    let said = host.run("up -d")?.refused()?;
    ensure!(said.contains("app-migrate-1 exited with code 1"), "{said}");
    host.has("db-1:running migrate-1:exited web-1:created")?;
    host.write(&file)?;
    host.compose("up -d")?;
    ensure!(host.shoal("exec app-web-1 cat /etc/site/page")? == "second");

    let down = host.run("down")?;
    let (before, _) = down
        .err
        .split_once("app-db-1 Stopped")
        .context("db did not stop")?;
    ensure!(before.contains("app-web-1 Stopped"), "{down:?}");
    ensure!(down.ok()? == "goodbye");
    host.has("")?;
    ensure!(!host.shoal("network ls")?.contains("app_default"));
    host.lab.down()
}

#[test]
fn a_sidecar_follows_the_replacement_of_its_networks_owner_alone() -> anyhow::Result<()> {
    let host = Host::up("project-sidecar")?;
    host.write("services: {vpn: {<<: *idle}, job: {<<: *idle, network_mode: 'service:vpn'}}")?;
    host.compose("up -d")?;
    host.compose("up -d --force-recreate vpn")?;

    host.has("job-1:running vpn-1:running")?;
    let links = host.shoal("exec app-job-1 busybox ls /sys/class/net")?;
    ensure!(links.contains("eth0"), "{links}");
    host.lab.down()
}

const SECRETS: &str = "
services:
  web:
    <<: *idle
    user: '1005'
    read_only: true
    secrets: [{source: key, uid: '1005', mode: 0400}, token]
    configs: [site]
  tool: {<<: *idle, secrets: [token]}
secrets: {key: {file: key}, token: {environment: TOKEN}}
configs: {site: {content: page}}";

#[test]
fn secrets_have_their_owner_and_stay_out_of_images() -> anyhow::Result<()> {
    let host = Host::up("project-secrets")?;
    let key = host.folder.path().join("key");
    std::fs::write(&key, "first,")?;
    std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o600))?;
    std::fs::write(host.folder.path().join(".env"), "TOKEN=sesame,")?;
    host.write(SECRETS)?;
    let said = host.compose("up -d")?;
    ensure!(!said.contains("WARNING"), "{said}");

    let read = "exec app-web-1 cat /run/secrets/key /run/secrets/token /site";
    ensure!(host.shoal(read)? == "first,sesame,page");
    let access = host.shoal("exec app-web-1 busybox stat -c %u:%a /run/secrets/key")?;
    ensure!(access == "1005:400", "{access}");
    let source = key.metadata()?;
    ensure!(source.uid() != 1005 && source.mode() & 0o777 == 0o600);

    std::fs::write(&key, "second,")?;
    host.compose("restart web")?;
    ensure!(host.shoal(read)? == "second,sesame,page");

    ensure!(!host.inspect("tool-1")?.to_string().contains("sesame"));
    host.shoal("commit app-tool-1 copy")?;
    let found = host.shoal("run --rm copy busybox find /run -type f -size +0")?;
    ensure!(found.is_empty(), "{found}");
    host.lab.down()
}

#[test]
fn commands_apply_to_the_named_services_and_spare_orphans() -> anyhow::Result<()> {
    let host = Host::up("project-verbs")?;
    host.write("services: {a: *idle, b: {<<: *idle, depends_on: [a]}}")?;
    for (line, states) in [
        ("create", "a-1:created b-1:created"),
        ("-p app start b", "a-1:running b-1:running"),
        ("scale b=2", "a-1:running b-1:running b-2:running"),
        ("pause b", "a-1:running b-1:paused b-2:paused"),
        ("unpause", "a-1:running b-1:running b-2:running"),
        ("scale b=1", "a-1:running b-1:running"),
        ("stop a", "a-1:exited b-1:running"),
        ("restart", "a-1:running b-1:running"),
        ("kill b", "a-1:running b-1:exited"),
        // Nobody confirms the question.
        ("rm", "a-1:running b-1:exited"),
    ] {
        host.compose(line)?;
        until(30, line, || host.has(states))?;
    }
    ensure!(host.run("wait b")?.code == 137);
    host.compose("rm -f")?;
    host.has("a-1:running")?;

    host.write("services: {b: *idle}")?;
    let said = host.compose("up -d")?;
    ensure!(
        said.contains("orphan") && said.contains("app-a-1"),
        "{said}"
    );
    host.compose("down")?;
    host.has("a-1:running")?;
    host.compose("up -d --remove-orphans")?;
    host.has("b-1:running")?;
    host.lab.down()
}
