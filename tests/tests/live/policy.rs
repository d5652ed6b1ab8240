//! Tests the cluster's image policy.

use anyhow::ensure;
use serde_json::json;
use shoal_tests::command::{CommandOutput, run, run_with_input};
use shoal_tests::image;
use shoal_tests::lab::{Lab, binary};
use shoal_tests::registry::{LOCAL, Registry};
use shoal_tests::wait::until;

use super::service::converged;

const CREATE: &str = "service create -d --stop-signal KILL --restart-delay 0s";

/// Runs Shoal's command line in the lab's folder.
fn shoal(lab: &Lab, host: &str, line: &str) -> anyhow::Result<CommandOutput> {
    let program = format!("COSIGN_PASSWORD= {} -H {}", binary(), lab.socket(host));
    run(
        "sh",
        &["-c", &format!("cd {}; {program} {line}", lab.dir())],
    )
}

fn is_refused(output: anyhow::Result<CommandOutput>, reason: &str) -> anyhow::Result<()> {
    let error = output?.refused()?;
    ensure!(
        error.contains("image policy refuses") && error.contains(reason),
        "{error}"
    );
    Ok(())
}

/// Gives `m1` an image with a version of the Python package `minnow`.
fn import(lab: &Lab, name: &str, version: u32) -> anyhow::Result<()> {
    let mut tar = Vec::new();
    let list = format!("minnow=={version}.0\n");
    image::entry(
        &mut tar,
        "requirements.txt",
        b'0',
        0o644,
        "",
        list.as_bytes(),
    )?;
    tar.extend(image::busybox()?);

    let import = lab.docker_command("m1", &["import", "-c", "CMD sleep 999", "-", name]);
    run_with_input(import, &tar)?.ok().map(drop)
}

/// Publishes a critical vulnerability of a version of `minnow`.
fn advise(lab: &Lab, host: &str, version: u32) -> anyhow::Result<()> {
    let record = json!({
        "id": format!("CVE-2030-{version}"),
        "modified": run("date", &["-u", "+%FT%TZ"])?.ok()?,
        "database_specific": {"severity": "CRITICAL"},
        "affected": [{
            "package": {"ecosystem": "PyPI", "name": "minnow"},
            "versions": [format!("{version}.0")],
        }],
    });
    std::fs::write(format!("{}/record.json", lab.dir()), record.to_string())?;
    shoal(lab, host, "advisory import record.json")?
        .ok()
        .map(drop)
}

#[test]
fn new_services_and_containers_need_signed_and_clean_images_but_running_ones_stay()
-> anyhow::Result<()> {
    let lab = Lab::up("policy", 2, 1)?;
    import(&lab, "app", 2)?;
    shoal(&lab, "m1", "image generate-key")?.ok()?;
    let rules = "--image-registries local --image-keys cosign.pub --image-max-severity high";
    shoal(
        &lab,
        "m2",
        &format!("swarm update --image-policy refuse {rules}"),
    )?
    .ok()?;

    // Only `m1` has the image.
    let create = |name| {
        let flags = "--no-resolve-image --constraint node.hostname!=m1 --replicas 2";
        shoal(&lab, "m2", &format!("{CREATE} {flags} --name {name} app"))
    };
    is_refused(create("web"), "not signed")?;
    is_refused(lab.docker("m1", &["create", "app"]), "not signed")?;
    shoal(&lab, "m1", "image sign --key cosign.key app")?.ok()?;
    is_refused(create("web"), "missing-advisories")?;
    advise(&lab, "m2", 1)?;
    create("web")?.ok()?;
    converged(&lab, "m1", "web", "2/2")?;

    let exact = lab.ok(
        "m1",
        "service inspect web -f {{.Spec.TaskTemplate.ContainerSpec.Image}}",
    )?;
    ensure!(
        exact.starts_with("app@sha256:") || exact.starts_with("app:latest@sha256:"),
        "{exact}"
    );
    shoal(&lab, "m2", "swarm update --image-registries ''")?.ok()?;
    let on_worker = || lab.docker("w1", &["create", &exact]);
    until(30, "the worker accepts the image", || {
        on_worker()?.ok().map(drop)
    })?;

    advise(&lab, "m2", 2)?;
    is_refused(create("second"), "CVE-2030-2 (critical) in minnow")?;
    until(30, "the worker refuses the image", || {
        is_refused(on_worker(), "CVE-2030-2")
    })?;

    lab.ok("m2", "service update -d --replicas 3 --env-add A=1 web")?;
    lab.ok("m2", "swarm update --task-history-limit 2")?;
    shoal(&lab, "m2", "swarm update --node-down-after 1s")?.ok()?;
    lab.shoal(&["kill", "w1"])?.ok()?;
    until(60, "all tasks run on the remaining node", || {
        ensure!(lab.ok("m2", "ps -q")?.lines().count() == 3);
        Ok(())
    })?;

    shoal(
        &lab,
        "m2",
        "swarm update --image-exceptions CVE-2030-2=2200-01-01",
    )?
    .ok()?;
    create("second")?.ok()?;

    // The worker starts without a manager.
    lab.shoal(&["kill", "m1"])?.ok()?;
    lab.shoal(&["kill", "m2"])?.ok()?;
    lab.shoal(&["start", "w1"])?.ok()?;
    lab.load_image(&["w1"])?;
    is_refused(
        lab.docker("w1", &["create", image::NAME, "true"]),
        "not signed",
    )?;
    lab.down()
}

