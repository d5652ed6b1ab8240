//! Images for several platforms, of which a node has all or only some.

use anyhow::ensure;
use shoal_tests::builds::BuildClient;
use shoal_tests::image::NAME;
use shoal_tests::lab::Lab;
use shoal_tests::registry::{LOCAL, Registry};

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
