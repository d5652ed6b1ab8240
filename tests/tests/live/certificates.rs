//! Tests the certificates of routes, with Pebble as the authority on the host `w1`.

use std::fs::File;

use anyhow::{Context, ensure};
use serde_json::json;
use shoal_tests::command::{Process, command, run};
use shoal_tests::follower::Follower;
use shoal_tests::lab::{Lab, binary};
use shoal_tests::wait::{time_until, until};
use tempfile::TempDir;

use super::service::converged;
use super::survive::leader;
use super::why::prints;

const HOST: &str = "shop.example";
const ISSUED: &str = "Issued certificate";
const THREE_MONTHS: u64 = 90 * 24 * 3600;

struct Pebble {
    folder: TempDir,
    _processes: [Process; 2],
}

impl Pebble {
    /// Starts the authority, and makes it the cluster's. Its DNS server leads every name to `w1`.
    fn start(lab: &Lab, lifetime_seconds: u64) -> anyhow::Result<Self> {
        let program =
            std::env::var("SHOAL_PEBBLE").context("SHOAL_PEBBLE is not set: use tests/run")?;
        let address = lab.address("w1")?;
        let folder = tempfile::tempdir()?;
        let path = folder.path().display().to_string();

        let request = format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=pebble \
             -addext subjectAltName=IP:{address} -addext basicConstraints=critical,CA:FALSE \
             -keyout {path}/key.pem -out {path}/server.pem"
        );
        run("openssl", &Vec::from_iter(request.split(' ')))?.ok()?;
        let config = json!({"pebble": {
            "listenAddress": format!("{address}:14000"),
            "managementListenAddress": format!("{address}:15000"),
            "certificate": format!("{path}/server.pem"),
            "privateKey": format!("{path}/key.pem"),
            "httpPort": 80,
            "retryAfter": {"authz": 1, "order": 1},
            "profiles": {"default": {"description": "test", "validityPeriod": lifetime_seconds}},
        }});
        std::fs::write(format!("{path}/config"), config.to_string())?;

        let dns = format!(
            "{program}-challtestsrv -http01= -https01= -tlsalpn01= -doh= -defaultIPv6= \
             -defaultIPv4={address} -dnsserver={address}:8053 -management={address}:8055"
        );
        let pebble = format!(
            "env PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 {program} -config={path}/config \
             -dnsserver={address}:8053"
        );
        let processes = [
            spawn(lab, &dns, &format!("{path}/dns.log"))?,
            spawn(lab, &pebble, &format!("{path}/log"))?,
        ];

        let root = format!("--cacert {path}/server.pem -o {path}/root.pem");
        until(60, "Pebble answers", || {
            curl(
                lab,
                "w1",
                &format!("{root} https://{address}:15000/roots/0"),
            )
            .map(drop)
        })?;
        lab.ok("m1", &format!("config create pebble {path}/server.pem"))?;
        let settings = format!("--acme-root pebble --acme-directory https://{address}:14000/dir");
        lab.own_cli("m1", &format!("swarm update {settings}"))?
            .ok()?;
        Ok(Self {
            folder,
            _processes: processes,
        })
    }

    fn logged(&self, text: &str) -> anyhow::Result<usize> {
        let log = std::fs::read_to_string(self.folder.path().join("log"))?;
        Ok(log.matches(text).count())
    }

    /// Waits until a node serves the page with a certificate of Pebble.
    fn until_served(&self, lab: &Lab, node: &str) -> anyhow::Result<()> {
        let root = self.folder.path().join("root.pem");
        let target = format!(
            "--resolve {HOST}:443:{} https://{HOST}/",
            lab.address(node)?
        );
        until(90, &format!("{node} serves HTTPS"), || {
            let page = curl(lab, "w1", &format!("--cacert {} {target}", root.display()))?;
            ensure!(page == "hello", "{page}");
            Ok(())
        })
        .map(drop)
    }
}

fn spawn(lab: &Lab, line: &str, log: &str) -> anyhow::Result<Process> {
    let mut args = vec!["lab", "run", "--name", &lab.name, "w1", "--"];
    args.extend(line.split(' '));
    let child = command(&binary(), &args).stdout(File::create(log)?).spawn();
    Ok(Process(child?))
}

fn curl(lab: &Lab, host: &str, line: &str) -> anyhow::Result<String> {
    let mut args = vec!["curl", "-fsS", "--noproxy", "*", "--max-time", "15"];
    args.extend(line.split(' '));
    lab.on(host, &args)?.ok()
}

