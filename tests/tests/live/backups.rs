//! Backups of volumes with the real restic, to a folder on another node.

mod damage;
mod everything;
mod gateway;
mod nodes;
mod password;
mod points;
mod production;
mod site;
mod standby;
mod stuck;

use std::fs;

use anyhow::{Context, ensure};
use shoal_tests::backups::PASSWORD;
use shoal_tests::command::{Process, command, run};
use shoal_tests::lab::{Lab, binary};
use shoal_tests::mounts::{mount_point, with_own_mounts};
use shoal_tests::servers::backup_tool;
use shoal_tests::users::{LISTENER, User};
use shoal_tests::wait::until;

use crate::volumes::{DESCRIBE, FILL, contains, inside, shoal, until_inside, until_said};

/// Returns both outputs of a command that must fail.
fn refused(lab: &Lab, line: &str) -> anyhow::Result<String> {
    let output = lab.own_cli("m1", line)?;
    ensure!(output.code == 1, "{line}: {output:?}");
    Ok(output.err + &output.out)
}

/// Starts a service of the stack `shop` on `w1`, with the volume `shop_data`.
fn start_shop(lab: &Lab, flags: &str) -> anyhow::Result<()> {
    lab.load_image(&["m1"])?;
    lab.ok("m1", "node update --availability pause m1")?;
    let flags = format!(
        "{flags} -l com.docker.stack.namespace=shop --stop-signal KILL --mount src=shop_data,dst=/data"
    );
    lab.service("m1", "shop_db", &flags, &["sleep", "600"])?;
    until_inside(lab, "shop_db", "echo up", "up")?;
    lab.ok("m1", "node update --availability active m1")
        .map(drop)
}

fn replaced_volume(lab: &Lab, host: &str) -> anyhow::Result<String> {
    let name = lab.ok(host, "volume ls -q -f label=shoal.replaced=shop_data")?;
    ensure!(name.starts_with("shop_data-replaced-"), "{name:?}");
    Ok(name)
}

fn only_an_admin_shortens_a_retention(lab: &Lab, deployer: &User) -> anyhow::Result<()> {
    let update = |flags| deployer.shoal(&format!("service update -d {flags} shop_db"));
    contains(
        &update("--backup-keep 1d")?.refused()?,
        &["at least 7d,4w,6m"],
    )?;
    shoal(lab, "service update -d --backup-keep 7d,4w,12m shop_db")?;
    update("--backup-keep 7d,4w,24m")?.ok()?;
    contains(
        &update("--label-rm shoal.backup-keep")?.refused()?,
        &["at least 7d,4w,12m"],
    )
}

/// `shop_db` saves the output of `cat /data/rows`, and has a backup.
fn the_command_and_its_output_follow_the_rights(lab: &Lab) -> anyhow::Result<()> {
    let viewer = lab.user("m1", "guest", "--role viewer")?;
    let deployer = lab.user("m1", "ci", "--role deployer --stack shop")?;
    for line in [
        "service inspect shop_db",
        "service history --no-trunc shop_db",
    ] {
        let shown = viewer.shoal(line)?.ok()?;
        ensure!(
            shown.contains("backup-command") && !shown.contains("cat /data"),
            "{shown}"
        );
    }
    let flags = "--label-add a=1 --label-add a=2 --backup-command <hidden>";
    let written = deployer.shoal(&format!("service update -d {flags} shop_db"))?;
    contains(&written.err, &["a is repeated"])?;
    written.ok()?;
    let labels = shoal(lab, "service inspect -f {{.Spec.Labels}} shop_db")?;
    contains(&labels, &["cat /data/rows"])?;

    let plain = lab.own_cli("m1", "create -l shoal.backup=shelf page:1 true")?;
    contains(&plain.err, &["shoal.backup has no effect on a container"])?;

    // The backup decides, also after its service has gone.
    let flags = "-l com.docker.stack.namespace=shop --stop-signal KILL --cap-add NET_ADMIN \
        -l shoal.backup=shelf -l shoal.backup-command=hostname";
    lab.service("m1", "shop_net", flags, &["sleep", "600"])?;
    until(30, "the backup succeeds", || {
        shoal(lab, "backup run shop_net").map(drop)
    })?;
    deployer.shoal("service rm shop_net shop_db")?.ok()?;
    let restore =
        |service| deployer.shoal(&format!("backup restore {service}.1.dump --as shop_copy"));
    contains(&restore("shop_net")?.err, &["had access beyond its stack"])?;
    restore("shop_db")?.ok().map(drop)
}

