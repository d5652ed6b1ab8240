//! Tests the audit log of a cluster.

use anyhow::ensure;
use shoal_tests::command::{run, run_with_input};
use shoal_tests::image::NAME;
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

const SECRET: &str = "a-value-that-no-log-may-show";

fn audit(lab: &Lab, flags: &str) -> anyhow::Result<String> {
    let format = "{{.Node}},{{.User}},{{.Action}},{{.Object}},{{.Outcome}}";
    lab.own_cli("m1", &format!("audit --format {format} {flags}"))?
        .ok()
}

/// Checks that the log has these entries in this order, among others.
fn assert_has(log: &str, entries: &[&str]) {
    let mut lines = log.lines();
    for entry in entries {
        assert!(lines.any(|line| line == *entry), "no {entry} in\n{log}");
    }
}

#[test]
fn a_manager_lists_changes_entries_and_refusals_without_values() -> anyhow::Result<()> {
    let lab = Lab::up_for_users("audit", 2, 1)?;
    lab.load_image(&["w1"])?;
    let ann = lab.user("m2", "ann", "--role viewer")?;

    let create = lab.docker_command("m1", &["secret", "create", "word", "-"]);
    let id = run_with_input(create, SECRET.as_bytes())?.ok()?;
    ann.docker("node ls")?.ok()?;
    ann.docker(&format!("secret rm {id}"))?.refused()?;
    assert_eq!(
        audit(&lab, "-f user=ann")?,
        "m2,ann,secret.remove,word,refused"
    );

    let invalid = format!(r#"{{"Mode":"{SECRET}"}}"#);
    lab.request("POST", "m1", "/services/create", &invalid)?;
    lab.ok("m2", &format!("secret rm {id}"))?;
    lab.ok("m1", "swarm join-token manager")?;
    ann.shoal("audit")?.refused()?;
    lab.own_cli("m1", "user rm ann")?.ok()?;
    ann.docker("node ls")?.refused()?;

    let expected = [
        "m2,unix:0,user.create,ann,done",
        "m1,unix:0,secret.create,word,done",
        "m1,unix:0,service.create,,failed",
        "m2,unix:0,secret.remove,word,done",
        "m1,unix:0,swarm.read,,done",
        "m2,ann,audit.read,,refused",
        "m1,unix:0,user.remove,ann,done",
        "m2,ann,node.read,,refused",
    ];
    assert_has(&audit(&lab, "")?, &expected);

    let id = lab.ok(
        "w1",
        &format!("run -d --name box -e A={SECRET} {NAME} sleep 600"),
    )?;
    lab.ok("w1", &format!("exec {id} echo {SECRET}"))?;
    lab.ok("w1", &format!("rm -f {id}"))?;
    lab.shoal(&["kill", "w1"])?.ok()?;
    lab.shoal(&["start", "w1"])?.ok()?;
    until(60, "w1 answers", || audit(&lab, "--node w1").map(drop))?;

    let expected = [
        "w1,unix:0,container.create,box,done",
        "w1,unix:0,exec.start,box,done",
        "w1,unix:0,container.remove,box,done",
    ];
    assert_has(&audit(&lab, "--node w1")?, &expected);

    for host in ["m1", "m2", "w1"] {
        let folder = format!("{}/{host}/data/audit", lab.dir());
        let found = run("grep", &["-r", "-e", SECRET, "-e", "SWMTKN", &folder])?;
        ensure!(found.code == 1, "{found:?}");
    }

    lab.shoal(&["kill", "m2", "-9"])?.ok()?;
    let partial = lab.own_cli("m1", "audit")?;
    ensure!(
        partial.err.contains("m2: entries are missing"),
        "{partial:?}"
    );
    ensure!(partial.ok()?.contains("secret.create"));
    lab.down()
}
