//! Runs many seeds side by side. Each has a process of its own, so that no run depends on an earlier one.
#![expect(
    clippy::disallowed_methods,
    reason = "starts the runs, and measures their real time"
)]

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::process::Command;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use shoal_proto::flaw::Flaw;

use crate::single;

/// Time in which the simulation has to find a planted flaw.
const SEARCH: Duration = Duration::from_secs(600);
/// One of this many seeds runs twice, to check that both runs are equal.
const REPEAT: u64 = 20;
/// Hides the processor's random number generator (bit 62) from the cryptographic library.
const WITHOUT_RDRAND: &str = "~0x4000000000000000:~0";

fn command(seed: u64, flaw: Option<Flaw>) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command
        .args([single::COMMAND, &seed.to_string()])
        .args(flaw.map(|flaw| format!("{flaw:?}")))
        .env("OPENSSL_ia32cap", WITHOUT_RDRAND);
    command
}

/// Runs a seed. Returns the summary of the run, or the violation.
fn run(seed: u64, flaw: Option<Flaw>) -> Result<String, String> {
    let output = command(seed, flaw).env_remove(single::LOG).output();
    let output = output.map_err(|error| format!("cannot start the run: {error}"))?;
    let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    match output.status.code() {
        Some(0) => Ok(text),
        Some(1) => Err(text),
        _ => Err(format!(
            "{}: {}",
            output.status,
            String::from_utf8_lossy(&output.stderr)
        )),
    }
}

/// Runs a seed, and prints its events and the logs of all nodes.
pub(crate) fn show(seed: u64, flaw: Option<Flaw>) -> Result<(), String> {
    let filter = std::env::var(single::LOG).unwrap_or_else(|_| "shoal=info".to_owned());
    match command(seed, flaw).env(single::LOG, filter).status() {
        Ok(status) if status.success() => Ok(()),
        Ok(_) => Err(format!("seed {seed} failed")),
        Err(error) => Err(format!("cannot start the run: {error}")),
    }
}

/// Calls `work` for each seed, on all processors, until one call breaks off.
fn for_each(seeds: impl Iterator<Item = u64> + Send, work: impl Fn(u64) -> ControlFlow<()> + Sync) {
    let waiting = Mutex::new(Some(seeds));
    let worker = || {
        let _ = std::iter::from_fn(|| waiting.lock().as_mut()?.next()).try_for_each(&work);
        *waiting.lock() = None;
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(worker);
        }
    });
}

/// Checks a seed. Returns the simulated seconds of its runs.
fn check(seed: u64) -> Result<u64, String> {
    let summary = run(seed, None)?;
    let runs = if seed.is_multiple_of(REPEAT) { 2 } else { 1 };
    for _ in 1..runs {
        let second = run(seed, None)?;
        if second != summary {
            return Err(format!("two runs differ: {summary}; {second}"));
        }
    }

    let seconds: Option<u64> = summary.split(' ').next().and_then(|word| word.parse().ok());
    let seconds = seconds.ok_or_else(|| format!("cannot read the summary {summary:?}"))?;
    Ok(runs * seconds)
}

/// Checks all these seeds.
pub(crate) fn seeds(seeds: impl Iterator<Item = u64> + Clone + Send) -> Result<(), String> {
    let start = Instant::now();
    let count = seeds.clone().count();
    let passed = Mutex::new(Vec::new());
    for_each(seeds, |seed| {
        match check(seed) {
            Ok(seconds) => passed.lock().push(seconds),
            Err(violation) => println!("seed {seed}: {violation}"),
        }
        ControlFlow::Continue(())
    });

    let passed = passed.lock();
    let simulated: u64 = passed.iter().sum();
    let real = start.elapsed().as_secs_f64();
    let speed = simulated as f64 / real;
    println!("simulated {simulated} s in {real:.1} s, {speed:.0} times as fast as real time");
    println!("{} passed, {} failed", passed.len(), count - passed.len());
    if passed.len() < count {
        return Err("`tests/run simulate seed N` shows a run".to_owned());
    }

    Ok(())
}

/// Returns the first seed that fails with the flaw and passes without it, and its violation.
fn search(flaw: Flaw) -> Option<(u64, String)> {
    let start = Instant::now();
    let found = Mutex::new(BTreeMap::new());
    for_each(0..u64::MAX, |seed| match run(seed, Some(flaw)) {
        Err(violation) if run(seed, None).is_ok() => {
            found.lock().insert(seed, violation);
            ControlFlow::Break(())
        }
        _ if start.elapsed() > SEARCH => ControlFlow::Break(()),
        _ => ControlFlow::Continue(()),
    });
    found.lock().pop_first()
}

/// Plants each flaw, and prints how soon the simulation finds it.
pub(crate) fn flaws(flaws: &[Flaw]) -> Result<(), String> {
    if !cfg!(feature = "flaws") {
        return Err(single::NO_FLAWS.to_owned());
    }

    let mut missed = Vec::new();
    println!("| flaw | seed | seconds | violation |\n|---|---|---|---|");
    for flaw in flaws {
        let start = Instant::now();
        let found = search(*flaw);
        let seconds = start.elapsed().as_secs_f64();
        match found {
            Some((seed, text)) => println!("| {flaw:?} | {seed} | {seconds:.1} | {text:.160} |"),
            None => missed.push(flaw),
        }
    }

    if !missed.is_empty() {
        return Err(format!("not found within {SEARCH:?}: {missed:?}"));
    }

    Ok(())
}
