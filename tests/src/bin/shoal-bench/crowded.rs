//! Benchmark of single operations on a node that has thousands of objects.

use anyhow::Context;
use serde_json::json;
use shoal_tests::image;
use shoal_tests::lab::Lab;
use shoal_tests::wait::now;

use crate::figures::{median, seconds};
use crate::start::post;

const IMAGES: usize = 2000;
const NETWORKS: usize = 1000;
const VARIABLES: usize = 20_000;

/// Number of times that each operation is measured.
const ROUNDS: usize = 15;

/// Measures each operation alternately on an empty node and on a crowded one.
pub(crate) fn measure() -> anyhow::Result<()> {
    let empty = Lab::up_with("bench-few", 1, 0, &["--no-cluster"])?;
    let full = Lab::up_with("bench-many", 1, 0, &["--no-cluster"])?;

    empty.load_image(&["m1"])?;
    compare("start with 20,000 variables", |_, is_crowded| {
        start(&empty, if is_crowded { VARIABLES } else { 1 })
    })?;

    let archive = format!("{}/small.tar", empty.dir());
    import(&empty, "small")?;
    empty.ok("m1", &format!("save -o {archive} small"))?;
    empty.ok("m1", "rmi small")?;
    for number in 0..IMAGES {
        import(&full, &format!("other{number}"))?;
    }
    compare("docker load beside 2,000 images", |_, is_crowded| {
        let lab = if is_crowded { &full } else { &empty };
        let took = time(|| lab.ok("m1", &format!("load -i {archive}")))?;
        lab.ok("m1", "rmi small")?;
        Ok(took)
    })?;

    for number in 0..NETWORKS {
        create_network(&full, number)?;
    }
    compare("new network beside 1,000", |round, is_crowded| {
        let lab = if is_crowded { &full } else { &empty };
        time(|| create_network(lab, NETWORKS + round))
    })?;

    empty.down()?;
    full.down()
}

/// Prints the median times of an operation without and with the crowd.
fn compare(what: &str, run: impl Fn(usize, bool) -> anyhow::Result<f64>) -> anyhow::Result<()> {
    let (mut alone, mut crowded) = (Vec::new(), Vec::new());
    for round in 0..ROUNDS {
        alone.push(run(round, false)?);
        crowded.push(run(round, true)?);
    }
    let (alone, crowded) = (median(alone), median(crowded));
    println!(
        "{what:<44} {crowded:>9.4} s   without {alone:>9.4} s   ratio {:>6.1}x",
        crowded / alone
    );
    Ok(())
}

fn time<T>(operation: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<f64> {
    let begin = now();
    operation()?;
    Ok(seconds(begin.elapsed()))
}

/// Imports an image whose only layer no other image has.
fn import(lab: &Lab, name: &str) -> anyhow::Result<()> {
    let mut tar = Vec::new();
    image::entry(&mut tar, name, b'0', 0o644, "", name.as_bytes())?;
    tar.extend([0; 1024]);
    let path = format!("/images/create?fromSrc=-&repo={name}");
    post(lab, &path, &String::from_utf8(tar)?).map(drop)
}

/// Creates a bridge network. The default address pools are too small for so many.
fn create_network(lab: &Lab, number: usize) -> anyhow::Result<()> {
    let subnet = format!("198.18.{}.{}/28", number / 16, number % 16 * 16);
    let body = json!({"Name": format!("net{number}"), "IPAM": {"Config": [{"Subnet": subnet}]}});
    post(lab, "/networks/create", &body.to_string()).map(drop)
}

/// Returns the time to create and start a container with so many variables.
fn start(lab: &Lab, variables: usize) -> anyhow::Result<f64> {
    let env: Vec<_> = (0..variables).map(|at| format!("V{at}={at}")).collect();
    let body = json!({"Image": image::NAME, "Cmd": ["sleep", "1000"], "Env": env}).to_string();
    let begin = now();
    let made = post(lab, "/containers/create", &body)?;
    let id = made["Id"].as_str().context("no container")?;
    post(lab, &format!("/containers/{id}/start"), "")?;
    let took = seconds(begin.elapsed());
    lab.ok("m1", &format!("rm -f {id}"))?;
    Ok(took)
}