#[test]
fn a_deployer_backs_up_and_restores_its_own_volume() -> anyhow::Result<()> {
    let lab = Lab::up_for_users("backup-restore", 1, 1)?;
    let folder = lab.add_shelf("--without-state")?;
    start_shop(&lab, "-l shoal.backup=shelf")?;
    inside(&lab, "shop_db", FILL)?;
    let content = inside(&lab, "shop_db", DESCRIBE)?;

    let deployer = lab.user("m1", "ci", "--role deployer --stack shop")?;
    let told = deployer.shoal("backup run shop_db")?.ok()?;
    contains(&told, &["shop_db.1: saved", "to shelf", "paused for"])?;
    contains(
        &deployer.shoal("backup ls")?.ok()?,
        &["shop_db.1", "shop_data"],
    )?;

    let stranger = lab.user("m1", "bo", "--role deployer --stack blog")?;
    ensure!(stranger.shoal("backup ls -q")?.ok()?.is_empty());
    for (user, line) in [
        (&stranger, "backup run shop_db"),
        (&stranger, "backup restore shop_data"),
        (&stranger, "backup restore shop_data --as blog_loot"),
        (&deployer, "backup restore shop_data --as blog_gift"),
        (&deployer, "backup run"),
        (&deployer, "backup target rm shelf"),
    ] {
        let refusal = user.shoal(line)?.refused().context(line)?;
        contains(&refusal, &["deployer"]).context(line)?;
    }
    let shown = [
        lab.get("m1", "/shoal/v1/backup-targets")?.to_string(),
        lab.get("m1", "/swarm")?.to_string(),
        fs::read_to_string(format!("{}/m1/daemon.log", lab.dir()))?,
    ];
    ensure!(!shown.concat().contains(PASSWORD));

    only_an_admin_shortens_a_retention(&lab, &deployer)?;

    // Without data, a run fails, and the good backup stays the newest.
    inside(&lab, "shop_db", "rm *")?;
    contains(
        &refused(&lab, "backup run shop_db")?,
        &["the volumes are empty"],
    )?;
    inside(&lab, "shop_db", "echo later >rows")?;
    contains(
        &refused(&lab, "backup restore shop_data --at 1h")?,
        &["no backup up to"],
    )?;

    contains(
        &deployer.shoal("backup restore shop_data")?.ok()?,
        &["restored on w1"],
    )?;
    until_inside(&lab, "shop_db", DESCRIBE, &content)?;
    let former = replaced_volume(&lab, "w1")?;
    lab.ok("w1", "container prune -f")?;
    lab.own_cli("w1", "volume prune -af")?.ok()?;
    ensure!(fs::read_to_string(lab.volume_folder("w1", &former)? + "rows")? == "later\n");

    // The user's password opens the backups without Shoal.
    let password = format!("{}/backup.key", lab.dir());
    let words = [
        "--no-cache",
        "-r",
        &folder,
        "-p",
        &password,
        "dump",
        "latest",
        "/data/shop_data/rows",
    ];
    ensure!(run(&backup_tool("restic")?, &words)?.ok()? == "orders");
    lab.down()
}

