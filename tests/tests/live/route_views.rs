//! Tests of the commands and metrics that show routes, and of a deployer's hosts.

use anyhow::ensure;
use serde_json::Value;
use shoal_tests::image::NAME;
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

use crate::service::{PAGE, converged};

/// Waits until a command of Shoal's command line prints the text.
fn prints(lab: &Lab, line: &str, expected: &str) -> anyhow::Result<()> {
    let ask = || {
        let shown = lab.own_cli("m1", line)?.ok()?;
        ensure!(shown.contains(expected), "{shown}");
        Ok(())
    };
    until(60, &format!("{line} shows {expected}"), ask).map(drop)
}

/// Requests the page of `app.test` from port 80 of a node.
fn request(lab: &Lab, host: &str) -> anyhow::Result<()> {
    let url = format!("http://{}/", lab.address(host)?);
    let curl = ["curl", "-fsS", "-m", "15", "-H", "Host: app.test", &url];
    lab.on("m1", &curl)?.ok().map(drop)
}

fn metrics(lab: &Lab, host: &str) -> anyhow::Result<String> {
    lab.on(host, &["curl", "-sS", "127.0.0.1:9323/metrics"])?
        .ok()
}

#[test]
fn requests_are_counted_on_a_node_without_tasks() -> anyhow::Result<()> {
    let argument = "--daemon-argument=--metrics-addr=0.0.0.0:9323";
    let lab = Lab::up_with("route-views", 1, 1, &[argument])?;
    lab.load_image(&["m1"])?;
    let flags = "--constraint node.hostname==m1 -l shoal.route=http://app.test:80";
    lab.service("m1", "web", flags, &["sh", "-c", PAGE])?;
    converged(&lab, "m1", "web", "1/1")?;

    let format = "{{.Route}},{{.Service}},{{.Port}},{{.Tasks}},{{.Certificate}}";
    prints(
        &lab,
        &format!("route ls --format {format}"),
        "http://app.test,web,80,1/1,none",
    )?;
    prints(&lab, "service ls", "http://app.test->80")?;
    prints(
        &lab,
        "service inspect --pretty web",
        "Routes:\n http://app.test:80",
    )?;

    // The history lacks the requests before a node's first sample, so the test keeps asking.
    until(90, "the history has requests", || {
        request(&lab, "w1")?;
        let usage = lab.get("m1", "/shoal/v1/services/web/usage")?;
        let mut points = usage["Points"].as_array().into_iter().flatten();
        ensure!(
            points.any(|point| point["Requests"]["PerSecond"].as_f64() > Some(0.0)),
            "{usage}"
        );
        Ok(())
    })?;

    until(30, "stats and metrics agree", || {
        let stats = lab.get("m1", "/shoal/v1/usage/tasks?target=web")?;
        let total = &stats["Services"][0]["TotalRequests"];
        ensure!(total.as_u64() > Some(0), "{stats}");
        for (host, count) in [("w1", total), ("m1", &Value::from(0))] {
            let page = metrics(&lab, host)?;
            let line = format!("shoal_route_requests_total{{service=\"web\"}} {count}");
            ensure!(page.lines().any(|one| one == line), "{host} lacks {line}");
        }
        Ok(())
    })?;
    prints(&lab, "service stats --no-stream web", "REQUESTS/S")?;

    lab.own_cli("m1", "swarm update --route-nodes node.labels.edge==true")?
        .ok()?;
    let listed = lab.own_cli("m1", "route ls")?;
    ensure!(
        listed.err.contains("no node serves routes"),
        "{}",
        listed.err
    );
    lab.down()
}

#[test]
fn a_deployer_routes_a_host_once_it_is_granted() -> anyhow::Result<()> {
    let lab = Lab::up_for_users("route-rights", 1, 0)?;
    lab.load_image(&["m1"])?;
    let deployer = lab.user(
        "m1",
        "ci",
        "--role deployer --stack shop --route-host app.test",
    )?;
    let viewer = lab.user("m1", "eve", "--role viewer")?;

    let file = format!("{}/stack.yml", lab.dir());
    let text = format!(
        "services:
  web:
    image: {NAME}
    command: [sh, -c, '{PAGE}']
    stop_signal: SIGKILL
    deploy:
      labels:
        shoal.route: |
          http://app.test:80
          www.shop.test:80, redirect-from=old.shop.test
"
    );
    std::fs::write(&file, text)?;

    let deploy = format!("stack deploy --detach=false -c {file} shop");
    let refusal = deployer.shoal(&deploy)?.refused()?;
    ensure!(
        refusal.contains("www.shop.test is not granted"),
        "{refusal}"
    );
    lab.own_cli("m1", "user update --route-host-add *.shop.test ci")?
        .ok()?;
    prints(&lab, "user ls", "*.shop.test,app.test")?;
    deployer.shoal(&deploy)?.ok()?;
    until(60, "the route answers", || request(&lab, "m1"))?;
    prints(
        &lab,
        "route ls --format {{.Host}},{{.Certificate}}",
        "old.shop.test,valid",
    )?;

    ensure!(
        viewer
            .shoal("route ca")?
            .ok()?
            .starts_with("-----BEGIN CERTIFICATE")
    );
    let refusal = viewer.shoal("route retry www.shop.test")?.refused()?;
    ensure!(refusal.contains("permission denied"), "{refusal}");
    for path in [
        "/swarm",
        "/info",
        "/shoal/v1/routes",
        "/shoal/v1/routes/ca",
        "/shoal/v1/audit",
    ] {
        let answer = lab.get("m1", path)?.to_string();
        ensure!(!answer.contains("PRIVATE KEY"), "{path} shows a key");
    }

    lab.own_cli("m1", "user update --route-host-rm *.shop.test ci")?
        .ok()?;
    deployer
        .shoal("service update -d --route-rm app.test shop_web")?
        .ok()?;
    deployer
        .shoal("service update -d --route-add new.shop.test:80 shop_web")?
        .refused()?;
    let left = viewer.shoal("route ls -q")?.ok()?;
    ensure!(
        left == "https://old.shop.test\nhttps://www.shop.test",
        "{left}"
    );

    deployer
        .shoal("service update -d --route= shop_web")?
        .ok()?;
    ensure!(viewer.shoal("route ls -q")?.ok()?.is_empty());
    lab.down()
}
