//! Images for several platforms, of which a node has all or only some.

use anyhow::ensure;
use shoal_tests::builds::BuildClient;
use shoal_tests::command::run_with_input;
use shoal_tests::image::{self, NAME};
use shoal_tests::lab::Lab;
use shoal_tests::registry::{LOCAL, Registry};
use shoal_tests::wait::until;

use crate::service::converged;

/// Builds a Dockerfile for two platforms. Returns what the client prints.
fn build(client: &BuildClient, file: &str, flags: &str) -> anyhow::Result<String> {
    let context = tempfile::tempdir()?;
    std::fs::write(context.path().join("Dockerfile"), file)?;
    let (own, context) = (OWN, context.path().display());
    client.ok(&format!(
        "build -q --platform linux/{own},linux/s390x {flags} {context}"
    ))
}

const OWN: &str = if cfg!(target_arch = "aarch64") {
    "arm64"
} else {
    "amd64"
};

/// Returns a Dockerfile whose label `is` names the version and the processor.
fn dockerfile(version: u8) -> String {
    let base = format!(
        "FROM --platform=$BUILDPLATFORM {NAME} AS files\nFROM scratch\nCOPY --from=files / /"
    );
    format!("{base}\nARG TARGETARCH\nLABEL is={version}-$TARGETARCH\n")
}

fn label(client: &BuildClient, object: &str) -> anyhow::Result<String> {
    client.ok(&format!("inspect -f {{{{.Config.Labels.is}}}} {object}"))
}

/// Fails unless this node has both platforms of an image in the given version.
fn has_both(client: &BuildClient, image: &str, version: u8) -> anyhow::Result<()> {
    for processor in [OWN, "s390x"] {
        let id = client.ok(&format!(
            "create --pull never --platform linux/{processor} {image} x"
        ))?;
        let label = label(client, &id)?;
        ensure!(label == format!("{version}-{processor}"), "{label}");
        client.ok(&format!("rm {id}"))?;
    }
    Ok(())
}

#[test]
fn with_plugins_containers_builds_and_tasks_get_the_right_platform() -> anyhow::Result<()> {
    let lab = Lab::up("platforms", 1, 0)?;
    let client = BuildClient::find(&lab.socket("m1"))?;
    lab.load_image(&["m1"])?;
    let _registry = Registry::start_shoal(&lab, "m1", LOCAL, &[])?;
    let name = format!("{LOCAL}/app:1");
    let push = format!("--push -t {name}");

    // Clients would pull an older image over the name if the daemon did not find the platform.
    let digest = build(&client, &dockerfile(1), &push)?;
    has_both(&client, &name, 1)?;
    let user = client.ok(&format!("create --platform linux/s390x {name} x"))?;
    let refusal = client.run(&format!("rmi {name}"))?.refused()?;
    ensure!(
        refusal.contains("is using its referenced image"),
        "{refusal}"
    );
    client.ok(&format!("rm {user}"))?;
    client.ok(&format!("rmi {name}"))?;

    // This node has one platform of the base, and the registry has a newer version.
    client.ok(&format!("pull {name}"))?;
    client.ok(&format!("tag {name} {name}-old"))?;
    build(&client, &dockerfile(2), &push)?;
    client.ok(&format!("tag {name}-old {name}"))?;
    build(&client, &format!("FROM {name}\n"), "-t derived")?;
    has_both(&client, "derived", 1)?;

    // This node has only the foreign platform of a service's image.
    client.ok(&format!("rmi {name} {name}-old derived"))?;
    client.ok("image prune -af --filter label=is")?;
    let exact = format!("{name}@{digest}");
    client.ok(&format!("pull --platform linux/s390x {exact}"))?;
    client.ok(&format!(
        "service create -d --name app --stop-signal KILL {exact} sleep 1000"
    ))?;
    converged(&lab, "m1", "app", "1/1")?;
    let label = label(&client, &client.ok("ps -q")?)?;
    ensure!(label == format!("1-{OWN}"), "{label}");
    lab.down()
}

#[test]
fn an_update_to_a_foreign_or_pruned_image_leaves_the_old_task() -> anyhow::Result<()> {
    let lab = Lab::up("unfit", 1, 1)?;
    // A registry that lacks the tag cannot have its newest image either.
    let _registry = Registry::start_shoal(&lab, "m1", LOCAL, &[])?;
    let name = format!("{LOCAL}/app:1");
    let import = |tag: &str, processor: &str, version: usize| {
        let platform = format!("linux/{processor}");
        let command = lab.docker_command("m1", &["import", "--platform", &platform, "-", tag]);
        run_with_input(command, &image::large(version)?)?.ok()
    };
    import(&name, OWN, 1)?;
    let create = "service create -d --name app --stop-signal KILL --constraint node.role==manager";
    lab.ok("m1", &format!("{create} {name} sleep 1000"))?;
    converged(&lab, "m1", "app", "1/1")?;
    let old = lab.ok("m1", "ps -q")?;

    import(&name, OWN, 2)?;
    lab.ok("m1", "image prune -af")?;
    let update = ["service", "update", "-d", "--image", name.as_str(), "app"];
    let refusal = lab.docker("m1", &update)?.refused()?;
    ensure!(refusal.contains("has been removed or pruned"), "{refusal}");

    // The host of the tests may have emulators.
    if !std::path::Path::new("/proc/sys/fs/binfmt_misc/qemu-s390x").exists() {
        import("app:2", "s390x", 3)?;
        lab.ok(
            "m1",
            "service update -d --no-resolve-image --image app:2 app",
        )?;
        until(30, "the new task is rejected", || {
            let tasks = lab.ok("m1", "service ps --no-trunc app")?;
            ensure!(tasks.contains("is for linux/s390x"), "{tasks}");
            Ok(())
        })?;
    }
    ensure!(lab.ok("m1", "ps -q")? == old);
    lab.down()
}
