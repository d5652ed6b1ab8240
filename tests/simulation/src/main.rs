//! Runs whole clusters in one process: the real code of nodes, managers and agents, with TLS and gRPC,
//! on simulated networks, disks, clocks and containers. One seed decides everything that happens.
//!
//! `tests/run simulate` builds and starts this program; `deploy/docs/develop/simulation.md` describes it.
//!
//! ## Design notes
//! The simulation has a network and a scheduler of its own. It needs suspended daemons, changing
//! addresses and TCP's retransmissions below the real TLS and gRPC, with the same tokio as the
//! daemon.

mod batch;
mod checks;
mod clock;
mod containers;
mod disk;
mod history;
mod host;
mod network;
mod outside;
mod plan;
mod single;
mod system;
mod volumes;
mod workload;
mod world;

use std::process::ExitCode;

use shoal_proto::flaw::Flaw;

/// The allocator of the C library would take a tenth of the time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const USAGE: &str = "usage: tests/run simulate [COUNT [FIRST] | seed N [FLAW] | flaws [FLAW...]]";
/// Number of seeds in the usual check.
const SEEDS: u64 = 20;

/// Higher seeds whose faults have shown a defect.
const FORMER_FAILURES: [u64; 12] = [
    67, 175, 1054, 1077, 2062, 2266, 5143, 87047, 112_377, 113_023, 113_045, 114_041,
];

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match run(&words) {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            println!("{reason}");
            ExitCode::FAILURE
        }
    }
}

fn run(words: &[&str]) -> Result<(), String> {
    match words {
        [] => batch::seeds((0..SEEDS).chain(FORMER_FAILURES)),
        ["flaws"] => batch::flaws(Flaw::ALL),
        ["flaws", names @ ..] => batch::flaws(&flaws(names)?),
        ["seed", seed, names @ ..] => batch::show(number(seed)?, flaws(names)?.pop()),
        [single::COMMAND, seed, names @ ..] => single::run(number(seed)?, flaws(names)?.pop()),
        [count] => batch::seeds(0..number(count)?),
        [count, first] => {
            let first = number(first)?;
            batch::seeds(first..first.saturating_add(number(count)?))
        }
        _ => Err(USAGE.to_owned()),
    }
}

fn number(word: &str) -> Result<u64, String> {
    word.parse()
        .map_err(|_| format!("{word:?} is not a number\n{USAGE}"))
}

fn flaws(names: &[&str]) -> Result<Vec<Flaw>, String> {
    names.iter().map(|name| flaw(name)).collect()
}

fn flaw(name: &str) -> Result<Flaw, String> {
    let mut all = Flaw::ALL.iter().copied();
    all.find(|flaw| format!("{flaw:?}").eq_ignore_ascii_case(name))
        .ok_or_else(|| format!("{name:?} is none of the flaws {:?}", Flaw::ALL))
}
