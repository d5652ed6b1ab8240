//! The cluster knows its volumes, and their data follows the tasks.

use anyhow::{Context, ensure};
use shoal_tests::command::{CommandOutput, run};
use shoal_tests::image::NAME;
use shoal_tests::lab::{Lab, binary};
use shoal_tests::wait::until;

use crate::service::converged;

const SHOP: &str = "
x-idle: &idle
  image: page:1
  command: sleep 600
  stop_signal: SIGKILL
  deploy: {update_config: {monitor: 100ms}}
services:
  db: {<<: *idle, volumes: ['data:/data', 'logs:/logs']}
  reader: {<<: *idle, volumes: ['data:/data:ro']}
volumes: {data: {}, logs: {}}
";

pub(crate) const FILL: &str =
    "echo orders >rows; busybox chown 1000:7 rows .; busybox chmod 4750 rows
    busybox ln rows twin; busybox ln -s /nowhere link; busybox mkfifo pipe
    dd if=rows of=sparse bs=1M seek=64; touch -t 200102030405 rows .";

/// Prints the content and the metadata, and fails if the holes were filled.
pub(crate) const DESCRIBE: &str = "busybox stat -c '%N %F %a %u %g %h %y' . *; cat rows
    test $(busybox stat -c %b sparse) -lt 1000";

/// Runs a command that must succeed, and returns both of its outputs.
pub(crate) fn shoal(lab: &Lab, line: &str) -> anyhow::Result<String> {
    let CommandOutput { code, out, err } = lab.own_cli("m1", line)?;
    ensure!(code == 0, "{line}: {err}{out}");
    Ok(err + &out)
}

pub(crate) fn contains(text: &str, parts: &[&str]) -> anyhow::Result<()> {
    ensure!(
        parts.iter().all(|part| text.contains(part)),
        "not all of {parts:?} are in: {text}"
    );
    Ok(())
}

/// Runs a script in the volume of a service's task.
pub(crate) fn inside(lab: &Lab, service: &str, script: &str) -> anyhow::Result<String> {
    let socket = lab.socket("m1");
    let script = format!("cd /data; {script}");
    let args = [
        "-H", &socket, "service", "exec", service, "sh", "-ec", &script,
    ];
    run(&binary(), &args)?.ok().context(script)
}

pub(crate) fn until_inside(
    lab: &Lab,
    service: &str,
    script: &str,
    expected: &str,
) -> anyhow::Result<()> {
    let agrees = || {
        let found = inside(lab, service, script)?;
        ensure!(found == expected, "{found}");
        Ok(())
    };
    until(90, &format!("{service} has {expected:?}"), agrees).map(drop)
}

pub(crate) fn until_said(lab: &Lab, line: &str, part: &str) -> anyhow::Result<()> {
    until(90, line, || contains(&shoal(lab, line)?, &[part])).map(drop)
}

/// Waits for a volume, which is given as `NAME,NODE,STATE`.
pub(crate) fn until_listed(lab: &Lab, volume: &str) -> anyhow::Result<()> {
    until_said(
        lab,
        "volume ls --cluster -q --format {{.Name}},{{.Node}},{{.State}}",
        volume,
    )
}

/// Makes the volume `data` on a host, without the cluster's help.
fn seed(lab: &Lab, host: &str, command: &str) -> anyhow::Result<()> {
    lab.ok(
        host,
        &format!("run --rm --network none -v data:/data -w /data {NAME} {command}"),
    )?;
    until_listed(lab, &format!("data,{host},"))
}

fn create_database(lab: &Lab) -> anyhow::Result<String> {
    let flags = "--stop-signal KILL --update-monitor 100ms --mount src=data,dst=/data";
    lab.service("m1", "db", flags, &["sleep", "1000"])
}

