//! Benchmark of `image scan` on a Debian image beside 100,000 advisories, relative to syft's listing.

use anyhow::{Context, ensure};
use serde_json::Value;
use shoal_tests::command::run;
use shoal_tests::lab::Lab;
use shoal_tests::software::{advisory, import_advisory, syft, today, write_debian};
use shoal_tests::wait::now;

use crate::figures::{median, seconds, time};
use crate::images::memory_mib;

const IMAGE: &str = "debian:bench";
const ROUNDS: usize = 5;
const ADVISORIES: usize = 100_000;
/// Number of advisories about the image's source packages. The image has the fixes of all but [`OPEN`].
const RELEVANT: usize = 5000;
const OPEN: usize = 200;

const FIRST_RATIO: f64 = 3.0;
const REPEATED_RATIO: f64 = 30.0;
const LIMIT_MIB: f64 = 200.0;

pub(crate) fn measure() -> anyhow::Result<()> {
    let lab = Lab::up("bench-scan", 1, 0)?;
    let saved = save_image(&lab)?;
    import_advisories(&lab)?;

    let shoal = |args: &[&str]| lab.own_cli("m1", &args.join(" "));
    let scan = ["image", "scan", IMAGE];
    let mut first = Vec::new();
    let mut repeated = Vec::new();
    let mut listing = Vec::new();
    for round in 0..ROUNDS {
        // The findings of a layer are removed with it, and a new advisory voids earlier reports.
        import_advisory(&lab, &format!("CVE-2031-{round}"))?;
        lab.ok("m1", &format!("rmi {IMAGE}"))?;
        lab.ok("m1", &format!("load -q -i {saved}"))?;
        run("sync", &[])?.ok()?;
        first.push(time(&shoal, &scan)?);
        repeated.push(time(&shoal, &scan)?);

        let begin = now();
        syft(&saved, "syft-table")?;
        listing.push(seconds(begin.elapsed()));
    }
    let found = shoal(&scan)?.ok()?.matches("CVE-").count();
    ensure!(found >= OPEN, "the scan has only {found} findings");
    let peak_mib = memory_mib(&lab, "m1", "VmHWM")?;
    lab.down()?;

    let listing = median(listing);
    let first = ratio(
        &format!("first scan, {found} findings"),
        median(first),
        listing,
    );
    let repeated = ratio("repeated scan", median(repeated), listing);
    println!(
        "{:<44} {peak_mib:>9.1} MiB",
        "peak of the daemon, including the import"
    );
    ensure!(
        first >= FIRST_RATIO && repeated >= REPEATED_RATIO && peak_mib <= LIMIT_MIB,
        "the targets are {FIRST_RATIO}x, {REPEATED_RATIO}x and {LIMIT_MIB} MiB"
    );
    Ok(())
}

fn ratio(what: &str, ours: f64, syft: f64) -> f64 {
    let ratio = syft / ours;
    println!("{what:<44} {ours:>9.3} s   syft    {syft:>9.3} s   ratio {ratio:>6.1}x");
    ratio
}

/// Imports the image, and returns the path of its archive.
fn save_image(lab: &Lab) -> anyhow::Result<String> {
    let root = format!("{}/root.tar", lab.dir());
    let saved = format!("{}/image.tar", lab.dir());
    let packages = write_debian(&root, &["apt", "curl", "gcc", "python3"])?.len();
    lab.ok("m1", &format!("import {root} {IMAGE}"))?;
    lab.ok("m1", &format!("save -o {saved} {IMAGE}"))?;

    let megabytes = std::fs::metadata(root)?.len() / 1_000_000;
    println!("the image has {packages} packages in {megabytes} MB");
    Ok(saved)
}

fn import_advisories(lab: &Lab) -> anyhow::Result<()> {
    let software = lab.get("m1", &format!("/shoal/v1/images/software?image={IMAGE}"))?;
    let ecosystem = format!(
        "Debian:{}",
        software["Release"].as_str().context("no release")?
    );
    let packages = software["Packages"].as_array().context("no packages")?;
    let sources = Vec::from_iter(packages.iter().filter_map(source));

    let folder = tempfile::tempdir()?;
    let modified = today()?;
    for number in 0..ADVISORIES {
        let (name, version) = sources[number % sources.len()];
        let (name, fixed) = match number {
            0..OPEN => (name.to_owned(), format!("{version}+fix1")),
            OPEN..RELEVANT => (name.to_owned(), format!("{version}~{number}")),
            _ => (format!("other{}", number / 10), version.to_owned()),
        };
        let id = format!("CVE-2030-{number:06}");
        let mut record = advisory(&id, &ecosystem, &name, &fixed, &modified);
        record["details"] = "A long input overflows a buffer. ".repeat(20).into();
        std::fs::write(folder.path().join(id + ".json"), record.to_string())?;
    }

    let begin = now();
    lab.own_cli(
        "m1",
        &format!("advisory import {}", folder.path().display()),
    )?
    .ok()?;
    println!(
        "{:<44} {:>9.3} s",
        "import of 100,000 advisories",
        seconds(begin.elapsed())
    );
    Ok(())
}

fn source(package: &Value) -> Option<(&str, &str)> {
    let source = &package["Source"];
    source["Name"].as_str().zip(source["Version"].as_str())
}
