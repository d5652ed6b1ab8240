//! Tests `service why` and the events of tasks, with the tasks on another node than the manager.

use anyhow::ensure;
use shoal_tests::command::run;
use shoal_tests::follower::Follower;
use shoal_tests::image::NAME;
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

use super::service::converged;

const ONCE_ON_WORKER: &str =
    "--constraint node.hostname==w1 --restart-condition none --no-resolve-image";

/// Waits until a command on the manager prints all these texts.
pub(super) fn prints(lab: &Lab, line: &str, texts: &[&str]) -> anyhow::Result<()> {
    until(60, line, || {
        let said = lab.own_cli("m1", line)?.ok()?;
        ensure!(texts.iter().all(|text| said.contains(text)), "{said}");
        Ok(())
    })
    .map(drop)
}

fn create_unhealthy(lab: &Lab, name: &str, flag: &str) -> anyhow::Result<()> {
    let line =
        format!("{ONCE_ON_WORKER} --health-interval 1s {flag} --name {name} {NAME} sleep 999");
    let mut words = vec![
        "service",
        "create",
        "-d",
        "--stop-signal=KILL",
        "--health-cmd=echo no database; exit 1",
    ];
    words.extend(line.split(' '));
    lab.docker("m1", &words)?.ok().map(drop)
}

#[test]
fn a_diagnosis_has_the_evidence_of_other_nodes() -> anyhow::Result<()> {
    let lab = Lab::up("why", 1, 1)?;
    lab.load_image(&["m1", "w1"])?;
    let events = ["events", "--since=0", "-f=type=task", "-f=service=crash"];
    let events = Follower::start(lab.docker_command("m1", &events))?;

    let create = |name, flags: &str, script| {
        lab.service(
            "m1",
            name,
            &format!("{ONCE_ON_WORKER} {flags}"),
            &["sh", "-c", script],
        )
    };
    create("well", "", "sleep 999")?;
    create("crash", "", "busybox seq 100; exit 3")?;
    create(
        "greedy",
        "--limit-memory 16m",
        "a=a; while :; do a=$a$a; done",
    )?;
    create("picky", "--constraint node.role==manager", "true")?;
    create_unhealthy(&lab, "sick", "--health-retries=1")?;
    create_unhealthy(&lab, "slow", "--health-retries=999")?;

    converged(&lab, "m1", "well", "1/1")?;
    let said = lab.own_cli("m1", "service why well")?.ok()?;
    ensure!(said == "well is as wanted: 1 of 1 tasks running", "{said}");
    for (name, texts) in [
        ("crash", ["exit (3)", "crash.1 on w1:\n    | 91\n"]),
        ("greedy", ["lack of memory (limit 16 MiB)", "not replaced"]),
        ("picky", ["node.hostname==w1: m1", "node.role==manager: w1"]),
        ("sick", ["not replaced", "| no database"]),
        ("slow", ["health check yet", "| no database"]),
    ] {
        prints(&lab, &format!("service why {name}"), &texts)?;
    }
    prints(
        &lab,
        "service why --format json sick",
        &[r#""Kind":"unhealthy""#],
    )?;

    let seen = events.until("the task fails", |seen| seen.contains("exitCode=3"))?;
    ensure!(
        seen.lines().all(|line| line.contains("service=crash")),
        "{seen}"
    );
    prints(
        &lab,
        "events --until 0s -f type=task -f node=w1",
        &["task running", "slot=1"],
    )?;
    drop(events);
    let others = lab.ok("m1", "events --until 0s --format {{.Type}}")?;
    ensure!(
        others.contains("service") && !others.contains("task"),
        "{others}"
    );

    let worker = lab.daemon("w1")?.to_string();
    run("kill", &["-STOP", &worker])?.ok()?;
    let said = lab.own_cli("m1", "service why crash");
    run("kill", &["-CONT", &worker])?.ok()?;
    let said = said?.ok()?;
    ensure!(
        said.contains("exit (3)") && said.contains("Cannot read the output"),
        "{said}"
    );
    lab.down()
}

#[test]
fn the_evidence_is_the_check_that_condemned_the_task() -> anyhow::Result<()> {
    let lab = Lab::up("condemned", 1, 0)?;
    lab.load_image(&["m1"])?;

    // The slow shutdown fails more checks than the container's log of checks keeps.
    let check = "if [ -e /closed ]; then echo refused; else echo no templates; fi; exit 1";
    let script = "trap ': >/closed; sleep 3; exit' TERM; sleep 999 & wait";
    let line = "service create -d --name web --no-resolve-image --restart-condition none \
                --health-interval 300ms --health-retries 2";
    let mut words = Vec::from_iter(line.split_whitespace());
    words.extend(["--health-cmd", check, NAME, "sh", "-c", script]);
    lab.docker("m1", &words)?.ok()?;

    prints(&lab, "service why web", &["not replaced", "| no templates"])?;
    lab.down()
}
