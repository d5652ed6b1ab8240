//! A site comes back from S3 after the loss of all its machines, by the commands of the manual.

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use shoal_tests::backups::{PASSWORD, RESTIC};
use shoal_tests::command::{Process, command, run, run_with_input};
use shoal_tests::lab::{Lab, binary};
use shoal_tests::machines::{Machines, TESTED};
use shoal_tests::postgres::Postgres;
use shoal_tests::servers::{backup_tool, restic};
use shoal_tests::wait::until;

use super::password::PEM;
use super::refused;
use crate::machines::nodes;
use crate::volumes::{contains, shoal, until_inside, until_said};

pub(super) const SECRET: &str = "`Winter #2026;$x\\y";
pub(super) const EXAMPLE: &str = "s3:https://s3.example.com/shop";

/// Serves the buckets in `folder` on `m1`. Returns the server, and the location of a bucket.
pub(super) fn serve_s3(lab: &Lab, folder: &Path) -> anyhow::Result<(Process, String)> {
    let address = format!("{}:9000", lab.address("m1")?);
    let server = command(&binary(), &["lab", "run", "--name", &lab.name, "m1", "--"])
        .args([
            &backup_tool("rclone")?,
            "serve",
            "s3",
            "--config=",
            "--quiet",
            "--addr",
            &address,
        ])
        .args(["--auth-key", &format!("shop,{SECRET}")])
        .arg(folder)
        .spawn()
        .map(Process)?;
    until(30, "S3 answers", || {
        lab.on("m1", &["curl", "-s", &address])?.ok().map(drop)
    })?;
    Ok((server, format!("s3:http://{address}/shop")))
}

/// Returns the commands in a block of the guide, without the word `shoal` and without comments.
fn guide(block: usize) -> anyhow::Result<Vec<String>> {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/docs/data/volume-backups.md");
    let page = fs::read_to_string(page)?.replace("\\\n", "");
    let (_, section) = page
        .split_once("## Bring a whole site back")
        .context("no guide")?;
    let commands = section
        .split("```")
        .nth(2 * block + 1)
        .context("no commands")?
        .lines()
        .filter_map(|line| line.split(" #").next()?.strip_prefix("shoal "));
    Ok(commands.map(str::to_owned).collect())
}

fn files_of(folder: &Path) -> anyhow::Result<String> {
    run(
        "find",
        &[
            &folder.display().to_string(),
            "-type",
            "f",
            "-printf",
            "%P %s %T@\n",
        ],
    )?
    .ok()
}

/// The bucket does not exist yet, which restic would try until its time limit.
fn add_target(lab: &Lab, arguments: &str) -> anyhow::Result<()> {
    let flags = lab.prepare_backups()?;
    let add = format!("backup target add {flags} --password-saved {arguments}");
    fs::write(format!("{}/key.pem", lab.dir()), PEM)?;
    let refusal = refused(lab, &add.replace("backup.key", "key.pem"))?;
    contains(&refusal, &["has no backups yet", "has further lines"])?;
    shoal(lab, &add).map(drop)
}

fn create_job(lab: &Lab) -> anyhow::Result<()> {
    lab.load_image(&["m1"])?;
    let create = "service create -d --name mail --mode replicated-job -l";
    let job = ["shoal.schedule=* * * * * *", "page:1", "true"];
    let words = Vec::from_iter(create.split(' ').chain(job));
    lab.docker("m1", &words)?.ok().map(drop)
}

/// Returns the time of the last backup under the former password.
fn change_password(lab: &Lab, file: &str) -> anyhow::Result<String> {
    let times = lab
        .own_cli("m1", "backup ls --format {{.CreatedAt}}")?
        .ok()?;
    fs::write(file, "another-password-of-the-test")?;
    let change = format!("backup target password --password-saved --password-file {file} offsite");
    contains(&shoal(lab, &change)?, &["cluster: saved", "verified"])?;
    Ok(times.lines().last().context("no backup")?.to_owned())
}

/// The new password opens the repository, and the former one the state.
fn restore_former_state(lab: &Lab, restore: &str) -> anyhow::Result<String> {
    let restore = format!("{restore} --image {RESTIC}");
    contains(&refused(lab, &restore)?, &["--former-password-file"])?;
    let former = format!("{}/backup.key", lab.dir());
    let told = shoal(lab, &format!("{restore} --former-password-file {former}"))?;
    // The restored target has taken the new password.
    contains(
        &lab.own_cli("m1", "doctor")?.out,
        &["backup-password-change"],
    )?;
    Ok(told)
}

