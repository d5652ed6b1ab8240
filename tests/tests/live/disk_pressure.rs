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

/// Starts a cluster whose manager has the small disk.
fn with_small_disk(name: &str, workers: u32) -> anyhow::Result<Lab> {
    let lab = Lab::up_with(name, 1, workers, &[LIMIT])?;
    lab.shoal(&["kill", "m1"])?.ok()?;
    shell(
        &lab,
        "cp -a data saved; mount -t tmpfs -o size=200m small data; cp -a saved/. data",
    )?;
    lab.shoal(&["start", "m1"])?.ok()?;
    prints(&lab, "node ls", &["Ready"])?;
    Ok(lab)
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
    let lab = with_small_disk("disk", 0)?;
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
    prints(
        &lab,
        "node inspect --pretty m1",
        &["largest: other files", "images"],
    )?;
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

/// Builds the stack `shop` with a file of 1 MiB, deploys it on all nodes, and returns the ID of its image.
fn deploy_build(lab: &Lab) -> anyhow::Result<String> {
    let deploy = "{mode: global, update_config: {monitor: 100ms}}";
    let compose =
        format!("services: {{web: {{build: ., stop_signal: SIGKILL, deploy: {deploy}}}}}");
    let dockerfile = format!(r#"FROM {}\nCOPY app /\nCMD ["sleep", "999"]"#, image::NAME);
    let folder = shell(
        lab,
        &format!(
            "mkdir -p shop; cd shop; printf '{dockerfile}' >Dockerfile; echo '{compose}' >compose.yaml
             head -c 1M /dev/urandom >app; pwd"
        ),
    )?;
    let line = format!("stack deploy --timeout 2m -c {folder}/compose.yaml shop");
    lab.own_cli("m1", &line)?.ok()?;
    lab.ok("m1", "image inspect -f {{.Id}} shop-web")
}

/// Waits until a host has exactly the builds with these numbers, which count from 1.
fn has_builds(lab: &Lab, host: &str, builds: &[String], numbers: &[usize]) -> anyhow::Result<()> {
    until(90, "the node has removed builds", || {
        let listed = lab.ok(host, "images -aq --no-trunc")?;
        let numbered = (1..).zip(builds);
        let present = numbered.filter(|(_, id)| listed.contains(id.trim()));
        let present = Vec::from_iter(present.map(|(number, _): (usize, _)| number));
        ensure!(present == numbers, "{host} has {present:?}");
        Ok(())
    })
    .map(drop)
}

#[test]
fn builds_go_with_their_revisions_and_earlier_from_a_filling_disk() -> anyhow::Result<()> {
    let lab = with_small_disk("builds", 1)?;
    lab.load_image(&["m1"])?;
    lab.ok("m1", "swarm update --task-history-limit 1")?;
    let mut builds = vec![deploy_build(&lab)?];
    lab.ok("m1", "tag shop-web mine")?;
    for _ in 2..=12 {
        builds.push(deploy_build(&lab)?);
    }
    let kept = Vec::from_iter(3..=12);
    has_builds(&lab, "m1", &builds, &[&[1], &kept[..]].concat())?;
    has_builds(&lab, "w1", &builds, &kept)?;

    leave_free(&lab, 5)?;
    has_builds(&lab, "m1", &builds, &[1, 11, 12])?;
    shell(&lab, "rm data/filler")?;

    // Only the worker still has the third and the fourth build.
    lab.ok("w1", &format!("rmi -f {}", builds[2]))?;
    for line in [
        "service rollback --to 3 shop_web",
        "stack rollback --to 3 shop",
    ] {
        let refusal = lab.own_cli("m1", line)?.refused()?;
        ensure!(refusal.contains("no reachable node has"), "{refusal}");
    }
    lab.own_cli("m1", "stack rollback --timeout 2m --to 4 shop")?
        .ok()?;

    lab.own_cli("m1", "stack rm shop")?.ok()?;
    // The images of the last two revisions stay for an hour. A node may not have noticed that 11 is older by now.
    builds[10] = "not judged".to_owned();
    has_builds(&lab, "m1", &builds, &[1, 4, 12])?;
    has_builds(&lab, "w1", &builds, &[4, 12])?;
    lab.ok("m1", &format!("image inspect {}", image::NAME))?;
    lab.down()
}