#[test]
fn a_schedule_saves_the_output_of_a_command_and_its_failure_is_a_problem() -> anyhow::Result<()> {
    let metrics = "--daemon-argument=--metrics-addr=127.0.0.1:9323";
    let lab = Lab::up_with("backup-command", 1, 1, &[metrics, LISTENER])?;
    contains(
        &refused(&lab, "service create -d --backup shelf page:1")?,
        &["target shelf not found"],
    )?;
    lab.add_shelf("--without-state")?;
    start_shop(&lab, "")?;
    let update = |schedule: &str| {
        let schedule = format!("shoal.backup-schedule={schedule}");
        let labels = [
            "shoal.backup=shelf",
            "shoal.backup-command=echo begin; cat /data/rows",
            &schedule,
        ];
        let flags = labels.into_iter().flat_map(|label| ["--label-add", label]);
        let words = ["service", "update", "-d", "shop_db"]
            .into_iter()
            .chain(flags);
        lab.docker("m1", &Vec::from_iter(words))?.ok()
    };

    update("* * * * * *")?;
    let problem = [
        "backup of shop_db.1 to shelf has failed",
        "exited with 1",
        "/data/rows",
    ];
    until(30, "the failure is a problem", || {
        let why = lab.own_cli("m1", "service why shop_db")?;
        contains(&(why.out + &why.err), &problem)
    })?;
    contains(
        &lab.own_cli("m1", "doctor")?.out,
        &["backup-failed", "shoal backup run shop_db"],
    )?;
    contains(
        &lab.get("m1", "/shoal/v1/summary")?.to_string(),
        &["unprotected"],
    )?;
    let page = || {
        lab.on("m1", &["curl", "-sS", "127.0.0.1:9323/metrics"])?
            .ok()
    };
    contains(
        &page()?,
        &[r#"shoal_backup_problems{service="shop_db",kind="failed"} 1"#],
    )?;

    update("@yearly")?;
    inside(&lab, "shop_db", "echo orders >rows")?;
    shoal(&lab, "backup run")?;
    let page = page()?;
    ensure!(
        !page.contains("shoal_backup_problems{service=\"shop_db"),
        "{page}"
    );
    contains(&page, &["shoal_backup_timestamp_seconds{"])?;
    shoal(&lab, "backup restore shop_db.1.dump --as copy --node m1")?;
    ensure!(fs::read_to_string(lab.volume_folder("m1", "copy")? + "dump")? == "begin\norders\n");
    the_command_and_its_output_follow_the_rights(&lab)?;

    password::replace_a_pem_header(&lab)?;
    lab.down()
}

/// Runs a test with a file system of this size at its [`mount_point`].
fn with_small_disk(size: &str, body: fn() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let prepare = format!(r#"mount -t tmpfs -o size={size} none "$SHOAL_TEST_MOUNT_POINT""#);
    with_own_mounts(&prepare, body)
}

#[test]
fn in_long_runs_a_run_ends_when_its_last_upload_fails() -> anyhow::Result<()> {
    with_small_disk("1m", || {
        let disk = mount_point()?;
        let lab = Lab::up("backup-last-upload", 1, 1)?;
        // With one connection, the second of a small backup's two uploads always waits for the first.
        let flags = lab.prepare_backups()? + " --option local.connections=1 --password-saved";
        let add = format!("backup target add {flags} --without-state --node w1 shelf {disk}/shelf");
        shoal(&lab, &add)?;
        start_shop(&lab, "-l shoal.backup=shelf")?;
        shoal(&lab, "backup run shop_db")?;

        // Only the lock has room.
        let fill = r#"cat /dev/zero >"$0"; truncate -s -$(getconf PAGESIZE) "$0""#;
        let filler = format!("{disk}/filler");
        run("sh", &["-c", fill, &filler])?.ok()?;
        inside(&lab, "shop_db", "echo orders >rows")?;
        let (program, socket) = (binary(), lab.socket("m1"));
        let words = ["400", &program, "-H", &socket, "backup", "run", "shop_db"];
        let ended = run("timeout", &words)?;
        ensure!(ended.code == 1, "{ended:?}");
        contains(&(ended.err + &ended.out), &["no space left on device"])?;
        until(30, "the problem is told, and no lock is left", || {
            let mut locks = fs::read_dir(format!("{disk}/shelf/locks"))?;
            ensure!(locks.next().is_none());
            contains(&lab.own_cli("m1", "problems")?.out, &["backup:shop_db"])
        })?;

        fs::remove_file(filler)?;
        shoal(&lab, "backup run shop_db")?;
        lab.down()
    })
}

#[test]
fn a_wrong_password_a_full_target_and_a_killed_run_leave_the_backups_whole() -> anyhow::Result<()> {
    with_small_disk("48m", || {
        let disk = mount_point()?;
        let lab = Lab::up("backup-faults", 1, 1)?;
        let flags = lab.prepare_backups()?;
        let add = format!("backup target add {flags} --without-state --node w1 shelf {disk}/shelf");
        contains(
            &refused(&lab, &add)?,
            &["away from the cluster", "no target was added"],
        )?;
        let add = add + " --password-saved";
        shoal(&lab, &add)?;
        start_shop(&lab, "-l shoal.backup=shelf")?;
        inside(&lab, "shop_db", "echo orders >rows")?;
        shoal(&lab, "backup run shop_db")?;
        contains(
            &lab.own_cli("m1", "doctor")?.out,
            &["backup-node", "both on w1"],
        )?;

        let wrong_key = format!("{disk}/wrong.key");
        fs::write(&wrong_key, "another-long-password")?;
        let other = add.replace(&format!("{}/backup.key", lab.dir()), &wrong_key);
        let other = other.replace("w1 shelf", "m1 other");
        contains(&refused(&lab, &other)?, &["the password is wrong"])?;
        ensure!(shoal(&lab, "backup target ls -q")?.trim() == "shelf");

        inside(&lab, "shop_db", "head -c 60000000 /dev/urandom >table")?;
        let words = ["-H", &lab.socket("m1"), "backup", "run", "shop_db"];
        let mut client = Process(command(&binary(), &words).spawn()?);
        let mut container = String::new();
        until(60, "restic runs", || {
            container = lab.ok("w1", "ps -q -f label=shoal.restic")?;
            lab.ok("w1", &format!("pause {container}")).map(drop)
        })?;
        ensure!(
            !lab.ok("w1", &format!("inspect {container}"))?
                .contains(PASSWORD)
        );
        lab.shoal(&["kill", "-9", "w1"])?.ok()?;
        ensure!(!client.0.wait()?.success());
        lab.shoal(&["start", "w1"])?.ok()?;
        until(60, "the new daemon ends restic", || {
            ensure!(lab.ok("w1", "ps -aq -f label=shoal.restic")?.is_empty());
            Ok(())
        })?;

        until_said(&lab, "node ls -f name=w1 --format {{.Status}}", "Ready")?;
        // After a quick restart, the node is `Ready` before it has connected again.
        until(60, "the target is full", || {
            contains(
                &refused(&lab, "backup run shop_db")?,
                &["no space left on device"],
            )
        })?;
        contains(
            &shoal(&lab, "backup check --read-data")?,
            &["all backups are whole"],
        )?;
        shoal(&lab, "backup restore shop_data")?;
        until_inside(&lab, "shop_db", "ls; cat rows", "rows\norders")?;
        lab.down()
    })
}
