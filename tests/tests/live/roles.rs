//! Tests of the roles of users with both command lines.

use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};

use anyhow::{Context, ensure};
use shoal_tests::command::CommandOutput;
use shoal_tests::image::NAME;
use shoal_tests::lab::{Lab, binary};
use shoal_tests::users::User;
use shoal_tests::wait::until;

const PASSWORD: &str = "hunter2";

/// Writes a stack file whose service mounts `source`, and returns its path.
fn stack_file(lab: &Lab, source: &str) -> anyhow::Result<String> {
    let path = format!("{}/stack.yml", lab.dir());
    let text = format!(
        "version: '3.8'
services:
  web:
    image: {NAME}
    command: [sh, -c, 'echo ready; exec sleep 1000', {PASSWORD}]
    stop_signal: SIGKILL
    environment: [KEY={PASSWORD}]
    logging: {{driver: json-file, options: {{env: KEY}}}}
    deploy: {{update_config: {{monitor: 100ms}}}}
    volumes: ['{source}:/data']
    networks: [default, proxy]
    secrets: [key]
    configs: [page]
networks: {{proxy: {{external: true}}}}
volumes: {{data: {{}}}}
secrets: {{key: {{file: key}}}}
configs: {{page: {{file: key}}}}
"
    );
    std::fs::write(format!("{}/key", lab.dir()), PASSWORD)?;
    std::fs::write(&path, text)?;
    Ok(path)
}

/// Starts a cluster with the stack `blog` of an admin.
fn cluster(name: &str) -> anyhow::Result<Lab> {
    let lab = Lab::up_for_users(name, 1, 0)?;
    lab.load_image(&["m1"])?;
    lab.ok(
        "m1",
        "network create -d overlay --label shoal.shared-with=* proxy",
    )?;
    let file = stack_file(&lab, "data")?;
    lab.own_cli("m1", &format!("stack deploy --detach=false -c {file} blog"))?
        .ok()?;
    Ok(lab)
}

fn denied(output: CommandOutput, cause: &str) -> anyhow::Result<()> {
    let error = output.refused()?;
    ensure!(
        error.contains("permission denied for") && error.contains(cause),
        "{cause}: {error}"
    );
    Ok(())
}

/// Starts a command, and waits for its first line.
fn stream(user: &User, program: &str, args: &[&str]) -> anyhow::Result<Child> {
    let mut child = user
        .command(program, args)
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    let mut output = BufReader::new(child.stdout.as_mut().context("no output")?);
    ensure!(
        output.read_line(&mut String::new())? > 0,
        "{args:?} has ended"
    );
    Ok(child)
}

#[test]
fn a_viewer_reads_no_value_and_a_removal_ends_streams() -> anyhow::Result<()> {
    let lab = cluster("viewer")?;
    let viewer = lab.user("m1", "eve", "--role viewer")?;
    let admin = lab.user("m1", "ada", "--role admin")?;
    let container = admin.docker("ps -q")?.ok()?;
    let task = viewer.docker("service ps -q blog_web")?.ok()?;
    admin
        .docker(&format!("exec {container} echo {PASSWORD}"))?
        .ok()?;
    admin
        .docker("service update -d --label-add a=b blog_web")?
        .ok()?;

    for run in [User::shoal, User::docker] {
        for line in [
            "version",
            "info",
            "node ls",
            "node ps",
            "node inspect self",
            "service ls",
            "stack ls",
            "stack ps blog",
            "stack services blog",
            "network ls",
            "network inspect proxy",
            "secret ls",
        ] {
            run(&viewer, line)?.ok().context(line)?;
        }
        for line in [
            "service inspect blog_web",
            "service logs --details blog_web",
            "config inspect --pretty blog_page",
            "events --since 10m --until 0s",
            &format!("inspect --type task {task}"),
        ] {
            ensure!(run(&admin, line)?.ok()?.contains(PASSWORD), "{line}");
            let shown = run(&viewer, line)?.ok()?;
            ensure!(
                shown.contains("blog") && !shown.contains(PASSWORD),
                "{line}: {shown}"
            );
        }
        denied(run(&viewer, "swarm join-token manager")?, "role admin")?;
        denied(run(&viewer, "ps")?, "role admin")?;
        denied(
            run(&viewer, "service scale -d blog_web=2")?,
            "role deployer",
        )?;
    }

    lab.ok(
        "m1",
        &format!("service create -d --replicas 0 --name idle {NAME}"),
    )?;
    lab.ok(
        "m1",
        &format!("service update -d --env-add KEY={PASSWORD} idle"),
    )?;
    let history = "service history --no-trunc idle";
    ensure!(admin.shoal(history)?.ok()?.contains(PASSWORD));
    ensure!(!viewer.shoal(history)?.ok()?.contains(PASSWORD));

    let script = "echo in; sleep 1000";
    let streams = [
        (
            "eve",
            stream(&viewer, "docker", &["service", "logs", "-f", "blog_web"])?,
        ),
        (
            "ada",
            stream(&admin, &binary(), &["exec", &container, "sh", "-c", script])?,
        ),
    ];
    for (name, mut child) in streams {
        ensure!(
            child.try_wait()?.is_none(),
            "the stream of {name} has ended early"
        );
        lab.own_cli("m1", &format!("user rm {name}"))?.ok()?;
        until(10, "the stream ends", || {
            child.try_wait()?.map(drop).context("it is open")
        })?;
    }
    ensure!(
        viewer
            .docker("service ls")?
            .refused()?
            .contains("was removed")
    );
    lab.down()
}

