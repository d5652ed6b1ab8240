//! Tests the commands of `shoal stack`, and their interplay with `docker stack`.

use anyhow::{Context as _, ensure};
use serde_json::Value;
use shoal_tests::command::{CommandOutput, command, run_with_input};
use shoal_tests::lab::{Lab, binary};
use shoal_tests::wait::until;
use tempfile::TempDir;

/// The folder of the stack `shop`, and the cluster that gets it.
struct Shop<'a> {
    lab: &'a Lab,
    folder: TempDir,
}

impl<'a> Shop<'a> {
    fn new(lab: &'a Lab) -> anyhow::Result<Self> {
        lab.load_image(&["m1"])?;
        let folder = TempDir::new()?;
        Ok(Self { lab, folder })
    }

    fn write(&self, name: &str, content: &str) -> anyhow::Result<()> {
        Ok(std::fs::write(self.folder.path().join(name), content)?)
    }

    /// Runs `PROGRAM stack LINE` in the folder.
    fn run(&self, program: &str, line: &str) -> anyhow::Result<CommandOutput> {
        let mut command = command(program, &["-H", &self.lab.socket("m1"), "stack"]);
        command.args(line.split(' ')).current_dir(&self.folder);
        run_with_input(command, b"")
    }

    fn shoal(&self, line: &str) -> anyhow::Result<String> {
        self.run(&binary(), line)?
            .ok()
            .with_context(|| format!("shoal stack {line}"))
    }

    fn refused(&self, line: &str) -> anyhow::Result<String> {
        self.run(&binary(), line)?.refused()
    }

    fn docker(&self, line: &str) -> anyhow::Result<String> {
        self.run("docker", line)?
            .ok()
            .with_context(|| format!("docker stack {line}"))
    }

    /// Waits until the logs have a text the given number of times.
    fn await_log(&self, text: &str, times: usize) -> anyhow::Result<()> {
        until(60, text, || {
            let log = self.shoal("logs shop")?;
            ensure!(log.matches(text).count() == times, "{log}");
            Ok(())
        })
        .map(drop)
    }
}