#[test]
fn shared_volumes_move_together_and_outlive_their_stack() -> anyhow::Result<()> {
    let lab = Lab::up_for_users("volume-moves", 1, 1)?;
    lab.load_image(&["m1", "w1"])?;
    let file = format!("{}/compose.yaml", lab.dir());
    std::fs::write(&file, SHOP)?;
    let deploy = format!("stack deploy --timeout 1m --resolve-image never -c {file} shop");
    shoal(&lab, "node update --availability pause m1")?;
    shoal(&lab, &deploy)?;
    shoal(&lab, "node update --availability active m1")?;
    inside(&lab, "shop_db", FILL)?;
    let content = inside(&lab, "shop_db", DESCRIBE)?;

    let stranger = lab.user("m1", "bo", "--role deployer --stack blog")?;
    let list = stranger.shoal("volume ls --cluster -f name=data")?.ok()?;
    contains(
        &list,
        &["shop_data", "w1", "shop_db, shop_reader", "in use"],
    )?;
    until_said(&lab, "volume ls --cluster --format {{.Size}}", "B")?;
    for verb in ["move", "use", "forget -f"] {
        let refusal = stranger
            .shoal(&format!("volume {verb} shop_data w1"))?
            .refused()?;
        contains(&refusal, &["permission denied"])?;
    }
    contains(
        &lab.own_cli("w1", "volume ls --cluster")?.refused()?,
        &["not a swarm manager"],
    )?;

    let owner = lab.user("m1", "ci", "--role deployer --stack shop")?;
    let moved = owner.shoal("volume move shop_data m1")?.ok()?;
    contains(
        &moved,
        &["shop_logs", "from w1 to m1, with shop_db, shop_reader"],
    )?;
    ensure!(lab.ok("w1", "ps -q")?.is_empty());
    assert_eq!(inside(&lab, "shop_reader", DESCRIBE)?, content);
    until_said(
        &lab,
        "events --since 10m --until 0s -f event=move",
        "shop_logs",
    )?;
    until_said(&lab, "audit --filter user=ci", "volume.move")?;
    until_said(
        &lab,
        "volume ls --cluster --copies -f node=w1 -f state=copy",
        "shop_data",
    )?;

    inside(&lab, "shop_db", "echo more >>rows")?;
    let content = inside(&lab, "shop_db", DESCRIBE)?;
    contains(
        &shoal(&lab, "node drain m1")?,
        &["Volume shop_data", "moves with its tasks"],
    )?;
    until_inside(&lab, "shop_db", DESCRIBE, &content)?;
    shoal(&lab, "node update --availability active m1")?;

    shoal(&lab, "node drain --keep-volumes w1")?;
    lab.ok("w1", "container prune -f")?;
    contains(
        &lab.own_cli("w1", "volume prune -af")?.ok()?,
        &["Spared", "shop_data", "shop_logs"],
    )?;
    ensure!(lab.ok("m1", "ps -q")?.is_empty());
    shoal(&lab, "node update --availability active w1")?;
    until_inside(&lab, "shop_db", DESCRIBE, &content)?;

    shoal(&lab, "stack rm shop")?;
    shoal(&lab, &deploy)?;
    for service in ["shop_db", "shop_reader"] {
        assert_eq!(inside(&lab, service, DESCRIBE)?, content);
    }
    lab.down()
}

#[test]
fn only_a_user_chooses_among_namesakes_or_gives_data_up() -> anyhow::Result<()> {
    let lab = Lab::up("volume-choices", 1, 1)?;
    lab.load_image(&["m1", "w1"])?;
    seed(&lab, "m1", "touch stale")?;
    seed(&lab, "w1", "touch rows")?;
    create_database(&lab)?;
    until_listed(&lab, "data,w1,ambiguous")?;
    contains(
        &lab.own_cli("m1", "volume forget -f data")?.refused()?,
        &["m1", "w1"],
    )?;
    shoal(&lab, "volume use data w1")?;
    until_inside(&lab, "db", "ls", "rows")?;

    // Volumes are never merged, so the namesake is in the way.
    let container = lab.ok("w1", "ps -q")?;
    lab.own_cli("m1", "volume move --from w1 data m1")?
        .refused()?;
    contains(
        &lab.own_cli("m1", "node drain w1")?.refused()?,
        &["cannot move", "--keep-volumes"],
    )?;
    ensure!(lab.ok("w1", "ps -q")? == container, "the task has stopped");
    shoal(&lab, "node update --availability active w1")?;
    shoal(&lab, "volume rm data")?;

    lab.ok("w1", "swarm leave")?;
    contains(
        &shoal(&lab, "node rm -f w1")?,
        &["w1 has the volume data of db"],
    )?;
    until_listed(&lab, "data,w1,unavailable")?;
    let asked = lab.own_cli("m1", "volume forget data w1")?;
    contains(&asked.out, &["gives up the data", "db"])?;
    asked.refused()?;
    ensure!(lab.ok("m1", "ps -q")?.is_empty());

    shoal(&lab, "volume forget -f data w1")?;
    until_inside(&lab, "db", "ls", "")?;
    lab.down()
}

