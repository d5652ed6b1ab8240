//! Tests of `shoal doctor`. They plant faults, and run the cures that it prints.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::os::unix::net::UnixListener;

use anyhow::ensure;
use serde_json::{Value, json};
use shoal_tests::command::run;
use shoal_tests::image::NAME;
use shoal_tests::lab::{Lab, binary};
use shoal_tests::wait::until;

use crate::mesh::shell;

/// Leaves out the checks that depend on the machine of the test, and whose cures would change that machine.
/// Whether a stopped node is down when the leader goes depends on the timing, too.
const DOCTOR: &str = "doctor --format json --ignore kernel-option,kernel-not-checked,\
                      kernel-setting,open-files,disk-full,disk-filling,node-down,\
                      boot-secrets,boot-volume,service-reservation";

fn findings(output: &str) -> anyhow::Result<Vec<Value>> {
    let mut report: Value = serde_json::from_str(output)?;
    Ok(serde_json::from_value(report["Findings"].take())?)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn ensure_checks(findings: &[Value], expected: &str) -> anyhow::Result<()> {
    let found = BTreeSet::from_iter(findings.iter().map(|one| text(&one["Check"])));
    ensure!(
        found == expected.split_whitespace().collect(),
        "{findings:#?}"
    );
    Ok(())
}

/// Waits until exactly these checks fire on a host, and returns their findings.
fn await_checks(lab: &Lab, host: &str, expected: &str) -> anyhow::Result<Vec<Value>> {
    let mut found = Vec::new();
    until(60, "the doctor has the expected findings", || {
        let output = lab.own_cli(host, DOCTOR)?;
        found = findings(&output.out)?;
        let has_errors = found.iter().any(|one| one["Severity"] == "error");
        ensure!(output.code == if has_errors { 2 } else { 0 });
        ensure_checks(&found, expected)
    })?;
    Ok(found)
}

/// Runs each cure on its host.
fn cure(lab: &Lab, findings: &[Value]) -> anyhow::Result<()> {
    for finding in findings {
        let object = &finding["Object"];
        let host = if object["Kind"] == "node" {
            text(&object["Name"])
        } else {
            "m1"
        };
        let script = format!(
            "cd {}; echo typed text > KEY_FILE; shoal() {{ {} -H {} \"$@\" < KEY_FILE; }}; {}",
            lab.dir(),
            binary(),
            lab.socket(host),
            text(&finding["Cure"]).replace("service update", "service update --detach")
        );
        shell(lab, host, &script)?;
    }
    Ok(())
}

#[test]
fn the_cures_make_a_cluster_healthy_and_lost_managers_are_named() -> anyhow::Result<()> {
    let lab = Lab::up("doctor", 1, 2)?;
    lab.load_image(&["m1"])?;
    lab.own_cli("m1", "swarm update --service-privileges all")?
        .ok()?;
    let create = format!(
        "service create -d --no-resolve-image --name db --privileged --cap-add SYS_ADMIN --init \
         -e DB_PASSWORD=hunter2 --mount src=data,dst=/data \
         --mount type=bind,src={},dst=/it's {NAME} sleep 600",
        lab.socket("m1").trim_start_matches("unix://")
    );
    lab.own_cli("m1", &create)?.ok()?;

    let expected = "autolock backup manager-count path-not-checked service-limits \
                    service-password service-privileged service-socket";
    let found = await_checks(&lab, "m1", expected)?;
    ensure!(!format!("{found:?}").contains("hunter2"));
    await_checks(&lab, "w1", "")?;

    // The new manager also knows of the backup that another one has made.
    cure(&lab, &found)?;
    await_checks(&lab, "m1", "")?;
    await_checks(&lab, "w1", "")?;

    lab.shoal(&["kill", "w2"])?.ok()?;
    lab.shoal(&["start", "w2"])?.ok()?;
    await_checks(&lab, "w2", "locked")?;
    await_checks(
        &lab,
        "m1",
        "majority-at-risk manager-unreachable node-not-checked",
    )?;

    lab.shoal(&["kill", "w1"])?.ok()?;
    await_checks(
        &lab,
        "m1",
        "no-leader manager-unreachable alone node-not-checked",
    )?;
    lab.down()
}

#[test]
fn blocked_ports_and_a_narrow_path_are_measured_and_cured() -> anyhow::Result<()> {
    let backups = tempfile::tempdir()?;
    let folder = format!("--daemon-argument=--backup-to={}", backups.path().display());
    let schedule = [
        &folder,
        "--daemon-argument=--backup-every=5s",
        "--daemon-argument=--backup-with-unlock-key",
    ];
    let lab = Lab::up_with("doctor-paths", 3, 0, &schedule)?.in_clear()?;
    lab.ok("m1", "swarm update --autolock")?;
    lab.load_image(&["m1"])?;

    let drop = format!("iptables -A INPUT -s {} -j DROP", lab.address("m1")?);
    shell(&lab, "m2", &format!("{drop} -p udp --dport 4789"))?;
    shell(
        &lab,
        "m2",
        "iptables -A INPUT -p tcp --dport 7946 -j REJECT",
    )?;
    shell(&lab, "m3", "ip link set eth0 mtu 1400")?;
    lab.service(
        "m1",
        "web",
        "--no-resolve-image --replicas 0 -p 8080:80",
        &["true"],
    )?;

    let mut found = Vec::new();
    until(60, "all faults are measured", || {
        found = await_checks(&lab, "m1", "port-blocked path-mtu")?;
        let all = format!("{found:?}");
        let faults = [
            "TCP port 7946",
            "UDP port 4789 from m1",
            "to m3 carries 1400",
        ];
        ensure!(faults.iter().all(|fault| all.contains(fault)), "{all}");
        Ok(())
    })?;

    cure(&lab, &found)?;
    await_checks(&lab, "m1", "")?;
    lab.down()
}

#[test]
fn a_lone_node_finds_its_closed_routes_and_the_cure_opens_no_service() -> anyhow::Result<()> {
    let lab = Lab::up("doctor-lone", 1, 0)?;
    lab.load_image(&["m1"])?;
    let create = format!(
        "service create -d --no-resolve-image --name web --init --route shop.test:80 -p 8080:80 \
         {NAME} httpd -f -p 80"
    );
    lab.own_cli("m1", &create)?.ok()?;

    let await_open = |expected: &[u16]| {
        until(60, "the doctor reaches the expected ports", || {
            let report: Value = serde_json::from_str(&lab.own_cli("m1", DOCTOR)?.out)?;
            let ports = report["Ports"].as_array().into_iter().flatten();
            let open = ports.filter(|port| port["Open"] == json!(["m1"]));
            let numbers = Vec::from_iter(open.map(|port| &port["Number"]));
            ensure!(json!(numbers) == json!(expected), "{report:#}");
            Ok(())
        })
    };
    let closed_routes = || -> anyhow::Result<Vec<Value>> {
        let mut found = findings(&lab.own_cli("m1", DOCTOR)?.out)?;
        found.retain(|one| one["Check"] == "routes-closed");
        Ok(found)
    };
    await_open(&[80, 443, 2377, 7946, 8080])?;

    let reject = "iptables -A INPUT ! -i lo -p tcp -m multiport --dports 80,443,8080 -j REJECT";
    shell(&lab, "m1", reject)?;
    await_open(&[2377, 7946])?;
    cure(&lab, &closed_routes()?)?;
    await_open(&[80, 443, 2377, 7946])?;
    ensure!(closed_routes()?.is_empty());
    lab.down()
}

#[test]
fn without_a_daemon_all_obstacles_are_named_and_nothing_is_written() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let path = |name: &str| format!("{}/{name}", folder.path().display());
    let file = path("daemon.json");
    let doctor = |host: &str| {
        let line = format!("-H {host} {DOCTOR} -- --config-file {file}");
        run(&binary(), &Vec::from_iter(line.split(' ')))
    };
    let socket = format!("unix://{}", path("api.sock"));

    std::fs::write(&file, r#"{"data-rot": "/srv"}"#)?;
    ensure_checks(
        &findings(&doctor(&socket)?.out)?,
        "daemon-down configuration",
    )?;

    let port = TcpListener::bind("127.0.0.1:0")?;
    let addr = port.local_addr()?;
    let _held = UnixListener::bind(path("held.sock"))?;
    let options = json!({
        "hosts": [socket, format!("unix://{}", path("held.sock"))],
        "data-root": path(""),
        "exec-root": path("run"),
        "pidfile": path("pid"),
        "metrics-addr": addr,
        "runtimes": {"other": {"path": path("runtime")}},
    });
    std::fs::write(&file, options.to_string())?;
    std::fs::write(path("format"), "99\n")?;

    let output = doctor(&socket)?;
    let found = findings(&output.out)?;
    ensure_checks(
        &found,
        "daemon-down address-taken newer-data missing-program",
    )?;
    ensure!(output.code == 2 && found.len() == 5, "{found:#?}");
    ensure!(std::fs::read_dir(&folder)?.count() == 3);

    // These addresses may lead to another machine.
    drop(port);
    for host in [format!("tcp://{addr}"), path("forwarded.sock")] {
        let output = doctor(&host)?;
        ensure!(output.code == 1 && output.out.is_empty(), "{}", output.out);
    }
    Ok(())
}
