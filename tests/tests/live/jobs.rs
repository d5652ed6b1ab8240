//! Tests of jobs and schedules with both command lines.

use anyhow::ensure;
use shoal_tests::image::NAME;
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

use super::why::prints;

#[test]
fn both_command_lines_wait_for_jobs_and_a_schedule_fires() -> anyhow::Result<()> {
    let lab = Lab::up("jobs", 1, 0)?;
    lab.load_image(&["m1"])?;
    let create = |flags: &str, command: &str| {
        format!("service create --no-resolve-image {flags} {NAME} {command}")
    };
    let completed_runs = || {
        let shown = lab.own_cli("m1", "service inspect --pretty timed")?.ok()?;
        anyhow::Ok(shown.matches(" completed").count())
    };

    let flags = "--name three --mode replicated-job --replicas 3 --max-concurrent 2";
    let shown = lab.ok("m1", &create(flags, "true"))?;
    ensure!(shown.contains("job complete"), "{shown}");
    let listed = lab.ok("m1", "service ls --filter mode=replicated-job")?;
    ensure!(listed.contains("0/2 (3/3 completed)"), "{listed}");

    let flags = "--name bad --mode global-job --restart-condition none";
    let failed = lab.own_cli("m1", &create(flags, "false"))?;
    ensure!(failed.err.contains("job bad failed: 1 of 1"), "{failed:?}");
    ensure!(failed.ok().is_err());
    let again = lab.ok("m1", "service update --force bad");
    ensure!(again.is_err_and(|error| format!("{error:#}").contains("job failed")));

    let flags = "--name timed --mode global-job --label shoal.schedule=@yearly";
    lab.ok("m1", &create(flags, "true"))?;
    lab.own_cli("m1", "service run timed")?.ok()?;
    ensure!(completed_runs()? == 1);

    let label = "shoal.schedule=* * * * * *";
    lab.docker("m1", &["service", "update", "--label-add", label, "timed"])?
        .ok()?;
    let fires = || {
        ensure!(completed_runs()? > 1);
        Ok(())
    };
    until(60, "the schedule fires", fires)?;
    lab.down()
}

#[test]
fn a_run_that_hangs_is_shown_and_a_timeout_ends_it() -> anyhow::Result<()> {
    let lab = Lab::up("hanging", 1, 0)?;
    lab.load_image(&["m1"])?;
    let line = "service create -d --name backup --mode replicated-job --no-resolve-image \
                --stop-signal KILL --label";
    let mut words = Vec::from_iter(line.split_whitespace());
    words.extend(["shoal.schedule=@every 2s", NAME, "sleep", "999"]);
    lab.docker("m1", &words)?.ok()?;

    prints(
        &lab,
        "service why backup",
        &["not as wanted", "schedule skip"],
    )?;
    prints(&lab, "service ls", &["(0/1 completed, stuck)"])?;

    // Each time changes the service, so an update can meet a newer version.
    prints(&lab, "service update -d --job-timeout 1s backup", &[])?;
    let texts = ["Problem:", "timed out after 1s"];
    prints(&lab, "service inspect --pretty backup", &texts)?;
    prints(&lab, "service ls", &["(0/1 completed, failed)"])?;
    lab.down()
}