fn await_rows(lab: &Lab) -> anyhow::Result<()> {
    let socket = lab.socket("m1");
    let psql = "service exec db psql -h /data -U postgres -Atc".split(' ');
    let words = Vec::from_iter(
        ["-H", &socket]
            .into_iter()
            .chain(psql)
            .chain(["table orders"]),
    );
    until(90, "the database has its rows", || {
        contains(&run(&binary(), &words)?.ok()?, &["book"])
    })
    .map(drop)
}

#[test]
fn a_site_comes_back_on_fresh_machines() -> anyhow::Result<()> {
    let safe = tempfile::tempdir()?;
    let buckets = safe.path().join("buckets");
    fs::create_dir(&buckets)?;
    let keys = safe.path().join("s3.env").display().to_string();
    let lines = format!("AWS_ACCESS_KEY_ID=shop # ours\nAWS_SECRET_ACCESS_KEY='{SECRET}'\n");
    fs::write(&keys, lines)?;
    let new_key = safe.path().join("new.key").display().to_string();

    let lab = Lab::up("backup-site", 1, 1)?;
    let (server, location) = serve_s3(&lab, &buckets)?;
    add_target(&lab, &format!("--keys-file {keys} offsite {location}"))?;
    let postgres = Postgres::start(&lab, 1, "")?;
    postgres.query("create table orders as select 'book' as item")?;
    shoal(&lab, "node update --label-add disk=fast w1")?;
    // Under this affinity, the task would start empty as soon as its former node is removed.
    shoal(
        &lab,
        "service update -d --backup offsite --volume-affinity preferred --constraint-add node.labels.disk==fast db",
    )?;
    create_job(&lab)?;
    contains(
        &shoal(&lab, "backup run")?,
        &["db.1: saved", "cluster: saved"],
    )?;
    let before_change = change_password(&lab, &new_key)?;
    drop((postgres, server));
    lab.down()?;

    let lab = Lab::up_with("backup-site", 1, 1, &["--no-cluster"])?;
    let (server, location) = serve_s3(&lab, &buckets)?;
    lab.prepare_backups()?;
    let saved = files_of(&buckets)?;
    let [restore, join, volumes, confirm] = <[String; 4]>::try_from(guide(1)?)
        .ok()
        .context("not four commands")?;
    let restore = restore
        .replace(EXAMPLE, &location)
        .replace("backup.key", &new_key)
        .replace("s3.env", &keys);
    let told = restore_former_state(&lab, &format!("{restore} --at {before_change}"))?;
    contains(&told, &["1 volumes wait", "hold the real secrets"])?;

    ensure!(join.starts_with("swarm join --token"));
    let join = told
        .lines()
        .find_map(|line| line.trim().strip_prefix("shoal swarm join"));
    lab.own_cli(
        "w1",
        &format!("swarm join{}", join.context("no command to join")?),
    )?
    .ok()?;
    until_said(
        &lab,
        "node ls -f role=worker --format {{.Hostname}},{{.Status}}",
        "w1,Ready",
    )?;
    until_said(
        &lab,
        "service ps --no-trunc db",
        "shoal backup restore --all",
    )?;
    contains(&shoal(&lab, &volumes)?, &["rows: restored on w1"])?;
    await_rows(&lab)?;

    contains(&lab.own_cli("m1", "doctor")?.out, &["restore-unconfirmed"])?;
    contains(&refused(&lab, "backup run")?, &["changes no backup"])?;
    ensure!(files_of(&buckets)? == saved);
    let jobs = || {
        Ok::<_, anyhow::Error>(
            lab.ok("m1", "ps -aq -f name=mail")? + &lab.ok("w1", "ps -aq -f name=mail")?,
        )
    };
    ensure!(jobs()?.is_empty());

    shoal(&lab, &confirm)?;
    until(90, "the job runs", || {
        ensure!(!jobs()?.is_empty());
        Ok(())
    })?;
    contains(&shoal(&lab, "backup run db")?, &["db.1: saved"])?;
    drop(server);
    lab.down()
}

