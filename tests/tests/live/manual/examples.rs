//! Runs each page of `deploy/examples` in a lab of its own, which is set up as their index says.

use anyhow::Context;
use shoal_tests::lab::Lab;

use super::shell::{EXAMPLE_LAB, Shell};
use super::{DEPLOY, arguments, read};

/// The index has its steps below this heading. The commands above it start the lab.
const PREPARATION: &str = "## Prepare the lab";

#[test]
fn saved_files_reach_the_container() -> anyhow::Result<()> {
    follow("development", &[])
}

#[test]
fn an_encrypted_service_survives_the_loss_of_a_zone() -> anyhow::Result<()> {
    follow("clouds", &[])
}

#[test]
fn an_address_leaves_a_drained_a_lost_and_a_killed_holder() -> anyhow::Result<()> {
    follow("address", &[])
}

#[test]
fn four_greedy_programs_are_held_back() -> anyhow::Result<()> {
    follow("isolation", &[])
}

#[test]
fn with_traefik_only_a_healthy_canary_gets_requests() -> anyhow::Result<()> {
    let traefik =
        std::env::var("SHOAL_TRAEFIK").context("SHOAL_TRAEFIK names no program: use tests/run")?;
    follow("microservices", &[("traefik", &traefik)])
}

#[test]
fn only_its_owner_changes_a_base_image() -> anyhow::Result<()> {
    follow("base-images", &[])
}

#[test]
fn only_scanned_and_signed_images_are_delivered() -> anyhow::Result<()> {
    follow("delivery", &[])
}

/// `programs` has the names and paths of further programs that the page needs.
fn follow(example: &str, programs: &[(&str, &str)]) -> anyhow::Result<()> {
    let index = read("examples/README.md")?;
    let (start, preparation) = index.split_once(PREPARATION).context(PREPARATION)?;

    let up = format!("shoal lab up {EXAMPLE_LAB} --managers 3 --workers 1");
    let flags = arguments(start, &up)?;
    let flags = Vec::from_iter(flags.iter().map(String::as_str));
    let lab = Lab::up_with(&format!("ex-{example}"), 3, 1, &flags)?;

    let mut shell = Shell::new(&lab, &[("m1", "192.0.2.1")])?;
    shell.link("m1/deploy", DEPLOY)?;
    for (name, path) in programs {
        shell.link(&format!("bin/{name}"), path)?;
    }
    shell.follow(PREPARATION, preparation)?;

    let path = format!("examples/{example}/README.md");
    shell.follow(&path, &read(&path)?)?;
    lab.down()
}
