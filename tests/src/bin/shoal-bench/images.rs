//! Benchmark of images: load, push, pull and save one of 500 MB with eight layers.

use std::fs::File;
use std::io::{BufWriter, Write};

use anyhow::Context;
use serde_json::json;
use shoal_tests::command::run;
use shoal_tests::image::{busybox, entry};
use shoal_tests::lab::{Lab, binary};
use shoal_tests::registry::{LOCAL, Registry};
use shoal_tests::wait::now;

use crate::figures::{median, row, seconds, time};

const LAYERS: usize = 8;

/// Size of one layer in bytes.
const LAYER_BYTES: usize = 62 << 20;

/// Size in bytes of one layer of the image of 2 GB whose pull shows how much memory the daemon needs.
const LARGE_LAYER_BYTES: usize = 256 << 20;

/// Number of measurements on each side.
const ROUNDS: usize = 3;

/// Measures both daemons alternately, each with a registry on its own host.
pub(crate) fn measure() -> anyhow::Result<()> {
    let lab = Lab::up_with("bench-images", 1, 0, &["--no-cluster"])?;
    let peer = Lab::up_with(
        "peer-images",
        1,
        0,
        &["--engine", "dockerd", "--no-cluster"],
    )?;
    let archive = format!("{}/image.tar", lab.dir());
    let architecture = lab.ok("m1", "version -f {{.Server.Arch}}")?;
    let name = format!("{LOCAL}/bench:1");
    write_archive(&archive, &name, &architecture, LAYER_BYTES)?;
    run("gzip", &["-1kf", &archive])?.ok()?;
    let packed = format!("{archive}.gz");
    let unpack = time_of("gzip", &["-dkf", &packed])?;
    let copy = time_of("cp", &[&archive, &format!("{archive}.copy")])?;
    println!("the floor: gzip unpacks the image in {unpack:.2} s, and cp copies it in {copy:.2} s");

    let sides = [&lab, &peer];
    let registries = [
        Registry::start(&lab, "m1", LOCAL, &[])?,
        Registry::start(&peer, "m1", LOCAL, &[])?,
    ];
    let saved = format!("{archive}.saved");
    let steps: [(&str, Vec<&str>); 6] = [
        ("docker load", vec!["load", "-q", "-i", &archive]),
        ("docker push", vec!["push", "-q", &name]),
        ("docker save", vec!["save", "-o", &saved, &name]),
        ("", vec!["rmi", &name]),
        ("docker pull", vec!["pull", "-q", &name]),
        ("first container after the pull", vec!["run", "--rm", &name]),
    ];
    let mut times = vec![[Vec::new(), Vec::new()]; steps.len()];
    for round in 0..ROUNDS {
        for (side, lab) in sides.into_iter().enumerate() {
            let docker = |args: &[&str]| lab.docker("m1", args);
            for (step, (_, args)) in steps.iter().enumerate() {
                // No step may pay for data that the step before it, or the other daemon, has written.
                run("sync", &[])?.ok()?;

                // The registry has the image after the first round, so only the first push counts.
                let took = time(&docker, args)?;
                if round == 0 || args[0] != "push" {
                    times[step][side].push(took);
                }
            }
            docker(&["rmi", &name])?.ok()?;
        }
    }
    for ((what, _), [ours, theirs]) in steps.iter().zip(times) {
        if !what.is_empty() {
            row(what, median(ours), median(theirs));
        }
    }
    let name = format!("{LOCAL}/bench:large");
    write_archive(&archive, &name, &architecture, LARGE_LAYER_BYTES)?;
    for line in [
        &format!("load -q -i {archive}"),
        &format!("push -q {name}"),
        &format!("rmi {name}"),
    ] {
        lab.ok("m1", line)?;
    }
    let before = memory_mib(&lab, "m1", "VmRSS")?;
    // The kernel then measures the peak anew.
    std::fs::write(format!("/proc/{}/clear_refs", lab.daemon("m1")?), "5")?;
    lab.ok("m1", &format!("pull -q {name}"))?;
    let more = memory_mib(&lab, "m1", "VmHWM")? - before;
    let what = "additional memory of the daemon, pull of 2 GB";
    println!("{what:<44} {more:>9.1} MiB");
    drop(registries);
    lab.down()?;
    peer.down()
}

/// Returns a field of the daemon's `/proc/PID/status` in MiB.
pub(crate) fn memory_mib(lab: &Lab, host: &str, field: &str) -> anyhow::Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", lab.daemon(host)?))?;
    let line = status.lines().find_map(|line| line.strip_prefix(field));
    let kib = line.and_then(|line| line.split_whitespace().nth(1));
    Ok(kib
        .context("no memory in the process status")?
        .parse::<f64>()?
        / 1024.0)
}

fn time_of(program: &str, args: &[&str]) -> anyhow::Result<f64> {
    let begin = now();
    run(program, args)?.ok()?;
    Ok(seconds(begin.elapsed()))
}

/// Writes an image with the name `image` as a Docker archive.
fn write_archive(
    path: &str,
    image: &str,
    architecture: &str,
    layer_bytes: usize,
) -> anyhow::Result<()> {
    let program = std::fs::read(binary())?;
    let mut layers = Vec::new();
    for number in 0..LAYERS {
        let mut tar = if number == 0 {
            let mut tar = busybox()?;
            tar.truncate(tar.len() - 1024);
            tar
        } else {
            Vec::new()
        };
        for file in 0..4 {
            let content = content(&program, 4 * number + file + 1, layer_bytes / 4);
            let name = format!("data/{number}-{file}");
            entry(&mut tar, &name, b'0', 0o644, "", &content)?;
        }
        tar.extend([0; 1024]);
        layers.push(tar);
    }

    let mut digests = Vec::new();
    for tar in &layers {
        let file = format!("{path}.layer");
        std::fs::write(&file, tar)?;
        let sum = run("sha256sum", &[&file])?.ok()?;
        let sum = sum.split_whitespace().next().context("no checksum")?;
        digests.push(format!("sha256:{sum}"));
    }
    let config = json!({
        "architecture": architecture,
        "os": "linux",
        "config": { "Cmd": ["/bin/true"] },
        "rootfs": { "type": "layers", "diff_ids": digests },
    });
    let names: Vec<_> = (0..LAYERS).map(|number| format!("{number}.tar")).collect();
    let manifest = json!([{
        "Config": "config.json",
        "RepoTags": [image],
        "Layers": names,
    }]);

    let mut output = BufWriter::new(File::create(path)?);
    let documents = [
        ("config.json", config.to_string()),
        ("manifest.json", manifest.to_string()),
    ];
    let documents = documents.map(|(name, text)| (name.to_owned(), text.into_bytes()));
    for (name, bytes) in documents.into_iter().chain(names.into_iter().zip(layers)) {
        let mut part = Vec::new();
        entry(&mut part, &name, b'0', 0o644, "", &bytes)?;
        output.write_all(&part)?;
    }
    output.write_all(&[0; 1024])?;
    output.flush()?;
    Ok(())
}

/// Returns bytes that compress as programs do: those of this program, changed in the same way everywhere,
/// so that no layer equals another one.
fn content(program: &[u8], number: usize, length: usize) -> Vec<u8> {
    let change = u8::try_from(number % 256).unwrap_or_default();
    let bytes = program
        .iter()
        .cycle()
        .skip(number * 1_000_003 % program.len());
    bytes.take(length).map(|byte| byte ^ change).collect()
}
