//! The pause of a task and the bytes that a standby copy and a backup cost, after 1 % of a file has changed.

use std::fs::{File, OpenOptions};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::Context;
use shoal_tests::lab::Lab;
use shoal_tests::wait::until;

use crate::volumes::fill;

const SIZES: [(&str, u64); 2] = [("200-MB", 200_000_000), ("2-GB", 2_000_000_000)];
/// A page of PostgreSQL.
const PAGE_BYTES: u64 = 8192;

/// The changed pages lie evenly apart, which is the worst case for chunks. The task has just written them.
pub(crate) fn changes() -> anyhow::Result<()> {
    let lab = Lab::up("bench-backups", 1, 1)?;
    lab.load_image(&["m1"])?;
    lab.add_shelf("--without-state")?;
    for (name, bytes) in SIZES {
        lab.ok("w1", &format!("volume create {name}"))?;
        let folder = lab.volume_folder("w1", name)?;
        fill(Path::new(&folder), 1, bytes)?;
        let flags = format!(
            "--mount src={name},dst=/data -l shoal.volume-copies=1 -l shoal.volume-copy-every=24h"
        );
        until(20, "the cluster knows the volume", || {
            let known = lab.own_cli("m1", "volume ls --cluster -q")?.ok()?;
            known.contains(name).then_some(()).context(known)
        })?;
        lab.service("m1", name, &flags, &["sleep", "100000"])?;
        until(600, "the standby has a copy", || {
            let volume = lab.get("m1", &format!("/shoal/v1/volumes/{name}"))?;
            let time = volume["Standbys"][0]["CopiedAt"].as_str();
            time.filter(|time| !time.is_empty())
                .map(drop)
                .context("no copy yet")
        })?;

        let file = format!("{folder}0/0");
        let changed = change(&file, bytes)?;
        let before = lab.sent_bytes("w1")?;
        let told = run(&lab, name)?;
        let ratio = (lab.sent_bytes("w1")? - before) as f64 / changed as f64;
        println!("{told}; {ratio:.2} times the changed {changed} bytes left the node");

        lab.ok("m1", &format!("service update -d --label-rm shoal.volume-copies --label-add shoal.backup=shelf {name}"))?;
        run(&lab, name)?;
        change(&file, bytes)?;
        println!("{}", run(&lab, name)?);
    }
    lab.down()
}

fn run(lab: &Lab, service: &str) -> anyhow::Result<String> {
    lab.own_cli("m1", &format!("backup run {service}"))?.ok()
}

/// Writes every hundredth page anew, and returns their size.
fn change(path: &str, bytes: u64) -> anyhow::Result<u64> {
    let file = OpenOptions::new().write(true).open(path)?;
    let mut noise = File::open("/dev/urandom")?;
    let mut page = [0; PAGE_BYTES as usize];
    let count = bytes / PAGE_BYTES / 100;
    for number in 0..count {
        noise.read_exact(&mut page)?;
        file.write_all_at(&page, number * 100 * PAGE_BYTES)?;
    }
    Ok(count * PAGE_BYTES)
}
