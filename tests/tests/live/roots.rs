//! Tests rotations of the root certificate, an external CA, and limited join tokens.

use std::process::Child;

use anyhow::ensure;
use serde_json::json;
use shoal_tests::command::{command, run};
use shoal_tests::lab::{Lab, binary};
use shoal_tests::wait::until;

use crate::service::converged;

const ECDSA: &str = "ec -pkeyopt ec_paramgen_curve:P-256";
/// The CA listens on the loopback interface of `m1`.
const URL: &str = "https://127.0.0.1:8888/api/v1/cfssl/sign";

/// Creates `NAME.pem` and `NAME.key` in the lab's folder. Returns their path without the ending.
fn certificate(lab: &Lab, name: &str, key_and_flags: &str) -> anyhow::Result<String> {
    let path = format!("{}/{name}", lab.dir());
    let line = format!(
        "req -x509 -nodes -subj /O=test/CN={name} -out {path}.pem -keyout {path}.key -newkey {key_and_flags}"
    );
    run("openssl", &line.split(' ').collect::<Vec<_>>())?.ok()?;
    Ok(path)
}

/// Debian's cfssl. Dropping the value stops it.
struct Cfssl(Child);

impl Cfssl {
    fn start(lab: &Lab, root: &str) -> anyhow::Result<Self> {
        let flags = format!(
            "{ECDSA} -CA {root}.pem -CAkey {root}.key -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
        );
        let server = certificate(lab, "server", &flags)?;
        let config = json!({"signing": {
            "default": {"expiry": "720h", "usages": ["signing", "server auth"]},
            "profiles": {"node": {"expiry": "720h", "usages": ["signing", "server auth", "client auth"]}},
        }});
        std::fs::write(format!("{server}.json"), config.to_string())?;
        let line = format!(
            "lab run --name {} m1 -- cfssl serve -address 127.0.0.1 -config {server}.json -ca {root}.pem \
             -ca-key {root}.key -tls-cert {server}.pem -tls-key {server}.key",
            lab.name
        );
        let cfssl = Self(command(&binary(), &line.split(' ').collect::<Vec<_>>()).spawn()?);
        until(30, "cfssl answers", || {
            lab.on("m1", &["curl", "-sk", "--noproxy", "*", URL])?
                .ok()
                .map(drop)
        })?;
        Ok(cfssl)
    }
}

impl Drop for Cfssl {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Checks with OpenSSL that the hosts have their certificates from a root, and trust no other.
fn check_root(lab: &Lab, hosts: &[&str], root: &str) -> anyhow::Result<()> {
    let root = format!("{root}.pem");
    let pem = std::fs::read_to_string(&root)?;
    for host in hosts {
        let data = lab.ok(host, "info --format {{.DockerRootDir}}")?;
        let folder = format!("{data}/cluster/cluster/certificates");
        run(
            "openssl",
            &["verify", "-CAfile", &root, &format!("{folder}/node.pem")],
        )?
        .ok()?;
        ensure!(
            std::fs::read_to_string(format!("{folder}/root-ca.pem"))? == pem,
            "{host} trusts another root"
        );
    }
    Ok(())
}

fn refused(lab: &Lab, host: &str, line: &str, reason: &str) -> anyhow::Result<()> {
    let said = lab
        .docker(host, &line.split(' ').collect::<Vec<_>>())?
        .refused()?;
    ensure!(said.contains(reason), "{line}: {said}");
    Ok(())
}

#[test]
fn a_rotation_waits_for_an_absent_node_and_replaces_no_task() -> anyhow::Result<()> {
    let lab = Lab::up("roots", 2, 1)?;
    lab.load_image(&["m2"])?;
    lab.service(
        "m1",
        "web",
        "--constraint node.hostname==m2",
        &["sleep", "1000"],
    )?;
    converged(&lab, "m1", "web", "1/1")?;
    let task = lab.ok("m2", "ps -q")?;
    let old_token = lab.ok("m1", "swarm join-token -q worker")?;

    lab.shoal(&["kill", "-9", "w1"])?.ok()?;
    lab.ok("m2", "swarm ca --rotate --detach")?;
    until(30, "only w1 is awaited", || {
        let said = lab.own_cli("m1", "swarm ca")?.err;
        ensure!(
            said.trim()
                .ends_with("trusting the new root: waiting for w1"),
            "{said}"
        );
        Ok(())
    })?;

    // The second rotation replaces the first one.
    let rsa = certificate(&lab, "rsa", "rsa:2048")?;
    lab.ok(
        "m2",
        &format!("swarm ca --rotate --detach --ca-cert {rsa}.pem --ca-key {rsa}.key"),
    )?;
    lab.shoal(&["start", "w1"])?.ok()?;
    until(60, "all nodes have the new root", || {
        check_root(&lab, &["m1", "m2", "w1"], &rsa)
    })?;
    ensure!(lab.ok("m2", "ps -q")? == task, "the task was replaced");

    let remote = lab.address("m1")?;
    lab.ok("w1", "swarm leave")?;
    refused(
        &lab,
        "w1",
        &format!("swarm join --token {old_token} {remote}"),
        "rotated",
    )?;
    let token = lab.ok("m1", "swarm join-token -q worker")?;
    lab.ok("w1", &format!("swarm join --token {token} {remote}"))?;
    lab.down()
}

#[test]
fn cfssl_signs_for_the_cluster_and_its_outage_costs_no_token() -> anyhow::Result<()> {
    let lab = Lab::up_with("cfssl", 1, 1, &["--no-cluster"])?;
    let own = |line: &str| lab.own_cli("m1", line)?.ok();
    let remote = lab.address("m1")?;
    let root = certificate(&lab, "root", ECDSA)?;
    let external = format!("--external-ca protocol=cfssl,url={URL}");
    let cfssl = Cfssl::start(&lab, &root)?;
    own(&format!(
        "swarm init --advertise-addr {remote} {external},profile=node,cacert={root}.pem"
    ))?;
    check_root(&lab, &["m1"], &root)?;

    drop(cfssl);
    let token = own("swarm join-token create -q --ttl 1h --uses 1 --label zone=a worker")?;
    let join = format!("swarm join --token {token} {remote}");
    refused(&lab, "w1", &join, "the external CA has failed")?;
    let cfssl = Cfssl::start(&lab, &root)?;
    lab.ok("w1", &join)?;
    let id = lab.ok("w1", "info --format {{.Swarm.NodeID}}")?;
    ensure!(lab.ok("m1", "node ls -q --filter node.label=zone=a")? == id);
    let listed = own("swarm join-token ls --format {{.Role}},{{.UsesLeft}},{{.Labels}}")?;
    ensure!(listed == "worker,0,zone=a", "{listed}");
    own(&format!(
        "swarm join-token rm {}",
        own("swarm join-token ls -q")?
    ))?;
    ensure!(own("swarm join-token ls -q")?.is_empty());

    // The cluster can leave a CA that is gone, and come back to it.
    drop(cfssl);
    ensure!(own("swarm ca --rotate")? != std::fs::read_to_string(format!("{root}.pem"))?.trim());
    let rotate = format!("swarm ca --rotate --ca-cert {root}.pem {external}");
    refused(&lab, "m1", &rotate, "cannot connect")?;
    let cfssl = Cfssl::start(&lab, &root)?;
    refused(&lab, "m1", &rotate, "client auth")?;
    lab.ok("m1", &format!("{rotate},profile=node"))?;
    check_root(&lab, &["m1", "w1"], &root)?;

    drop(cfssl);
    lab.down()
}
