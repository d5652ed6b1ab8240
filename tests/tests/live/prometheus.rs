//! Tests of the metrics, the service discovery and the alert rules with Debian's Prometheus.

use anyhow::{Context, ensure};
use serde_json::Value;
use shoal_tests::command::{command, run, run_with_input};
use shoal_tests::follower::Follower;
use shoal_tests::lab::Lab;
use shoal_tests::software::import_advisory;
use shoal_tests::wait::until;

const CONFIG: &str = include_str!("../../../deploy/prometheus/prometheus.yml");
const RULES: &str = include_str!("../../../deploy/prometheus/alerts.yml");

fn program(name: &str) -> anyhow::Result<String> {
    let folder = std::env::var("SHOAL_SERVERS").context("tests/run sets SHOAL_SERVERS")?;
    Ok(format!("{folder}/usr/bin/{name}"))
}

/// Runs Prometheus in the network of `m1`, with the shipped files and shorter intervals.
fn start(lab: &Lab) -> anyhow::Result<Follower> {
    let dir = lab.dir();
    std::fs::write(format!("{dir}/prometheus.yml"), CONFIG.replace("15s", "2s"))?;
    std::fs::write(format!("{dir}/alerts.yml"), RULES)?;

    let network = format!("--net=/proc/{}/ns/net", lab.daemon("m1")?);
    let mut prometheus = command("nsenter", &[&network, &program("prometheus")?]);
    prometheus.current_dir(dir).args([
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=samples",
        "--web.listen-address=127.0.0.1:9090",
        "--log.level=error",
    ]);
    Follower::start(prometheus)
}

/// Waits until an expression has a result.
fn holds(lab: &Lab, expression: &str) -> anyhow::Result<()> {
    let query = format!("query={expression}");
    let curl = [
        "curl",
        "-sS",
        "--data-urlencode",
        &query,
        "127.0.0.1:9090/api/v1/query",
    ];
    let ask = || {
        let answer: Value = serde_json::from_str(&lab.on("m1", &curl)?.ok()?)?;
        ensure!(answer["data"]["result"][0].is_object(), "{answer}");
        Ok(())
    };
    until(90, expression, ask).map(drop)
}

#[test]
fn each_alert_fires_for_its_fault_only() -> anyhow::Result<()> {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/alerts.yml");
    let cases = std::fs::read_to_string(file)?;
    for (_, alert) in RULES
        .lines()
        .filter_map(|line| line.split_once("- alert: "))
    {
        ensure!(cases.contains(alert), "{alert} has no test");
    }
    run(&program("promtool")?, &["test", "rules", file])?
        .ok()
        .map(drop)
}

#[test]
fn prometheus_finds_the_nodes_and_sees_their_tasks() -> anyhow::Result<()> {
    let lab = Lab::up_with(
        "prometheus",
        1,
        1,
        &["--daemon-argument=--metrics-addr=0.0.0.0:9323"],
    )?;
    let prometheus = start(&lab)?;
    lab.load_image(&["m1", "w1"])?;
    import_advisory(&lab, "CVE-2030-1")?;

    let limits =
        "--constraint node.hostname==w1 --limit-cpu 0.05 --limit-memory 32m --reserve-memory 16m";
    lab.service("m1", "busy", limits, &["sh", "-c", "while :; do :; done"])?;
    let route = "--replicas 0 -l shoal.route=site.test:80";
    lab.service("m1", "site", route, &["true"])?;
    lab.service("m1", "crash", "--restart-delay 2s", &["false"])?;
    lab.service(
        "m1",
        "job",
        "--mode replicated-job --restart-condition none",
        &["false"],
    )?;

    for expression in [
        "sum(up) == 2",
        "shoal_service_replicas_running{service='busy'} == 1",
        "rate(shoal_task_cpu_seconds_total{service='busy',slot='1',node='w1'}[1m]) > 0",
        "shoal_task_cpu_throttled_seconds_total{service='busy'} > 0",
        "shoal_task_memory_bytes{service='busy'} > 0",
        "shoal_task_memory_limit_bytes{service='busy'} == 32 * 2^20",
        "shoal_node_memory_reserved_bytes{node='w1'} == 16 * 2^20",
        "shoal_node_network_receive_bytes_total{node='w1'} > 0",
        "shoal_service_restarts_total{service='crash',reason='exited'} > 0",
        "sum(shoal_service_restarts_total{service!='crash'}) == 0",
        "shoal_task_restarts{service='crash',slot='1'} > 0",
        "count(shoal_route_request_duration_seconds_count{service='site'}) == 2",
        "ALERTS{alertname='ShoalServiceDown',service='crash'}",
        "ALERTS{alertname='ShoalJobFailed',service='job',alertstate='firing'}",
    ] {
        holds(&lab, expression)?;
    }

    // A rule with a misspelt metric would never fire.
    let words = RULES.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
    for metric in words.filter(|word| word.matches('_').count() > 1) {
        holds(&lab, metric)?;
    }

    // dockerd's names break the conventions that promtool checks.
    let page = lab
        .on("m1", &["curl", "-sS", "127.0.0.1:9323/metrics"])?
        .out;
    let own: String = page
        .split_inclusive('\n')
        .filter(|line| line.contains("shoal_"))
        .collect();
    run_with_input(
        command(&program("promtool")?, &["check", "metrics"]),
        own.as_bytes(),
    )?
    .ok()?;

    until(60, "the history has the busy task", || {
        let usage = lab.get("m1", "/shoal/v1/services/busy/usage")?;
        let newest = usage["Points"].as_array().and_then(|points| points.last());
        let cpus = newest.and_then(|point| point["Cpus"].as_f64());
        ensure!(cpus.is_some_and(|cpus| cpus > 0.0 && cpus < 0.1), "{usage}");
        Ok(())
    })?;

    lab.ok("m1", "service update -d --entrypoint /missing busy")?;
    holds(&lab, "ALERTS{alertname='ShoalUpdateFailed',service='busy'}")?;
    lab.shoal(&["kill", "w1"])?.ok()?;
    holds(&lab, "ALERTS{alertname='ShoalNodeDown',node='w1'}")?;

    drop(prometheus);
    lab.down()
}