#[test]
fn the_registry_has_to_confirm_an_image_for_every_client() -> anyhow::Result<()> {
    let lab = Lab::up_for_users("policy-origin", 1, 0)?;
    let registry = Registry::start(&lab, "m1", LOCAL, &[])?;
    let [bad, good, tagged] = [1, 2, 3].map(|version| format!("{LOCAL}/shop/app:{version}"));
    for (version, name) in [(1, &bad), (2, &good)] {
        import(&lab, name, version)?;
        lab.ok("m1", &format!("push {name}"))?;
        lab.ok("m1", &format!("rmi {name}"))?;
    }
    import(&lab, &tagged, 3)?;
    advise(&lab, "m1", 1)?;

    let deployer = lab.user("m1", "ci", "--role deployer --stack shop")?;
    let file = format!("{}/stack.yaml", lab.dir());
    let stack = |verb: &str, image: &str| {
        let web = json!({"image": image, "deploy": {"replicas": 0}});
        std::fs::write(&file, json!({"services": {"web": web}}).to_string())?;
        deployer.shoal(&format!("stack {verb} -c {file} shop"))
    };

    let rules = format!("--image-registries {LOCAL}/shop --image-max-severity low");
    shoal(
        &lab,
        "m1",
        &format!("swarm update --image-policy warn {rules}"),
    )?
    .ok()?;
    let warned = stack("deploy", &tagged)?;
    ensure!(warned.err.contains("image policy warns"), "{}", warned.err);
    warned.ok()?;

    shoal(&lab, "m1", "swarm update --image-policy refuse")?.ok()?;
    is_refused(stack("plan", &bad), "CVE-2030-1")?;
    is_refused(stack("deploy", &bad), "CVE-2030-1")?;
    is_refused(
        deployer.docker(&format!("stack deploy -c {file} shop")),
        "CVE-2030-1",
    )?;
    stack("deploy", &good)?.ok()?;

    for rollback in ["stack rollback shop", "service rollback shop_web"] {
        is_refused(deployer.shoal(rollback), "does not confirm")?;
    }
    lab.ok("m1", "service rollback -d shop_web")?;

    lab.ok("m1", &format!("run --rm {good} true"))?;
    let mounting = format!("create --mount type=image,src={tagged},dst=/mnt {good}");
    is_refused(shoal(&lab, "m1", &mounting), "allowed registry")?;
    is_refused(lab.docker("m1", &["create", &tagged]), "allowed registry")?;
    drop(registry);
    lab.down()
}
