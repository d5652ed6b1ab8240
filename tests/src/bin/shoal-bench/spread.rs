//! Benchmark of the exchange of images: many nodes start an image that only one of them has.

use anyhow::ensure;
use shoal_tests::command::run_with_input;
use shoal_tests::image::{self, NAME};
use shoal_tests::lab::Lab;
use shoal_tests::wait::{now, time_until};

use crate::figures::seconds;

/// Number of nodes that start the image at the same time, with the one that has it.
const NODES: u32 = 21;

/// Size of the image's largest file in bytes.
const LARGE: usize = 100_000_000;

/// Prints how long all nodes take to run the image, and how many copies of it leave the first node.
pub(crate) fn measure() -> anyhow::Result<()> {
    let lab = Lab::up("bench-spread", 1, NODES - 1)?;
    let import = lab.docker_command("w1", &["import", "-", NAME]);
    run_with_input(import, &image::large(LARGE)?)?.ok()?;

    let before = lab.sent_bytes("w1")?;
    let begin = now();
    let create = "service create -d --mode global --name all";
    lab.ok("m1", &format!("{create} {NAME} sleep 100000"))?;
    time_until(300, "all nodes run the image", || {
        let shown = lab.ok("m1", "service ls --format {{.Replicas}}")?;
        ensure!(shown == format!("{NODES}/{NODES}"), "{shown}");
        Ok(())
    })?;
    let took = seconds(begin.elapsed());
    #[expect(clippy::cast_precision_loss, reason = "the sizes are small")]
    let copies = (lab.sent_bytes("w1")? - before) as f64 / LARGE as f64;
    println!("{:<44} {took:>9.1} s", "new image of 100 MB on 21 nodes");
    println!(
        "{:<44} {copies:>9.2}",
        "copies of it that leave the first node"
    );
    lab.down()
}