#[test]
fn a_deployer_changes_only_its_stacks() -> anyhow::Result<()> {
    let lab = cluster("deployer")?;
    let user = lab.user("m1", "ci", "--role deployer --stack shop --stack wiki")?;

    for (run, stack) in [User::shoal, User::docker]
        .into_iter()
        .zip(["shop", "wiki"])
    {
        let deploy = |source: &str, stack: &str| {
            run(
                &user,
                &format!("stack deploy -c {} {stack}", stack_file(&lab, source)?),
            )
        };
        denied(deploy(&lab.dir(), stack)?, "bind mount")?;
        denied(deploy("data", "blog")?, "not among")?;
        deploy("data", stack)?.ok()?;
        deploy("data", stack)?.ok()?;

        let own = format!("--label com.docker.stack.namespace={stack}");
        for line in [
            format!("service update -d --env-add A=b {stack}_web"),
            format!("service rollback -d {stack}_web"),
            format!("service create -d --replicas 0 --name {stack}_more {own} {NAME}"),
        ] {
            run(&user, &line)?.ok().context(line)?;
        }
        ensure!(
            run(&user, &format!("service inspect {stack}_web"))?
                .ok()?
                .contains(PASSWORD)
        );

        for (flags, cause) in [
            ("--secret-add blog_key", "outside stack"),
            ("--network-add blog_default", "outside stack"),
            ("--network-add host", "role admin"),
            ("--mount-add src=blog_data,dst=/x", "must begin"),
            ("--label-add shoal.privileged=true", "privileged"),
            ("--publish-add 22:22", "port 22"),
        ] {
            denied(
                run(&user, &format!("service update -d {flags} {stack}_web"))?,
                cause,
            )?;
        }
        denied(
            run(&user, &format!("network create {own} {stack}_local"))?,
            "local network",
        )?;
        denied(run(&user, "stack rm blog")?, "not among")?;

        lab.ok(
            "m1",
            &format!("service update -d --cap-add NET_ADMIN {stack}_more"),
        )?;
        denied(
            run(&user, &format!("service update -d --args id {stack}_more"))?,
            "only remove",
        )?;
    }

    let file = stack_file(&lab, "data")?;
    user.shoal(&format!("stack plan -c {file} shop"))?.ok()?;
    user.shoal("stack rollback --detach=false --to 1 shop")?
        .ok()?;
    user.shoal("service exec shop_web true")?.ok()?;
    denied(
        user.shoal("service exec --privileged shop_web true")?,
        "privileged exec",
    )?;
    denied(user.shoal("service exec blog_web true")?, "not among")?;

    user.shoal("stack rm shop")?.ok()?;
    user.docker("stack rm wiki")?.ok()?;
    ensure!(lab.ok("m1", "service ls --format {{.Name}}")? == "blog_web");
    lab.down()
}
