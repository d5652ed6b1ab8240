//! Benchmark of the processor time that idle nodes use.

use std::time::Duration;

use anyhow::{Context, ensure};
use shoal_tests::lab::Lab;
use shoal_tests::wait::{pause, until};

const MANAGERS: [&str; 3] = ["m1", "m2", "m3"];
/// Time in which the daemons finish their start.
const SETTLING: Duration = Duration::from_secs(5);
const MEASURED: Duration = Duration::from_secs(60);
/// Unit of the times in `/proc/PID/stat`.
const TICK: Duration = Duration::from_millis(10);

/// The running tasks and the tasks of the job leave 1,000 logs together.
const RUNNING_TASKS: usize = 100;
const JOB_TASKS: usize = 90;
const JOB_RUNS: usize = 10;
const SWEEP_LIMIT_PERCENT: f64 = 0.1;

pub(crate) fn measure() -> anyhow::Result<()> {
    managers()?;
    sweep()
}

/// Prints the share of one core that the daemon of each of three managers uses.
fn managers() -> anyhow::Result<()> {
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

/// Prints the share of one core that the budget of logs adds to a node with 1,000 small logs.
fn sweep() -> anyhow::Result<()> {
    let lab = Lab::up("bench-sweep", 1, 0)?;
    lab.load_image(&["m1"])?;
    let flags = format!("--replicas {RUNNING_TASKS}");
    lab.service("m1", "web", &flags, &["sh", "-c", "echo up; sleep 1d"])?;

    // The task history keeps five runs, so half of the job's logs belong to deleted tasks.
    let flags = format!(
        "--mode replicated-job --replicas {JOB_TASKS} --max-concurrent 8 --label shoal.schedule=@yearly"
    );
    lab.service("m1", "job", &flags, &["echo", "done"])?;
    for _ in 0..JOB_RUNS {
        lab.own_cli("m1", "service run job")?.ok()?;
    }
    for (service, logs) in [("web", RUNNING_TASKS), ("job", JOB_TASKS * JOB_RUNS)] {
        until(120, &format!("{service} has {logs} logs"), || {
            let log = lab.own_cli("m1", &format!("service logs --raw {service}"))?;
            let lines = log.ok()?.lines().count();
            ensure!(lines == logs, "{lines} lines");
            Ok(())
        })?;
    }

    let with = percent_after_restart(&lab, &[])?;
    let without = percent_after_restart(&lab, &["--daemon-argument=--log-budget=off"])?;
    let cost = with - without;
    let what = "sweep beside 1,000 logs";
    println!("{what:<44} {cost:>9.2} % of a core   with {with:.2} %   without {without:.2} %");
    ensure!(
        cost < SWEEP_LIMIT_PERCENT,
        "the sweep needs more than {SWEEP_LIMIT_PERCENT} % of a core"
    );
    lab.down()
}

/// Starts the only daemon again with these arguments of `lab up`, and returns its share of a core.
fn percent_after_restart(lab: &Lab, arguments: &[&str]) -> anyhow::Result<f64> {
    lab.shoal(&["kill", "m1"])?.ok()?;
    let up = ["up", "--managers", "1", "--workers", "0"];
    lab.shoal(&[&up, arguments].concat())?.ok()?;
    let daemon = lab.daemon("m1")?;

    // The daemon also has to take over its containers.
    pause(SETTLING * 4);
    let before = processor_time(daemon)?;
    pause(MEASURED);
    Ok((processor_time(daemon)? - before).div_duration_f64(MEASURED) * 100.0)
}

pub(crate) fn processor_time(pid: u32) -> anyhow::Result<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let (_, fields) = stat.rsplit_once(')').context("no name of the process")?;
    let user_and_system = fields.split_whitespace().skip(11).take(2);
    let ticks: Result<u32, _> = user_and_system.map(str::parse::<u32>).sum();
    Ok(TICK * ticks?)
}