#[test]
fn in_long_runs_a_cut_cable_and_killed_daemons_leave_one_whole_copy() -> anyhow::Result<()> {
    const SUMS: &str = "busybox md5sum *";

    let lab = Lab::up("volume-faults", 1, 2)?;
    lab.load_image(&["m1", "w1", "w2"])?;
    shoal(&lab, "swarm update --volume-bandwidth 16mbit")?;
    seed(&lab, "w1", "touch log")?;
    create_database(&lab)?;
    converged(&lab, "m1", "db", "1/1")?;

    for (target, victim, fault, cure) in [
        ("w2", "w2", &["cut"][..], "mend"),
        ("w1", "w2", &["kill", "-9"], "start"),
        ("w2", "w2", &["kill", "-9"], "start"),
        ("w1", "m1", &["kill", "-9"], "start"),
    ] {
        inside(&lab, "db", "head -c 30000000 /dev/urandom >table")?;
        shoal(&lab, &format!("volume move -d data {target}"))?;
        until_said(&lab, "volume ls --cluster", ", 20% of")?;
        let sums = inside(&lab, "db", &format!("echo {victim} >>log; {SUMS}"))?;

        lab.shoal(&[fault, &[victim]].concat())?.ok()?;
        if victim != "m1" {
            until_said(
                &lab,
                "node ls --format {{.Hostname}},{{.Status}}",
                &format!("{victim},Down"),
            )?;
        }
        lab.shoal(&[cure, victim])?.ok()?;
        until_inside(&lab, "db", SUMS, &sums)?;

        until_said(
            &lab,
            &format!("volume move data {target}"),
            "Volume data is on",
        )?;
        assert_eq!(inside(&lab, "db", SUMS)?, sums);
        until(60, "only the target shows the volume", || {
            for host in ["w1", "w2"] {
                ensure!(
                    lab.ok(host, "volume ls -q")?.is_empty() == (host != target),
                    "{host}"
                );
            }
            Ok(())
        })?;
    }

    let sums = inside(&lab, "db", SUMS)?;
    shoal(&lab, "volume move -d data m1")?;
    shoal(&lab, "volume move --cancel data")?;
    until_listed(&lab, "data,w1,in use")?;

    let updated = shoal(
        &lab,
        "service update --constraint-add node.role==manager db",
    )?;
    contains(&updated, &["volume data on w1: copying to m1"])?;
    ensure!(!updated.contains("stayed"), "{updated}");
    assert_eq!(inside(&lab, "db", SUMS)?, sums);
    lab.down()
}

#[test]
fn the_removal_of_a_volume_takes_only_ended_tasks_along() -> anyhow::Result<()> {
    let lab = Lab::up("volume-rm", 1, 0)?;
    lab.load_image(&["m1"])?;
    let flags = "--stop-signal KILL --mount source=old,target=/data";
    let program = ["sh", "-c", "echo started; exec sleep 600"];
    lab.service("m1", "db", flags, &program)?;
    converged(&lab, "m1", "db", "1/1")?;
    until_said(&lab, "service logs db", "started")?;
    let first = lab.ok("m1", "ps -q")?;
    lab.own_cli("m1", "volume rm old")?.refused()?;

    let mount = "--mount-add source=new,target=/data";
    shoal(
        &lab,
        &format!("service update --update-monitor 1ms {mount} db"),
    )?;
    lab.ok(
        "m1",
        &format!("create --name plain -v old:/data {NAME} true"),
    )?;
    lab.own_cli("m1", "volume rm old")?.refused()?;
    contains(&lab.ok("m1", "ps -aq")?, &[first.as_str()])?;

    lab.ok("m1", "rm plain")?;
    until_said(&lab, "volume rm old", "old")?;
    ensure!(!lab.ok("m1", "ps -aq")?.contains(&first));
    until(30, "the log of the ended task is kept", || {
        let lines = lab.ok("m1", "service logs --raw db")?;
        ensure!(lines.matches("started").count() == 2, "{lines}");
        Ok(())
    })?;
    lab.down()
}
