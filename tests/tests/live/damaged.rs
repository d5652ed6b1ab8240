//! Tests what becomes of containers and builds when files of the data root are lost or wrong.

use std::fs;

use anyhow::{Context, ensure};
use shoal_tests::builds::BuildClient;
use shoal_tests::command::run;
use shoal_tests::image;
use shoal_tests::lab::{Lab, binary};
use shoal_tests::wait::until;

use crate::service::{PAGE, converged, fetch, node_address};

#[test]
fn containers_leave_networks_whose_files_are_lost() -> anyhow::Result<()> {
    let lab = Lab::up("lostnet", 1, 0)?;
    lab.load_image(&["m1"])?;
    lab.ok("m1", "network create local")?;
    lab.ok("m1", "network create -d overlay wide")?;
    let alone = format!(
        "run -d --name alone --network local -p 8081:80 {} sleep 1000",
        image::NAME
    );
    lab.ok("m1", &alone)?;
    let services = [("bridged", 8082, ""), ("overlaid", 8083, " --network wide")];
    for (name, port, more) in services {
        let options = format!("--restart-delay 0s -p mode=host,published={port},target=80{more}");
        lab.service("m1", name, &options, &["sh", "-c", PAGE])?;
        converged(&lab, "m1", name, "1/1")?;
    }
    let address = node_address(&lab, "m1")?;

    lab.shoal(&["kill", "m1", "-9"])?.ok()?;
    fs::remove_dir_all(format!("{}/m1/data/network", lab.dir()))?;
    lab.shoal(&["start", "m1"])?.ok()?;
    for (name, port, _) in services {
        let url = format!("http://{address}:{port}/");
        until(30, &format!("{name} answers"), || {
            fetch(&lab, "m1", &url).map(drop)
        })?;
    }
    let ports = lab.ok("m1", "port alone")?;
    ensure!(ports.is_empty(), "the dead port is shown: {ports}");

    lab.ok("m1", "network create local")?;
    lab.ok("m1", "restart -t 0 alone")?;
    ensure!(lab.ok("m1", "port alone")?.contains(":8081"));
    lab.down()
}

#[test]
fn a_container_whose_start_was_not_recorded_keeps_its_overlay_network() -> anyhow::Result<()> {
    let lab = Lab::up("unrecorded", 1, 0)?;
    lab.load_image(&["m1"])?;
    let network = lab.ok("m1", "network create -d overlay --attachable wide")?;
    let base = image::NAME;
    let mut records = Vec::new();
    for (name, network) in [("named", "wide"), ("numbered", &network)] {
        let id = lab.ok(
            "m1",
            &format!("create --name {name} --network {network} {base} sleep 1000"),
        )?;
        let path = format!("{}/m1/data/containers/{id}/config.json", lab.dir());
        records.push((fs::read(&path)?, path));
        lab.ok("m1", &format!("start {name}"))?;
    }

    lab.shoal(&["kill", "m1", "-9"])?.ok()?;
    for (before, path) in records {
        fs::write(path, before)?;
    }
    lab.shoal(&["start", "m1"])?.ok()?;
    until(30, "the manager answers", || {
        lab.ok("m1", "node ls").map(drop)
    })?;
    for name in ["named", "numbered"] {
        lab.ok(
            "m1",
            &format!("run --rm --network wide {base} ping -c 1 -W 5 {name}"),
        )?;
    }
    lab.down()
}

#[test]
fn a_connection_that_a_crash_has_interrupted_counts_if_it_has_an_endpoint() -> anyhow::Result<()> {
    let lab = Lab::up("halfnet", 1, 0)?;
    lab.load_image(&["m1"])?;
    lab.ok("m1", "network create local")?;
    lab.ok("m1", "network create -d overlay --attachable wide")?;
    let base = image::NAME;
    let id = lab.ok("m1", &format!("run -d --name half {base} sleep 1000"))?;
    let path = format!("{}/m1/data/containers/{id}/config.json", lab.dir());
    let mut record: serde_json::Value = serde_json::from_slice(&fs::read(&path)?)?;
    lab.ok("m1", "network connect wide half")?;

    lab.shoal(&["kill", "m1", "-9"])?.ok()?;
    record["networks_before"] = serde_json::json!(["bridge"]);
    for network in ["local", "wide"] {
        record["networks"][network] = serde_json::json!({});
    }
    fs::write(path, record.to_string())?;
    lab.shoal(&["start", "m1"])?.ok()?;
    let networks = &lab.get("m1", "/containers/half/json")?["NetworkSettings"]["Networks"];
    ensure!(
        networks["local"].is_null() && networks["wide"]["IPAddress"] != "",
        "{networks}"
    );
    until(30, "the manager answers", || {
        lab.ok("m1", "node ls").map(drop)
    })?;
    lab.ok(
        "m1",
        &format!("run --rm --network wide {base} ping -c 1 -W 5 half"),
    )?;
    lab.down()
}

