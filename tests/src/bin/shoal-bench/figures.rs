//! Functions that all benchmarks share to measure times and to print results.

use std::time::Duration;

use anyhow::Context;
use parking_lot::Mutex;
use shoal_tests::command::CommandOutput;
use shoal_tests::wait::now;

/// Function that runs the docker CLI against one of the two compared daemons.
pub(crate) type Docker<'a> = &'a dyn Fn(&[&str]) -> anyhow::Result<CommandOutput>;

pub(crate) fn seconds(time: Duration) -> f64 {
    time.as_secs_f64()
}

/// The seconds that Shoal and dockerd need for one job.
pub(crate) struct Comparison {
    pub(crate) what: String,
    pub(crate) ours: f64,
    pub(crate) peer: f64,
}

/// The comparisons that this run has printed.
pub(crate) static COMPARISONS: Mutex<Vec<Comparison>> = Mutex::new(Vec::new());

pub(crate) fn row(what: &str, ours: f64, peer: f64) {
    let ratio = peer / ours;
    println!("{what:<44} {ours:>9.3} s   dockerd {peer:>9.3} s   ratio {ratio:>6.1}x");
    let what = what.to_owned();
    COMPARISONS.lock().push(Comparison { what, ours, peer });
}

pub(crate) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

pub(crate) fn time(docker: Docker<'_>, args: &[&str]) -> anyhow::Result<f64> {
    let begin = now();
    docker(args)?.ok().with_context(|| args.join(" "))?;
    Ok(seconds(begin.elapsed()))
}
