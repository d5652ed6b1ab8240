//! The time of `machine add` for one machine and for ten, with the upload of the program.

use shoal_tests::machines::Machines;
use shoal_tests::wait::now;

const ROUNDS: usize = 3;

pub(crate) fn measure() -> anyhow::Result<()> {
    for _ in 0..ROUNDS {
        let one = add(1)?;
        let ten = add(10)?;
        println!(
            "machine add: one {one:.2} s, ten {ten:.2} s, {:.1} times as long",
            ten / one
        );
    }
    Ok(())
}

fn add(count: u32) -> anyhow::Result<f64> {
    let machines = Machines::up("bench-machines", count)?;
    let begin = now();
    machines.ok(&format!("machine add {}", machines.names.join(" ")))?;
    let took = begin.elapsed().as_secs_f64();
    machines.down()?;
    Ok(took)
}
