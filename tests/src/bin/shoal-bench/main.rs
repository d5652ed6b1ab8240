//! Benchmarks of Shoal relative to the dockerd in `PATH`. Both are measured alternately on the
//! same machine. If `SHOAL_CHART` names a file, a chart of the main results is written there.
//!
//! Usage: `shoal-bench [start] [deploy] [failover] [idle] [memory] [agents] [scale] [steps]
//! [images] [spread] [builds] [crowded] [ports] [routes] [overlay] [compose] [dashboard] [scan] [volumes]
//! [machines] [backups] [waits]`.
//! The default is to run all benchmarks.

mod agents;
mod backups;
mod builds;
mod chart;
mod compose;
mod crowded;
mod dashboard;
mod deploy;
mod failover;
mod figures;
mod idle;
mod images;
mod life;
mod machines;
mod memory;
mod overlay;
mod ports;
mod routes;
mod scale;
mod scan;
mod spread;
mod start;
mod steps;
mod volumes;
mod waits;

use anyhow::Context;
use shoal_tests::command::run;

/// Name and function of a benchmark.
type Group = (&'static str, fn() -> anyhow::Result<()>);

const GROUPS: [Group; 32] = [
    ("start", start::measure),
    ("waits", waits::measure),
    ("deploy", deploy::measure),
    ("storing", deploy::measure_storing),
    ("failover", failover::measure),
    ("idle", idle::measure),
    ("memory", memory::measure),
    ("agents", agents::measure),
    ("scale-networks", scale::networks),
    ("scale-wide", scale::wide),
    ("scale-endpoints", scale::endpoints),
    ("scale-tasks", scale::tasks),
    ("scale-million", scale::million),
    ("scale-upheaval", scale::upheaval),
    ("scale-beside", scale::beside),
    ("scale-writes", scale::writes),
    ("scale-containers", scale::containers),
    ("steps", steps::measure),
    ("images", images::measure),
    ("spread", spread::measure),
    ("builds", builds::measure),
    ("crowded", crowded::measure),
    ("ports", ports::measure),
    ("routes", routes::measure),
    ("overlay", overlay::measure),
    ("compose", compose::measure),
    ("dashboard", dashboard::measure),
    ("scan", scan::measure),
    ("volumes-files", volumes::files),
    ("volumes-database", volumes::database),
    ("machines", machines::measure),
    ("backups", backups::changes),
];

/// The benchmarks whose comparisons the chart shows.
const CHARTED: [&str; 3] = ["start", "deploy", "failover"];

fn main() -> anyhow::Result<()> {
    let wanted: Vec<String> = std::env::args().skip(1).collect();
    if wanted == ["floor"] {
        return steps::floor::main();
    }
    for word in &wanted {
        let names = GROUPS.map(|(name, _)| name);
        anyhow::ensure!(
            names.iter().any(|name| selects(word, name)),
            "unknown benchmark {word}: expected one of {}",
            names.join(", ")
        );
    }

    let peer = peer()?;
    println!("the peer is {peer}");
    let mut charted = Vec::new();
    for (name, measure) in GROUPS {
        if wanted.is_empty() || wanted.iter().any(|word| selects(word, name)) {
            println!("-- {name}");
            measure()?;
            let comparisons = std::mem::take(&mut *figures::COMPARISONS.lock());
            if CHARTED.contains(&name) {
                charted.extend(comparisons);
            }
        }
    }

    if let Ok(path) = std::env::var("SHOAL_CHART")
        && !charted.is_empty()
    {
        std::fs::write(&path, chart::draw(&charted, &peer))
            .with_context(|| format!("cannot write {path}"))?;
        println!("the chart is {path}");
    }
    Ok(())
}

/// Returns whether a word names a benchmark, or its family: `scale` selects `scale-tasks`.
fn selects(word: &str, name: &str) -> bool {
    word == name || name.split('-').next() == Some(word)
}

/// Returns the name and version of the peer, such as `dockerd 28.5.2`.
fn peer() -> anyhow::Result<String> {
    let line = run("dockerd", &["--version"])?.ok()?;
    let version = line.split([' ', ',', '+']).nth(2);
    Ok(format!(
        "dockerd {}",
        version.context("dockerd names no version")?
    ))
}
