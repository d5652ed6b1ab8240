//! Benchmark of the dashboard's first view with 1,000 simulated nodes and 10,000 tasks.

use anyhow::{Context, ensure};
use serde_json::Value;
use shoal_tests::browser;
use shoal_tests::command::command;
use shoal_tests::lab::binary;

use crate::agents::{self, REPLICAS};
use crate::figures::median;

const SERVICES: usize = 100;
const LIMIT_SECONDS: f64 = 1.0;

pub(crate) fn measure() -> anyhow::Result<()> {
    let lab = agents::manager()?;
    let agents = agents::join(&lab)?;
    for number in 0..SERVICES {
        let stack = format!(" --label com.docker.stack.namespace=stack{}", number / 5);
        agents::create(&lab, &format!("s{number}"), REPLICAS / SERVICES, &stack)?;
    }
    agents::until_running(&lab, REPLICAS)?;

    let client = command(&binary(), &["-H", &lab.socket("m1")]);
    let mut times = Vec::new();
    let mut sizes = Vec::new();
    for line in browser::run("first-view.js", &client)?.lines() {
        let view: Value = serde_json::from_str(line)?;
        ensure!(
            view["tasks"] == REPLICAS,
            "the overview lacks tasks: {view}"
        );
        times.push(view["seconds"].as_f64().context("no time")?);
        sizes.push(view["bytes"].as_f64().context("no size")?);
    }
    drop(agents);
    lab.down()?;

    let slowest = times.iter().copied().fold(0.0, f64::max);
    let time = median(times);
    println!(
        "{:<44} {time:>9.3} s; the slowest took {slowest:.3} s; {:.0} kB loaded",
        "first view of 1,000 nodes and 10,000 tasks",
        median(sizes) / 1000.0
    );
    ensure!(
        time < LIMIT_SECONDS,
        "the first view must take less than {LIMIT_SECONDS} s"
    );
    Ok(())
}
