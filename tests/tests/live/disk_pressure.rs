//! Tests a node whose data root is a small tmpfs that fills.

use anyhow::ensure;
use shoal_tests::command::{run, run_with_input};
use shoal_tests::image;
use shoal_tests::lab::Lab;
use shoal_tests::registry::{LOCAL, Registry};
use shoal_tests::wait::until;

use super::service::converged;
use super::why::prints;

/// The pressure ends at 30 MiB. From 19 MiB on, the removal of one image is enough for that.
const LIMIT: &str = "--daemon-argument=--min-free-disk=20m";
const NOISE_BYTES: usize = 6 << 20;
/// In the order of their use. The registry loses `lost`, and a user pulls `pulled`.
const IMAGES: [&str; 4] = ["lost", "pulled", "old", "new"];

/// Runs a script in the folder of the host.
fn shell(lab: &Lab, script: &str) -> anyhow::Result<String> {
    run("sh", &["-ec", &format!("cd {}/m1; {script}", lab.dir())])?.ok()
}

fn leave_free(lab: &Lab, mib: u32) -> anyhow::Result<()> {
    let free = "$(df -B1 --output=avail data | tail -1)";
    shell(
        lab,
        &format!("head -c $(({free} - ({mib} << 20))) /dev/zero >>data/filler"),
    )
    .map(drop)
}

/// Leaves build cache, and then the images of past tasks.
fn use_disk(lab: &Lab) -> anyhow::Result<()> {
    let context = shell(
        lab,
        r"mkdir app; cd app; printf 'FROM scratch\nCOPY . .' >Dockerfile; pwd",
    )?;
    lab.own_cli("m1", &format!("build -t built {context}"))?
        .ok()?;

    for (number, name) in IMAGES.into_iter().enumerate() {
        let image = format!("{LOCAL}/{name}");
        let import = lab.docker_command("m1", &["import", "-", &image]);
        run_with_input(import, &image::large(NOISE_BYTES + number)?)?.ok()?;
        lab.ok("m1", &format!("push {image}"))?;
        lab.ok("m1", &format!("rmi {image}"))?;
        lab.ok(
            "m1",
            &format!("service create -d --stop-signal KILL --name {name} {image} sleep 999"),
        )?;
        converged(lab, "m1", name, "1/1")?;
        lab.ok("m1", &format!("service rm {name}"))?;
        lab.until_empty(&["m1"])?;
    }

    lab.ok("m1", &format!("pull {LOCAL}/pulled"))?;
    shell(
        lab,
        "rm -r ../registry/docker/registry/v2/repositories/lost",
    )
    .map(drop)
}

fn has_images(lab: &Lab, expected: &[&str]) -> anyhow::Result<()> {
    until(60, "the node has removed images", || {
        let listed = lab.ok("m1", "images --format {{.Repository}}")?;
        let present = IMAGES.iter().filter(|name| listed.contains(**name));
        ensure!(present.eq(expected) && listed.contains("built"), "{listed}");
        Ok(())
    })
    .map(drop)
}

#[test]
fn a_filling_disk_loses_only_replaceable_data_and_takes_no_new_tasks() -> anyhow::Result<()> {
    let lab = Lab::up_with("disk", 1, 0, &[LIMIT])?;
    lab.shoal(&["kill", "m1"])?.ok()?;
    shell(
        &lab,
        "cp -a data saved; mount -t tmpfs -o size=200m small data; cp -a saved/. data",
    )?;
    lab.shoal(&["start", "m1"])?.ok()?;
    prints(&lab, "node ls", &["Ready"])?;
    let registry = Registry::start(&lab, "m1", LOCAL, &[])?;
    use_disk(&lab)?;
    lab.ok("m1", "volume create unused")?;
    lab.load_image(&["m1"])?;
    lab.service("m1", "web", "--no-resolve-image", &["sleep", "999"])?;
    converged(&lab, "m1", "web", "1/1")?;

    let has_cache = || {
        anyhow::Ok(
            lab.get("m1", "/system/df")?
                .to_string()
                .contains("source.local"),
        )
    };
    ensure!(has_cache()?);
    leave_free(&lab, 19)?;
    until(30, "the pressure has come and gone", || {
        shell(&lab, "grep 'disk has space again' daemon.log").map(drop)
    })?;
    has_images(&lab, &["lost", "pulled", "new"])?;
    ensure!(!has_cache()?);

    leave_free(&lab, 5)?;
    has_images(&lab, &["lost", "pulled"])?;
    prints(&lab, "node ls", &["Ready", "the disk is nearly full"])?;
    prints(&lab, "info --format {{.Warnings}}", &["30 MiB are needed"])?;
    prints(
        &lab,
        "events --until 0s -f type=node",
        &["diskpressure.new=true"],
    )?;

    // A stop-first update keeps its only node, but a new slot has to wait.
    lab.ok("m1", "service update -d --force --update-monitor 1s web")?;
    prints(
        &lab,
        "service inspect -f {{.UpdateStatus.State}} web",
        &["completed"],
    )?;
    lab.ok("m1", "service scale -d web=2")?;
    prints(&lab, "service ps --no-trunc web", &["a nearly full disk"])?;
    prints(
        &lab,
        "service why web",
        &["1 of 2", "a nearly full disk: m1"],
    )?;

    shell(&lab, "rm data/filler")?;
    converged(&lab, "m1", "web", "2/2")?;
    has_images(&lab, &["lost", "pulled"])?;
    lab.ok("m1", "volume inspect unused")?;
    drop(registry);
    lab.down()
}