/// Saves a site whose database needs a label of `m2`, and removes its machines.
fn lose_site(name: &str, buckets: &Path, keys: &str) -> anyhow::Result<()> {
    let lab = Lab::up(name, 2, 0)?;
    let (server, location) = serve_s3(&lab, buckets)?;
    let flags = lab.prepare_backups()?;
    let add = format!("backup target add {flags} --password-saved --keys-file {keys}");
    shoal(&lab, &format!("{add} offsite {location}"))?;

    lab.load_image(&["m1", "m2"])?;
    shoal(&lab, "node update --label-add edge=yes m1")?;
    let labels = "--label-add disk=fast --label-add shoal.login=root@lost";
    shoal(&lab, &format!("node update {labels} m2"))?;
    let flags =
        "-l shoal.backup=offsite --constraint node.labels.disk==fast --mount src=rows,dst=/data";
    lab.service("m1", "db", flags, &["sleep", "600"])?;
    until_inside(&lab, "db", "echo book >orders; cat orders", "book")?;
    contains(
        &shoal(&lab, "backup run")?,
        &["db.1: saved", "cluster: saved"],
    )?;

    drop(server);
    lab.down()
}

fn the_node_of_a_folder_is_kept(machines: &Machines, password_file: &str) -> anyhow::Result<()> {
    let flags = format!("--image {RESTIC} --password-file {password_file} --password-saved");
    machines.ok(&format!(
        "backup target add {flags} --node m3 shelf /var/shelf"
    ))?;
    let refusal = machines.shoal("machine rm m3")?.refused()?;
    contains(&refusal, &["in the target shelf", "--abandon-data"])?;

    // A manager cannot be removed, so the warning precedes the request.
    let warning = machines.shoal("node rm m3")?.refused()?;
    contains(&warning, &["m3 has the folder of the backup target shelf"])
}

#[test]
fn a_site_comes_back_from_a_laptop() -> anyhow::Result<()> {
    const NAME: &str = "backup-laptop";

    let safe = tempfile::tempdir()?;
    let buckets = safe.path().join("buckets");
    fs::create_dir(&buckets)?;
    let keys = safe.path().join("s3.env").display().to_string();
    let lines = format!("AWS_ACCESS_KEY_ID=shop\nAWS_SECRET_ACCESS_KEY='{SECRET}'\n");
    fs::write(&keys, lines)?;
    let password_file = safe.path().join("backup.key").display().to_string();
    fs::write(&password_file, PASSWORD)?;
    lose_site(NAME, &buckets, &keys)?;

    let machines = Machines::up(NAME, 3)?;
    let (server, location) = serve_s3(&machines.lab, &buckets)?;
    let release = machines.release_around("good", "", TESTED)?;
    let [add, volumes, confirm] = <[String; 3]>::try_from(guide(0)?)
        .ok()
        .context("not three commands")?;
    let add = format!("{add} --release {release} --image {RESTIC}")
        .replace(EXAMPLE, &location)
        .replace("backup.key", &password_file)
        .replace("s3.env", &keys)
        .replace("root@192.0.2.", "m");

    // The laptop's current context leads to the lost site.
    machines.ok("context create shoal --docker host=unix:///nowhere/shoal.sock")?;
    machines.ok("context use shoal")?;

    // No registry has restic, so the first run ends after the installation.
    contains(&machines.shoal(&add)?.refused()?, &["which --image names"])?;
    let import = format!("-H ssh://m1/run/shoal/shoal.sock import - {RESTIC}");
    run_with_input(machines.shoal_command(&import), &restic()?)?.ok()?;
    let concluded = ["3 managers and 0 workers", "backup restore --all"];
    let told = machines.ok(&add)?;
    contains(&told, &concluded)?;
    contains(&told, &["1 volumes wait"])?;
    contains(&machines.ok(&add)?, &concluded)?;

    contains(&machines.ok(&volumes)?, &["rows: restored on m2"])?;
    until(90, "the database has its rows", || {
        contains(&machines.ok("service exec db cat /data/orders")?, &["book"])
    })?;
    assert_eq!(
        nodes(&machines)?,
        "m1:Ready:Reachable m2:Ready:Reachable m3:Ready:Reachable"
    );
    assert_eq!(
        machines.ok("node inspect -f {{.Spec.Labels}} m1 m2")?,
        "map[edge:yes shoal.login:m1]\nmap[disk:fast shoal.login:m2]"
    );

    machines.ok(&confirm)?;
    contains(&machines.shoal(&add)?.refused()?, &["replaces none"])?;
    the_node_of_a_folder_is_kept(&machines, &password_file)?;
    drop(server);
    machines.down()
}