/// Returns the serial number of the certificate that a node presents.
fn serial(lab: &Lab, node: &str) -> anyhow::Result<String> {
    let script = format!(
        "openssl s_client -connect {}:443 -servername {HOST} | openssl x509 -noout -serial",
        lab.address(node)?
    );
    lab.on("w1", &["sh", "-c", &script])?.ok()
}

fn deploy(lab: &Lab) -> anyhow::Result<()> {
    let flags = format!(
        "--no-resolve-image --constraint node.hostname==w1 --label shoal.route={HOST}:8080"
    );
    let script = "echo hello >/index.html; exec httpd -f -p 8080 -h /";
    lab.service("m1", "web", &flags, &["sh", "-c", script])?;
    converged(lab, "m1", "web", "1/1")
}

fn agree(lab: &Lab) -> anyhow::Result<()> {
    lab.own_cli("m1", "swarm update --acme-agree")?
        .ok()
        .map(drop)
}

#[test]
fn after_the_terms_every_node_serves_one_certificate() -> anyhow::Result<()> {
    let lab = Lab::up("acme", 1, 1)?;
    lab.load_image(&["w1"])?;
    let pebble = Pebble::start(&lab, THREE_MONTHS)?;
    let events = ["events", "--since=0", "-f=type=certificate"];
    let events = Follower::start(lab.docker_command("m1", &events))?;

    deploy(&lab)?;
    prints(&lab, "service why web", &[HOST, "--acme-agree"])?;
    let report = lab.own_cli("m1", "doctor")?.out;
    ensure!(report.contains("route-terms"), "{report}");
    ensure!(pebble.logged("GET /dir")? == 0, "the authority was asked");

    agree(&lab)?;
    pebble.until_served(&lab, "m1")?;
    pebble.until_served(&lab, "w1")?;
    let first = serial(&lab, "m1")?;
    ensure!(serial(&lab, "w1")? == first);
    events.until("the event", |lines| lines.contains("certificate issue"))?;
    let said = lab.own_cli("m1", "service why web")?.ok()?;
    ensure!(!said.contains("certificate"), "{said}");

    lab.ok("m1", "service rm web")?;
    lab.until_empty(&["w1"])?;
    deploy(&lab)?;
    pebble.until_served(&lab, "m1")?;
    ensure!(serial(&lab, "m1")? == first);
    ensure!(pebble.logged(ISSUED)? == 1);

    drop((events, pebble));
    lab.down()
}

#[test]
fn an_order_survives_the_death_of_its_leader() -> anyhow::Result<()> {
    let lab = Lab::up("acme-kill", 3, 1)?;
    lab.load_image(&["w1"])?;
    let pebble = Pebble::start(&lab, THREE_MONTHS)?;
    deploy(&lab)?;
    let dead = leader(&lab, "m1")?;

    // The leader gives the nodes some seconds between an order and its challenge.
    agree(&lab)?;
    time_until(60, "the order is open", || {
        ensure!(pebble.logged("Added order")? > 0);
        Ok(())
    })?;
    lab.shoal(&["kill", &dead, "-9"])?.ok()?;
    pebble.until_served(&lab, "w1")?;

    lab.shoal(&["start", &dead])?.ok()?;
    for node in ["m1", "m2", "m3"] {
        pebble.until_served(&lab, node)?;
        ensure!(serial(&lab, node)? == serial(&lab, "w1")?);
    }
    ensure!(pebble.logged(ISSUED)? == 1);

    drop(pebble);
    lab.down()
}

#[test]
fn a_certificate_renews_itself() -> anyhow::Result<()> {
    let lab = Lab::up("acme-renew", 1, 1)?;
    lab.load_image(&["w1"])?;
    let pebble = Pebble::start(&lab, 45)?;
    deploy(&lab)?;
    agree(&lab)?;
    pebble.until_served(&lab, "m1")?;

    let first = serial(&lab, "m1")?;
    for node in ["m1", "w1"] {
        until(120, "another certificate", || {
            ensure!(serial(&lab, node)? != first);
            Ok(())
        })?;
        pebble.until_served(&lab, node)?;
    }
    ensure!(pebble.logged("GET /draft-ietf-acme-ari")? > 0);

    drop(pebble);
    lab.down()
}