#[test]
fn a_stack_of_docker_is_taken_over_without_a_new_task() -> anyhow::Result<()> {
    let lab = Lab::up("takeover", 1, 0)?;
    let shop = Shop::new(&lab)?;
    shop.write("compose.yaml", include_str!("stacks/docker.yaml"))?;
    shop.write("key", "hunter2")?;
    shop.write("page", "first")?;
    shop.write(".env", "WHO=nobody")?;
    shop.write("web.env", r#"PASSWORD="hunter2""#)?;
    lab.ok("m1", "volume create outer")?;
    shop.docker("deploy --detach -c compose.yaml shop")?;
    lab.ok("m1", "service scale --detach shop_web=2")?;
    shop.await_log("| hello world", 2)?;
    let tasks = shop.docker("ps -q --no-trunc shop")?;
    assert_eq!(
        shop.shoal("ls --format {{.Name}}:{{.State}}")?,
        "shop:unmanaged"
    );

    let refusal = shop.refused("deploy shop")?;
    ensure!(
        refusal.contains("WHO from .env") && refusal.contains("PASSWORD of shop_web"),
        "{refusal}"
    );
    ensure!(!refusal.contains("hunter2"), "{refusal}");
    let plan =
        shop.shoal("plan --accept-env-changes --format {{.Action}}:{{.Name}}:{{.Details}} shop")?;
    assert_eq!(plan, "restart:shop_web:Env.PASSWORD, Env.WHO");

    shop.write(".env", "WHO=world")?;
    shop.write("web.env", r#"PASSWORD='"hunter2"'"#)?;
    shop.write("cut.yaml", "services: {web: {command: serve a&b}}")?;
    let refusal = shop.refused("deploy -c compose.yaml -c cut.yaml shop")?;
    ensure!(refusal.contains("the command of shop_web"), "{refusal}");
    assert_eq!(shop.shoal("plan --prune shop")?, "No changes.");
    shop.shoal("deploy --prune shop")?;
    assert_eq!(shop.shoal("ls --format {{.State}}")?, "deployed");
    assert_eq!(shop.shoal("ps -q --no-trunc shop")?, tasks);
    assert_eq!(shop.docker("ps -q --no-trunc shop")?, tasks);
    assert_eq!(
        shop.docker("ls --format {{.Name}}:{{.Services}}")?,
        "shop:3"
    );

    shop.write("merged.yaml", &shop.shoal("config")?)?;
    assert_eq!(shop.shoal("plan -c merged.yaml shop")?, "No changes.");

    shop.docker("rm shop")?;
    until(60, "the stack is gone", || {
        let stacks = shop.shoal("ls -q")?;
        ensure!(stacks.is_empty(), "{stacks}");
        Ok(())
    })?;
    lab.down()
}

const DOTTED: &str = r#"
services:
  db.shop.test:
    image: page:1
    command: sh -c 'echo started; exec sleep 600'
    stop_signal: SIGKILL
  web:
    image: page:1
    command: sh -c 'until nslookup -type=a db.shop.test. | grep -q ^Name; do sleep 1; done; echo found; exec sleep 600'
    stop_signal: SIGKILL
    dns: [127.0.0.1]
    depends_on: [db.shop.test]
networks:
  default:
    driver_opts: {com.docker.network.bridge.name: "shop0"}
"#;

#[test]
fn a_service_with_dots_in_its_name_resolves() -> anyhow::Result<()> {
    let lab = Lab::up("stack-dots", 1, 0)?;
    let shop = Shop::new(&lab)?;
    shop.write("compose.yaml", DOTTED)?;
    shop.shoal("deploy --detach --resolve-image never shop")?;
    shop.await_log("| found", 1)?;
    until(60, "the log is found by the file's name", || {
        let log = shop.shoal("logs shop db.shop.test")?;
        ensure!(log.contains("started") && !log.contains("found"), "{log}");
        Ok(())
    })?;
    lab.down()
}

const RISKY: &str = "
services:
  db:
    image: page:1
    command: sleep 600
    stop_signal: SIGKILL
    environment: {DB_PASSWORD: '${OLD_PASSWORD-hunter2}'}
    volumes: ['data:/data']
volumes: {data: }
";

#[test]
fn a_deployers_stack_is_cured_in_its_file_and_lifted_settings_are_named() -> anyhow::Result<()> {
    let lab = Lab::up_for_users("stack-cures", 1, 1)?;
    let shop = Shop::new(&lab)?;
    lab.own_cli("m1", "swarm update --default-volume-affinity preferred")?
        .ok()?;
    shop.write("compose.yaml", RISKY)?;
    let deploy = "deploy --detach --resolve-image never";
    let file = shop.folder.path().join("compose.yaml");
    let deployer = lab.user("m1", "ci", "--role deployer --stack shop")?;
    deployer
        .shoal(&format!("stack {deploy} -c {} shop", file.display()))?
        .ok()?;

    let await_cures = |count: usize| {
        let mut pieces = Vec::new();
        until(60, "the doctor has the expected cures", || {
            let report: Value =
                serde_json::from_str(&lab.own_cli("m1", "doctor --format json")?.out)?;
            let findings = report["Findings"].as_array().context("no list")?.iter();
            pieces = findings
                .filter(|one| one["Check"] != "boot-volume")
                .filter_map(|one| one["FileCure"].as_str().map(str::to_owned))
                .collect();
            ensure!(pieces.len() == count, "{report}");
            Ok(())
        })?;
        anyhow::Ok(pieces)
    };
    let mut pieces = await_cures(3)?;
    pieces.push("services: {db: {deploy: {labels: {shoal.volume-affinity: follow}}}}".to_owned());
    shop.write("cures.yaml", &pieces.join("\n---\n"))?;
    let shown = lab.own_cli("m1", "doctor")?.out;
    ensure!(
        shown.contains("\n      db:\n") && !shown.contains("service update"),
        "{shown}"
    );

    shop.write(".env", "OLD_PASSWORD=")?;
    shop.write("db-db-password.txt", "hunter2")?;
    for client in [binary().as_str(), "docker"] {
        shop.shoal(&format!("{deploy} -c compose.yaml -c cures.yaml shop"))?;
        await_cures(0)?;
        // A planner may change the service between the two requests of Docker's client.
        until(30, "the deployment names the setting", || {
            let said = shop
                .run(client, &format!("{deploy} -c compose.yaml shop"))?
                .err;
            ensure!(
                said.contains("shoal.volume-affinity=follow is lifted"),
                "{client}: {said}"
            );
            Ok(())
        })?;
    }
    lab.down()
}

const BUILT: &str = "
services:
  web:
    build: .
    image: localhost:1/team/web
    command: sh -c 'cat /version; exec sleep 600'
    tty: true
    stop_signal: SIGKILL
    deploy:
      placement: {constraints: [node.role==worker]}
      update_config: {monitor: 100ms}
      rollback_config: {monitor: 100ms}
";

const FAILING: &str = "
services:
  migrate:
    image: page:1
    command: sh -c 'exit 3'
    secrets: [key]
  large:
    image: page:1
    depends_on: {migrate: {condition: service_completed_successfully}}
    deploy: {resources: {reservations: {cpus: 9999}}}
secrets:
  key: {file: key}
";

#[test]
fn a_stack_is_built_planned_pruned_and_removed() -> anyhow::Result<()> {
    let lab = Lab::up("stack-build", 1, 1)?;
    let shop = Shop::new(&lab)?;
    shop.write("compose.yaml", BUILT)?;
    shop.write("Dockerfile", "FROM page:1\nCOPY version /\n")?;
    shop.write("version", "first\n")?;
    shop.shoal("deploy shop")?;
    shop.await_log("| first", 1)?;
    let tasks = shop.shoal("ps -q shop")?;

    shop.write("more.yaml", FAILING)?;
    shop.write("key", "hunter2")?;
    let plan = shop.shoal("plan -c compose.yaml -c more.yaml shop")?;
    ensure!(
        plan.contains("shop_key") && plan.contains("no room for 1 task"),
        "{plan}"
    );
    ensure!(
        !plan.contains("hunter2") && !plan.contains("shop_web"),
        "{plan}"
    );
    assert_eq!(lab.ok("m1", "secret ls -q")?, "");
    let cause = shop.refused("deploy -q -c compose.yaml,more.yaml shop")?;
    ensure!(
        cause.contains("shop_migrate") && cause.contains("exit (3)"),
        "{cause}"
    );

    let plan = shop.shoal("plan --prune --format {{.Action}}:{{.Name}} shop")?;
    ensure!(plan.contains("remove:shop_migrate"), "{plan}");
    let inactive = "services: {migrate: {image: 'page:1', profiles: [tools]}}";
    shop.write("tools.yaml", inactive)?;
    let line = "plan -c compose.yaml,tools.yaml --prune --format {{.Action}}:{{.Name}} shop";
    let plan = shop.shoal(line)?;
    ensure!(plan.contains("keep:shop_migrate"), "{plan}");
    let pruned = shop.run(&binary(), "deploy --prune shop")?;
    ensure!(pruned.err.contains("shop_migrate is removed"), "{pruned:?}");
    pruned.ok()?;
    assert_eq!(shop.shoal("services --format {{.Name}} shop")?, "shop_web");
    assert_eq!(shop.shoal("ps -q -f name=shop_web shop")?, tasks);
    assert_eq!(
        shop.shoal("history --format {{.State}} shop")?,
        "deployed\nfailed\ndeployed"
    );

    shop.write("version", "second\n")?;
    shop.shoal("deploy shop")?;
    shop.await_log("| second", 1)?;
    shop.shoal("rollback shop")?;
    shop.await_log("| first", 2)?;

    shop.shoal("rm shop")?;
    assert_eq!(lab.ok("w1", "ps -q")?, "");
    assert_eq!(lab.ok("m1", "secret ls -q")?, "");
    assert_eq!(shop.shoal("ls -q")?, "");
    lab.down()
}

#[test]
fn a_volume_of_compose_is_neither_missed_nor_removed_in_silence() -> anyhow::Result<()> {
    let lab = Lab::up("stack-data", 1, 1)?;
    let shop = Shop::new(&lab)?;
    let db = "{image: 'page:1', volumes: ['data:/data'], deploy: {replicas: 0}}";
    shop.write(
        "compose.yaml",
        &format!("services: {{db: {db}}}\nvolumes: {{data: {{}}}}"),
    )?;
    lab.ok(
        "m1",
        "volume create --label com.docker.compose.project=shop shop_data",
    )?;

    let deployed = shop.run(&binary(), "deploy --resolve-image never shop")?;
    ensure!(!deployed.err.contains("elsewhere"), "{}", deployed.err);
    deployed.ok()?;
    crate::volumes::until_listed(&lab, "shop_data,m1,in use")?;

    lab.own_cli("m1", "compose -p shop down -v")?.ok()?;
    ensure!(lab.ok("m1", "volume ls -q")? == "shop_data");

    shop.shoal("rm shop")?;
    lab.own_cli("m1", "compose -p shop down -v")?.ok()?;
    ensure!(lab.ok("m1", "volume ls -q")?.is_empty());

    surprising_volumes_are_named(&shop)?;
    lab.down()
}

fn surprising_volumes_are_named(shop: &Shop<'_>) -> anyhow::Result<()> {
    let lab = shop.lab;
    let define = |volume: &str| {
        let db = "{image: 'page:1', volumes: ['rows:/data'], deploy: {replicas: 0}}";
        shop.write(
            "compose.yaml",
            &format!("services: {{db: {db}}}\nvolumes: {{rows: {volume}}}"),
        )
    };
    let says = |output: CommandOutput, text: &str| {
        ensure!(
            output.code == 0 && format!("{output:?}").contains(text),
            "{output:?}"
        );
        Ok(())
    };
    let deploy = "deploy --detach --resolve-image never -c compose.yaml shop";

    define("{external: true}")?;
    ensure!(
        shop.refused(deploy)?
            .contains("no node has the external volume rows")
    );
    lab.ok("w1", "volume create rows")?;
    shop.shoal(deploy)?;

    let ignored = "the volume rows exists and keeps its old options (device, type)";
    define("{name: rows, driver_opts: {type: tmpfs, device: tmpfs}}")?;
    says(shop.run(&binary(), deploy)?, &format!("on w1, {ignored}"))?;

    lab.ok("m1", "volume create rows")?;
    let mount = "--mount src=rows,dst=/data,volume-opt=type=tmpfs,volume-opt=device=tmpfs";
    for line in [
        "volume create -o type=tmpfs -o device=tmpfs rows",
        &format!("create {mount} page:1 true"),
        &format!("service create -d --no-resolve-image --replicas 0 {mount} page:1"),
    ] {
        says(lab.own_cli("m1", line)?, ignored)?;
    }
    Ok(())
}
