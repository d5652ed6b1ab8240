//! Benchmark of the processor time that idle managers use.

use std::time::Duration;

use anyhow::Context;
use shoal_tests::lab::Lab;
use shoal_tests::wait::pause;

const MANAGERS: [&str; 3] = ["m1", "m2", "m3"];
/// Time in which the daemons finish their start.
const SETTLING: Duration = Duration::from_secs(5);
const MEASURED: Duration = Duration::from_secs(60);
/// Unit of the times in `/proc/PID/stat`.
const TICK: Duration = Duration::from_millis(10);

/// Prints the share of one core that the daemon of each of three managers uses.
pub(crate) fn measure() -> anyhow::Result<()> {
    let lab = Lab::up("bench-idle", 3, 0)?;
    let times = || MANAGERS.map(|host| processor_time(lab.daemon(host)?));
    pause(SETTLING);
    let before = times();
    pause(MEASURED);

    for ((host, before), after) in MANAGERS.into_iter().zip(before).zip(times()) {
        let leads = lab.ok(host, "node inspect self -f {{.ManagerStatus.Leader}}")?;
        let role = if leads.trim() == "true" {
            "leader"
        } else {
            "follower"
        };
        let percent = (after? - before?).div_duration_f64(MEASURED) * 100.0;
        println!("idle {role:<39} {percent:>9.2} % of a core");
    }
    lab.down()
}

pub(crate) fn processor_time(pid: u32) -> anyhow::Result<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let (_, fields) = stat.rsplit_once(')').context("no name of the process")?;
    let user_and_system = fields.split_whitespace().skip(11).take(2);
    let ticks: Result<u32, _> = user_and_system.map(str::parse::<u32>).sum();
    Ok(TICK * ticks?)
}
