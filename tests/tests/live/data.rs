//! With the default settings, unnamed volumes and binds keep their data, and data has one writer.

use anyhow::ensure;
use shoal_tests::command::run_with_input;
use shoal_tests::image::{NAME, busybox, entry};
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

use crate::service::converged;
use crate::volumes::{contains, inside, shoal, until_inside, until_listed, until_said};

/// No registry answers for this name.
const STORE: &str = "127.0.0.1:9/store";
/// Writes to `/late` only at its stop, as Redis does.
const SERVER: &str = "trap 'echo stopped >/late/note; exit' TERM; while :; do sleep 0.1; done";

const SHOP: &str = "
services:
  db:
    image: page:1
    command: sleep 600
    stop_signal: SIGKILL
    volumes: ['rows:/data']
    deploy: {update_config: {monitor: 100ms}}
volumes: {rows: {name: rows}}
";

/// Imports an image with three volumes, which has one file in `/data`.
fn import_store(lab: &Lab, tag: &str, file: &str) -> anyhow::Result<()> {
    let mut files = Vec::new();
    entry(&mut files, "data/", b'5', 0o755, "", &[])?;
    entry(&mut files, &format!("data/{file}"), b'0', 0o644, "", b"1")?;
    files.extend(busybox()?);

    let name = format!("{STORE}:{tag}");
    let volumes = r#"VOLUME ["/data", "/late", "/tmp"]"#;
    let import = lab.docker_command("m1", &["import", "-c", volumes, "-", &name]);
    run_with_input(import, &files)?.ok().map(drop)
}

fn create_store(lab: &Lab) -> anyhow::Result<()> {
    let line = format!(
        "service create -d --name db --restart-delay 100ms --update-monitor 100ms \
         --rollback-monitor 100ms {STORE}:1 sh -c"
    );
    let words = Vec::from_iter(line.split(' ').chain([SERVER]));
    lab.docker("m1", &words)?.ok()?;
    converged(lab, "m1", "db", "1/1")
}

#[test]
fn a_changed_unnamed_volume_stays_with_its_slot() -> anyhow::Result<()> {
    let lab = Lab::up("data-unnamed", 1, 1)?;
    import_store(&lab, "1", "first")?;
    import_store(&lab, "2", "second")?;
    shoal(&lab, "node update --availability pause m1")?;
    create_store(&lab)?;
    shoal(&lab, "node update --availability active m1")?;

    inside(&lab, "db", "echo orders >rows; touch /tmp/scratch")?;
    let container = lab.ok("w1", "ps -q")?;
    lab.ok("w1", &format!("kill {container}"))?;
    // The new task lists no file in the other two volumes.
    until_inside(&lab, "db", "cat rows; ls /tmp; ls /late", "orders")?;

    shoal(&lab, "service update --force db")?;
    until_inside(&lab, "db", "cat rows /late/note", "orders\nstopped")?;

    shoal(&lab, "service rm db")?;
    lab.until_empty(&["w1"])?;
    create_store(&lab)?;
    until_inside(&lab, "db", "cat rows /late/note", "orders\nstopped")?;

    contains(
        &shoal(&lab, "node drain w1")?,
        &["unnamed volume at /data", "moves with its tasks"],
    )?;
    ensure!(lab.ok("w1", "ps -q")?.is_empty());
    until_inside(&lab, "db", "cat rows /late/note", "orders\nstopped")?;

    let updated = shoal(&lab, &format!("service update --image {STORE}:2 db"))?;
    contains(&updated, &["has other files at /data"])?;
    until_inside(&lab, "db", "ls; cat /late/note", "second\nstopped")?;

    shoal(&lab, "service rollback db")?;
    until_inside(&lab, "db", "ls; cat rows", "first\nrows\norders")?;
    until_said(&lab, "problems", "No problems")?;
    lab.down()
}

/// The hosts of a lab share their folders, so only the place of the task shows the tie.
#[test]
fn a_written_bind_holds_its_task_until_a_constraint_releases_it() -> anyhow::Result<()> {
    let lab = Lab::up("data-bind", 1, 1)?;
    lab.load_image(&["m1", "w1"])?;
    let folder = format!("{}/site", lab.dir());
    std::fs::create_dir(&folder)?;

    // Without the tie, the scheduler would prefer the empty node.
    shoal(&lab, "node update --availability pause m1")?;
    let common = "--stop-signal KILL --update-monitor 100ms";
    let flags = format!("{common} --mount type=bind,src={folder},dst=/data");
    lab.service("m1", "site", &flags, &["sleep", "600"])?;
    lab.service("m1", "ballast", common, &["sleep", "600"])?;
    converged(&lab, "m1", "site", "1/1")?;
    converged(&lab, "m1", "ballast", "1/1")?;
    until_listed(&lab, &format!("{folder},w1,"))?;
    shoal(&lab, "node update --availability active m1")?;

    let update = "service update --force --update-order start-first site";
    contains(&shoal(&lab, update)?, &["despite start-first"])?;
    let running_on = |host: &str| lab.ok(host, "ps -q --filter name=^site[.]");
    let container = running_on("w1")?;
    ensure!(container.lines().count() == 1 && running_on("m1")?.is_empty());

    shoal(&lab, "service rm ballast")?;
    let refusal = lab.own_cli("m1", "node drain w1")?.refused()?;
    contains(&refusal, &["w1 is not drained", folder.as_str(), ":ro"])?;
    ensure!(running_on("w1")? == container, "the task has stopped");
    shoal(&lab, "node update --availability active w1")?;

    let update = "service update --constraint-add node.role==manager site";
    contains(&shoal(&lab, update)?, &["its data stayed on w1"])?;
    ensure!(!running_on("m1")?.is_empty() && running_on("w1")?.is_empty());

    let left = format!("stayed in the bound path {folder} on w1");
    until(90, "the folder that is left is a problem", || {
        let problems = lab.own_cli("m1", "problems --format json")?;
        contains(&problems.out, &[left.as_str()])
    })?;
    shoal(&lab, &format!("volume forget -f {folder} w1"))?;
    until_said(&lab, "problems", "No problems")?;
    lab.down()
}

#[test]
fn a_stack_is_refused_the_volume_of_another_writer() -> anyhow::Result<()> {
    let lab = Lab::up("data-writers", 1, 1)?;
    lab.load_image(&["m1", "w1"])?;
    let file = format!("{}/compose.yaml", lab.dir());
    std::fs::write(&file, SHOP)?;
    let deploy = |stack: &str| {
        let line = format!("stack deploy --timeout 1m --resolve-image never -c {file} {stack}");
        lab.own_cli("m1", &line)
    };

    let plain = format!("run -d --name plain --network none -v rows:/data {NAME} sleep 600");
    lab.ok("w1", &plain)?;
    lab.ok("w1", "exec plain touch /data/orders")?;
    until_listed(&lab, "rows,w1,")?;
    contains(
        &deploy("shop")?.refused()?,
        &["the container plain on w1 writes to the volume rows"],
    )?;
    ensure!(lab.ok("m1", "service ls -q")?.is_empty());

    lab.ok("w1", "kill plain")?;
    deploy("shop")?.ok()?;
    until_inside(&lab, "shop_db", "ls", "orders")?;

    contains(
        &deploy("staging")?.refused()?,
        &["the stack shop writes the volume rows"],
    )?;
    lab.down()
}
