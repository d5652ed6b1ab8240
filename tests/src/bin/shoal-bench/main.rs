//! Benchmarks of Shoal relative to Debian's dockerd. Both are measured alternately on the same
//! machine.
//!
//! Usage: `shoal-bench [start] [deploy] [failover] [idle] [memory] [agents] [steps]
//! [images] [spread] [builds] [crowded] [ports]`. The default is to run all benchmarks.

mod agents;
mod builds;
mod crowded;
mod deploy;
mod failover;
mod figures;
mod idle;
mod images;
mod memory;
mod ports;
mod spread;
mod start;
mod steps;

/// Name and function of a benchmark.
type Group = (&'static str, fn() -> anyhow::Result<()>);

const GROUPS: [Group; 12] = [
    ("start", start::measure),
    ("deploy", deploy::measure),
    ("failover", failover::measure),
    ("idle", idle::measure),
    ("memory", memory::measure),
    ("agents", agents::measure),
    ("steps", steps::measure),
    ("images", images::measure),
    ("spread", spread::measure),
    ("builds", builds::measure),
    ("crowded", crowded::measure),
    ("ports", ports::measure),
];

fn main() -> anyhow::Result<()> {
    let wanted: Vec<String> = std::env::args().skip(1).collect();
    if wanted == ["floor"] {
        return steps::floor::main();
    }
    for word in &wanted {
        let names = GROUPS.map(|(name, _)| name);
        anyhow::ensure!(
            names.contains(&word.as_str()),
            "unknown benchmark {word}: expected one of {}",
            names.join(", ")
        );
    }
    for (name, measure) in GROUPS {
        if wanted.is_empty() || wanted.iter().any(|word| word == name) {
            println!("-- {name}");
            measure()?;
        }
    }
    Ok(())
}
