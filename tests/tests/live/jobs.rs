//! Tests of jobs and schedules with both command lines.

use anyhow::ensure;
use shoal_tests::image::NAME;
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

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
