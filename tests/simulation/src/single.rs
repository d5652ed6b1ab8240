//! The process that runs one seed.

use std::sync::mpsc;
use std::time::Duration;

use shoal_kit::blocking;
use shoal_proto::flaw::Flaw;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;
use tracing_subscriber::prelude::*;

use crate::world::World;
use crate::{plan, system};

/// First argument of such a process.
pub(crate) const COMMAND: &str = "single";
/// Variable with the filter for the logs of the nodes. Without it, the run prints only its result.
pub(crate) const LOG: &str = "SHOAL_LOG";
pub(crate) const NO_FLAWS: &str = "this program was built without the feature \"flaws\"";
/// Processor time after which a run counts as an endless loop. A run needs a few seconds.
const LIMIT: Duration = Duration::from_secs(120);

/// Runs the seed and prints a summary, which begins with the simulated seconds.
pub(crate) fn run(seed: u64, flaw: Option<Flaw>) -> Result<(), String> {
    if flaw.is_some_and(|flaw| !flaw.plant()) {
        return Err(NO_FLAWS.to_owned());
    }

    // Hosts use relative paths, so that their messages are the same in every run.
    let no_folder = |error| format!("cannot create a folder for the hosts: {error}");
    let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    let folder = folder.map_err(no_folder)?;
    std::env::set_current_dir(folder.path()).map_err(no_folder)?;

    // A new thread has not drawn any random numbers yet.
    let (sender, result) = mpsc::channel();
    report_panics(sender.clone());
    std::thread::spawn(move || sender.send(simulate(seed)));
    println!("{}", wait(result)?);
    Ok(())
}

/// Waits for the result of the run. Real time is no limit, because other programs may get the processors first.
#[expect(
    clippy::needless_pass_by_value,
    reason = "a later panic must find no receiver"
)]
fn wait(result: mpsc::Receiver<Result<String, String>>) -> Result<String, String> {
    let mut used = Duration::ZERO;
    loop {
        if let Ok(result) = result.recv_timeout(LIMIT) {
            return result;
        }

        let before = std::mem::replace(&mut used, system::processor_time());
        if used > LIMIT || used - before < Duration::from_millis(1) {
            return Err(format!("the run does not end, after {used:?} of work"));
        }
    }
}

/// Makes a panic the result of the run.
fn report_panics(result: mpsc::Sender<Result<String, String>>) {
    std::panic::set_hook(Box::new(move |panic| {
        // The process aborts if this function returns, and the main thread has to remove the folder first.
        if result
            .send(Err(panic.to_string().replace('\n', " ")))
            .is_ok()
        {
            loop {
                std::thread::park();
            }
        }
    }));
}

fn simulate(seed: u64) -> Result<String, String> {
    system::simulate(seed);
    blocking::simulate();
    let filter = std::env::var(LOG).ok();
    let world = World::new(seed, filter.is_some());

    // The logger exists in every run, because creating it changes the order of later hash tables.
    let targets = filter.as_deref().unwrap_or("off").parse::<Targets>();
    let targets = targets.map_err(|error| format!("invalid {LOG}: {error}"))?;
    let lines = tracing_subscriber::fmt::layer()
        .with_ansi(false)
        .with_target(false)
        .with_timer(world.clone());
    tracing_subscriber::registry()
        .with(lines)
        .with(targets)
        .init();

    world.run(plan::run(world.clone()))
}

impl FormatTime for World {
    fn format_time(&self, line: &mut Writer<'_>) -> std::fmt::Result {
        write!(line, "{}", self.log_prefix())
    }
}