#[test]
fn with_plugins_the_build_cache_keeps_nothing_of_a_damaged_layer() -> anyhow::Result<()> {
    let lab = Lab::up_with("badcache", 1, 0, &["--no-cluster"])?;
    let client = BuildClient::find(&lab.socket("m1"))?;
    lab.load_image(&["m1"])?;
    let context = format!("{}/context", lab.dir());
    fs::create_dir(&context)?;
    let build = |last: &str| {
        let base = image::NAME;
        let text = format!("FROM {base} AS first\nRUN echo right >/mark\nFROM {base}\n{last}\n");
        fs::write(format!("{context}/Dockerfile"), text)?;
        client.ok(&format!("build -t app {context}"))?;
        client.ok("run --rm app cat /copy")
    };
    ensure!(build("RUN --mount=from=first,target=/in cp /in/mark /copy")? == "right");

    // Only the cache has the layer of the first stage.
    let layers = fs::read_dir(format!("{}/m1/data/image/layers", lab.dir()))?;
    let mut marks = layers
        .flatten()
        .map(|layer| layer.path().join("files/mark"));
    fs::write(
        marks
            .find(|mark| mark.exists())
            .context("no layer has the file")?,
        "wrong\n",
    )?;
    let copy = "COPY --from=first /mark /copy";
    ensure!(build(copy)? == "wrong");

    let told = run(&binary(), &["-H", &lab.socket("m1"), "image", "verify"])?.ok()?;
    ensure!(told.contains("outside of images: layer "), "{told}");
    ensure!(build(copy)? == "right");
    lab.down()
}

#[test]
fn a_recovery_prints_its_loss() -> anyhow::Result<()> {
    let lab = Lab::up("loss", 1, 0)?;
    // A recovery writes a snapshot.
    let said = lab.own_cli("m1", "swarm init --force-new-cluster")?.err;
    ensure!(said.is_empty(), "{said}");

    lab.shoal(&["kill", "m1", "-9"])?.ok()?;
    for name in ["log", "recover-without-log"] {
        fs::write(format!("{}/m1/data/cluster/raft/{name}", lab.dir()), "")?;
    }
    lab.shoal(&["start", "m1"])?.ok()?;
    let said = lab.own_cli("m1", "swarm init --force-new-cluster")?.err;
    ensure!(said.contains("has lost all changes after"), "{said}");
    lab.down()
}

/// Makes `m2` and `m3` forget the service `lost`, whose task runs on `m1`. Returns its container.
fn fork_managers(lab: &Lab) -> anyhow::Result<String> {
    let folder = format!("{}/m3/data/cluster", lab.dir());
    let earlier = format!("{}/earlier", lab.dir());
    lab.load_image(&["m1"])?;
    lab.shoal(&["kill", "m3", "-9"])?.ok()?;
    run("cp", &["-a", &folder, &earlier])?.ok()?;
    lab.shoal(&["start", "m3"])?.ok()?;
    lab.shoal(&["kill", "m2", "-9"])?.ok()?;
    lab.service(
        "m1",
        "lost",
        "--init --constraint node.hostname==m1",
        &["sleep", "1000"],
    )?;
    converged(lab, "m1", "lost", "1/1")?;
    let container = lab.ok("m1", "ps -q")?;

    for host in ["m1", "m3"] {
        lab.shoal(&["kill", host, "-9"])?.ok()?;
    }
    fs::remove_dir_all(&folder)?;
    fs::rename(earlier, folder)?;
    for host in ["m2", "m3"] {
        lab.shoal(&["start", host])?.ok()?;
    }
    lab.ok("m2", "network create -d overlay later")?;
    lab.shoal(&["start", "m1"])?.ok()?;
    Ok(container)
}

#[test]
fn a_diverged_manager_is_shown_and_keeps_its_tasks_until_it_is_demoted() -> anyhow::Result<()> {
    let lab = Lab::up_with(
        "diverged",
        3,
        0,
        &["--daemon-argument=--metrics-addr=127.0.0.1:9323"],
    )?;
    let container = fork_managers(&lab)?;
    let shows = |host: &str, line: &str, wanted: &str| {
        until(30, line, || {
            let said = lab.ok(host, line)?;
            ensure!(said == wanted, "{said}");
            Ok(())
        })
    };
    let status = "node ls -f name=m1 --format {{.Status}},{{.ManagerStatus}}";
    shows("m2", status, "Ready,Diverged")?;
    for host in ["m1", "m2"] {
        let said = lab.own_cli(host, "doctor")?.out;
        ensure!(said.contains("shoal node demote m1"), "{said}");
    }
    let url = "http://127.0.0.1:9323/metrics";
    let metrics = fetch(&lab, "m2", url)? + &fetch(&lab, "m3", url)?;
    let alarms = metrics
        .lines()
        .filter(|line| line.starts_with("shoal_manager_diverged") && line.ends_with(" 1"));
    ensure!(alarms.count() == 1, "{metrics}");
    shows("m1", "info --format {{.Swarm.Error}}", "")?;
    ensure!(lab.ok("m1", "ps -q")? == container);

    lab.ok("m2", "node demote m1")?;
    shows("m1", "ps -q", "")?;
    lab.ok("m2", "node promote m1")?;
    shows("m1", status, "Ready,Reachable")?;
    lab.ok("m1", "network inspect later")?;
    lab.down()
}
