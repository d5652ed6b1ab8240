//! The cost of agents and tasks for one manager.

use std::path::Path;
use std::time::Duration;

use shoal_tests::lab::binary;
use tokio::time::sleep;

use super::plane::{Plane, REPLICAS};
use super::plot::{self, Series};

const AGENTS: u64 = 5_000;
const TASKS: u64 = 200_000;
/// Close to a whole number of heartbeat periods on both sides.
const IDLE: Duration = Duration::from_secs(24);
/// Time in which a manager finishes the work that joins or tasks leave behind.
const SETTLING: Duration = Duration::from_secs(6);

/// Returns name, value and unit of each cost.
async fn costs(
    program: &str,
    is_released: bool,
) -> anyhow::Result<Vec<(&'static str, f64, &'static str)>> {
    let mut plane = Plane::start(program, 1, 0).await?;
    if is_released {
        plane
            .lab
            .ok("m1", "swarm update --dispatcher-heartbeat 5s")?;
    }
    let empty = plane.memory_kib()?;
    let joins = plane.join(AGENTS).await?;

    sleep(SETTLING).await;
    let before_idle = plane.processor_seconds()?;
    sleep(IDLE).await;
    let after_idle = plane.processor_seconds()?;
    let with_agents = plane.memory_kib()?;

    let tasks = plane.fill(TASKS / REPLICAS, REPLICAS).await?;
    let after_tasks = plane.processor_seconds()?;
    sleep(SETTLING).await;
    let with_tasks = plane.memory_kib()?;
    let peak = plane.peak_memory_kib()?;
    plane.stop()?;

    Ok(vec![
        ("5,000 agents joined and ready", joins, "s"),
        (
            "their idle manager",
            100.0 * (after_idle - before_idle) / IDLE.as_secs_f64(),
            "%",
        ),
        ("200,000 tasks created and running", tasks, "s"),
        (
            "  processor time of the manager",
            after_tasks - after_idle,
            "s",
        ),
        (
            "memory for an agent",
            (with_agents - empty) / AGENTS as f64,
            "KiB",
        ),
        (
            "memory for a task",
            (with_tasks - with_agents) / TASKS as f64,
            "KiB",
        ),
        ("  at the peak", (peak - with_agents) / TASKS as f64, "KiB"),
    ])
}

/// Compares this program with the one that `SHOAL_RELEASED` names.
pub(super) async fn compare() -> anyhow::Result<()> {
    let ours = costs(&binary(), false).await?;
    let released = match std::env::var("SHOAL_RELEASED") {
        Ok(program) => costs(&program, true).await?,
        Err(_) => {
            println!("no ratios: SHOAL_RELEASED names no program of an old release");
            Vec::new()
        }
    };

    for (position, (what, value, unit)) in ours.into_iter().enumerate() {
        print!("{what:<44} {value:>9.2} {unit:<3}");
        if let Some((_, old, _)) = released.get(position) {
            print!(" release {old:>9.2} {unit:<3} ratio {:>6.1}x", old / value);
        }
        println!();
    }
    Ok(())
}

/// Starts a million tasks in ten steps, and draws the cost of each step.
pub(super) async fn million() -> anyhow::Result<()> {
    let mut plane = Plane::start(&binary(), 1, 0).await?;
    println!(
        "{:<44} {:>9.2} s",
        "10,000 agents joined and ready",
        plane.join(10_000).await?
    );

    let mut times = Vec::new();
    let mut memory = Vec::new();
    for tenth in 1..=10 {
        let time = plane.fill(100_000 / REPLICAS, REPLICAS).await?;
        let mib = plane.memory_kib()? / 1024.0;
        println!(
            "{:<44} {time:>9.2} s   {mib:.0} MiB",
            format!("tenth {tenth} of 1,000,000 tasks")
        );
        times.push(time);
        memory.push(mib);
    }
    println!(
        "{:<44} {:>9.2}x",
        "speed of the last tenth beside the first",
        times[0] / times[9]
    );
    println!(
        "{:<44} {:>9}",
        "tasks replaced meanwhile",
        plane.replaced().await?
    );

    if let Ok(chart) = std::env::var("SHOAL_CHART") {
        let path = Path::new(&chart).with_file_name("scale.svg");
        let series = [
            Series {
                title: "Seconds to start each 100,000 tasks",
                values: times,
            },
            Series {
                title: "Memory of the manager in MiB",
                values: memory,
            },
        ];
        std::fs::write(&path, plot::draw(&series))?;
        println!("the plot is {}", path.display());
    }
    plane.stop()
}
