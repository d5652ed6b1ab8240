//! Tests what scripts read about objects in unusual states.

use anyhow::ensure;
use serde_json::json;
use shoal_tests::image::NAME;
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

use crate::service::node_address;

#[test]
fn tasks_that_never_ran_have_the_exit_codes_of_dockerd() -> anyhow::Result<()> {
    let lab = Lab::up("neverran", 1, 0)?;
    lab.load_image(&["m1"])?;
    for (name, flags, program, state, code) in [
        ("missing", "", "nope", "failed", 127),
        ("text", "", "/etc/passwd", "failed", 126),
        (
            "unbound",
            " --mount type=bind,src=/missing,dst=/x",
            "true",
            "rejected",
            0,
        ),
    ] {
        lab.service(
            "m1",
            name,
            &format!("--restart-condition none{flags}"),
            &[program],
        )?;
        until(20, &format!("the task of {name} has ended"), || {
            let id = lab.ok("m1", &format!("service ps -q {name}"))?;
            let status = &lab.get("m1", &format!("/tasks/{id}"))?["Status"];
            ensure!(status["State"] == state, "{status}");
            ensure!(status["ContainerStatus"]["ExitCode"] == code, "{status}");
            Ok(())
        })?;
    }

    let id = lab.ok("m1", "ps -aq --filter name=missing")?;
    let host = &lab.get("m1", &format!("/containers/{id}/json"))?["HostConfig"];
    ensure!(
        host["PortBindings"] == json!({}) && host["Ulimits"] == json!([]),
        "{host}"
    );
    lab.down()
}

#[test]
fn the_network_host_knows_its_containers() -> anyhow::Result<()> {
    let lab = Lab::up("onhost", 1, 0)?;
    lab.load_image(&["m1"])?;
    let id = lab.ok(
        "m1",
        &format!("run -d --name app --network host {NAME} sleep 999"),
    )?;
    let settings = &lab.get("m1", "/containers/app/json")?["NetworkSettings"];
    let member = &lab.get("m1", "/networks/host")?["Containers"][&id];
    ensure!(
        member["Name"] == "app" && member["EndpointID"] != "",
        "{member}"
    );
    ensure!(
        member["EndpointID"] == settings["Networks"]["host"]["EndpointID"],
        "{settings}"
    );
    let namespace = std::fs::read_link(settings["SandboxKey"].as_str().unwrap_or_default())?;
    ensure!(namespace == std::fs::read_link(format!("/proc/{}/ns/net", lab.daemon("m1")?))?);

    let refused = lab
        .docker("m1", &["network", "disconnect", "-f", "host", "app"])?
        .refused()?;
    ensure!(refused.contains("host network mode"), "{refused}");

    lab.ok("m1", "stop -t 0 app")?;
    ensure!(lab.get("m1", "/networks/host")?["Containers"] == json!({}));
    lab.ok("m1", "rm app")?;
    until(10, "each event has come once", || {
        let events = lab.ok(
            "m1",
            "events --since 1 --until 0s -f network=host --format {{.Action}}",
        )?;
        ensure!(events == "connect\ndisconnect", "{events}");
        Ok(())
    })?;
    lab.down()
}

#[test]
fn a_container_on_an_overlay_network_is_listed_and_guards_the_subnet() -> anyhow::Result<()> {
    let lab = Lab::up("listed", 1, 1)?;
    lab.load_image(&["w1"])?;
    lab.ok(
        "m1",
        "network create -d overlay --attachable --subnet 10.77.0.0/24 wide",
    )?;
    lab.ok(
        "w1",
        &format!("run -d --name app --network wide --ip 10.77.0.9 {NAME} sleep 999"),
    )?;
    let one = &lab.get("m1", "/networks/wide?verbose=true")?["Services"][""]["Tasks"][0];
    ensure!(
        one["Name"] == "app" && one["EndpointIP"] == "10.77.0.9",
        "{one}"
    );
    ensure!(one["Info"]["Host IP"] == node_address(&lab, "w1")?, "{one}");

    let create = ["network", "create", "--subnet", "10.77.0.0/16", "local"];
    let refused = lab.docker("w1", &create)?.refused()?;
    ensure!(
        refused.contains("Pool overlaps") && refused.contains("wide"),
        "{refused}"
    );
    lab.docker("m1", &create)?.ok()?;
    lab.down()
}
