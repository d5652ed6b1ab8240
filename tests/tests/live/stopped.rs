//! Tests the docker command line with containers that have no process.

use anyhow::ensure;
use shoal_tests::image::NAME;
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

#[test]
fn a_crash_loop_can_be_killed_and_examined() -> anyhow::Result<()> {
    let lab = Lab::up_with("stopped", 1, 0, &["--no-cluster"])?;
    lab.load_image(&["m1"])?;
    let run = "run -d --name loop --restart always --log-opt tag=a/b";
    lab.ok("m1", &format!("{run} {NAME} echo hi"))?;
    let state = || {
        lab.ok(
            "m1",
            "inspect --format {{.State.Status}},{{.RestartCount}} loop",
        )
    };
    until(60, "the pauses between restarts are long", || {
        let state = state()?;
        let count = state.strip_prefix("restarting,").map(str::parse::<u32>);
        ensure!(matches!(count, Some(Ok(5..))), "{state}");
        Ok(())
    })?;

    lab.ok("m1", "start loop")?;
    let count: u32 = lab
        .ok("m1", "inspect --format {{.RestartCount}} loop")?
        .parse()?;
    ensure!(count >= 5, "a start has reset the count to {count}");

    lab.ok("m1", "kill loop")?;
    let state = state()?;
    ensure!(state.starts_with("exited"), "{state}");
    let usage = lab.ok("m1", "stats --no-stream --format {{.Name}},{{.PIDs}} loop")?;
    ensure!(usage == "loop,0", "{usage}");
    let line = lab.ok("m1", "logs --details --tail 1 loop")?;
    ensure!(line == "tag=a%2Fb hi", "{line}");
    lab.down()
}
