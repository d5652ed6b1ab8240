//! The dashboard in a browser. The steps are in `deploy/dashboard/tests`.

use anyhow::ensure;
use shoal_tests::command::command;
use shoal_tests::lab::{Lab, binary};
use shoal_tests::{browser, image};

const MARKUP: &str = "<i>markup</i>";

#[test]
fn an_admin_runs_the_cluster_and_a_viewer_is_refused() -> anyhow::Result<()> {
    let lab = Lab::up_for_users("dashboard", 1, 1)?;
    lab.load_image(&["m1", "w1"])?;
    for host in ["m1", "w1"] {
        lab.ok(host, &format!("tag {} page:2", image::NAME))?;
    }

    lab.ok("w1", "volume create rows")?;
    let script = format!("echo '{MARKUP}'; trap exit TERM; sleep 3600 & wait");
    let flags = "--replicas 2 -e KEY=hidden --update-monitor 1s --rollback-monitor 1s";
    lab.service("m1", "web", flags, &["sh", "-c", &script])?;
    lab.own_cli("m1", "service update --update-canary 1 web")?
        .ok()?;
    let flags = format!("--constraint node.labels.gpu==yes -l com.docker.stack.namespace={MARKUP}");
    lab.service("m1", "stuck", &flags, &["true"])?;
    crate::volumes::until_listed(&lab, "rows,w1,unused")?;
    lab.add_shelf("--without-state --all-services=false")?;
    let password = format!("{}/password", lab.dir());
    std::fs::write(&password, "hidden")?;
    lab.ok("m1", &format!("secret create password {password}"))?;
    // The data makes a move last until the browser cancels it.
    let script = format!("head -c 2000000 /dev/urandom >/data/table; {script}");
    let flags =
        "--mount src=rows,dst=/data --secret password --limit-memory 64m --update-monitor 1s";
    lab.service("m1", "db", flags, &["sh", "-c", &script])?;

    for route in ["summary", "services/web/tasks", "nodes/w1/tasks"] {
        let answer = lab.get("m1", &format!("/shoal/v1/{route}"))?.to_string();
        ensure!(
            answer.contains("web") && !answer.contains("hidden"),
            "{answer}"
        );
    }

    browser::run("admin.js", &command(&binary(), &["-H", &lab.socket("m1")]))?;

    lab.ok("m1", "service scale -d stuck=1")?;
    let viewer = lab.user("m1", "vera", "--role viewer")?;
    let before = lab.get("m1", "/services/web")?;
    browser::run("viewer.js", &viewer.command(&binary(), &[]))?;
    ensure!(lab.get("m1", "/services/web")?["Spec"] == before["Spec"]);
    lab.down()
}
