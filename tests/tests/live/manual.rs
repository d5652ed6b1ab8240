//! Runs the commands of the manual's tutorials in the order in which a reader types them, and
//! compares their output with the pages. [`page`] and [`output`] describe how to write such a page.

mod examples;
mod images;
mod output;
mod page;
mod shell;

use anyhow::{Context, ensure};
use shoal_tests::lab::Lab;
use shoal_tests::users::LISTENER;

use shell::Shell;

const DEPLOY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy");
const TUTORIALS: [&str; 6] = [
    "first-cluster",
    "services",
    "updates",
    "nodes",
    "site",
    "first-stack",
];
/// Names and example addresses of the hosts in the pages.
const HOSTS: [(&str, &str); 3] = [
    ("m1", "192.0.2.1"),
    ("w1", "192.0.2.2"),
    ("w2", "192.0.2.3"),
];

#[test]
fn the_tutorials_work_as_written() -> anyhow::Result<()> {
    let lab = Lab::up_with("manual", 1, 2, &["--no-cluster"])?;
    images::import(&lab, "m1")?;
    let mut shell = Shell::new(&lab, &HOSTS)?;

    for name in TUTORIALS {
        let path = format!("docs/learn/{name}.md");
        shell.follow(&path, &read(&path)?)?;
    }
    lab.down()
}

#[test]
fn the_pipeline_works_as_written() -> anyhow::Result<()> {
    const PATH: &str = "docs/images/pipeline.md";

    // The host `w1` stays outside the cluster, and runs the job.
    let lab = Lab::up_with("pipeline", 1, 1, &["--no-cluster", LISTENER])?;
    let init = format!("swarm init --advertise-addr {}", lab.address("m1")?);
    lab.ok("m1", &init)?;
    images::import(&lab, "w1")?;

    let page = read(PATH)?;
    let (steps, _) = page.split_once("## In a CI system").context(PATH)?;
    let on_runner = "# on w1\nSHOAL_LOGIN=$(cat ../m1/ci.secret); ";
    let steps = steps.replacen("# on ci\n", on_runner, 1);
    Shell::new(&lab, &HOSTS[..2])?.follow(PATH, &steps.replace("# on ci", "# on w1"))?;
    lab.down()
}

#[test]
fn the_install_page_names_the_packages_of_the_quickstart() -> anyhow::Result<()> {
    // The lab and the sample image need these packages, but an installed Shoal does not.
    const LAB_ONLY: [&str; 5] = [
        "busybox-static",
        "iproute2",
        "nftables",
        "procps",
        "util-linux",
    ];

    let documented = arguments(&read("docs/learn/install.md")?, "apt install ")?;
    let quickstart = read("quickstart")?;
    let needs = quickstart
        .lines()
        .filter_map(|line| line.strip_prefix("  need "));
    let packages = Vec::from_iter(needs.flat_map(str::split_whitespace));
    ensure!(packages.contains(&"gcc"));
    for package in packages {
        ensure!(
            documented.iter().any(|one| one == package) || LAB_ONLY.contains(&package),
            "the first `apt install` of install.md lacks {package}"
        );
    }
    Ok(())
}

fn read(path: &str) -> anyhow::Result<String> {
    std::fs::read_to_string(format!("{DEPLOY}/{path}"))
        .with_context(|| format!("cannot read {path}"))
}

/// Returns the words after `command` in the first line that begins with it.
fn arguments(text: &str, command: &str) -> anyhow::Result<Vec<String>> {
    let joined = text.replace("\\\n", " ");
    let rest = joined
        .lines()
        .find_map(|line| line.trim_start().strip_prefix(command))
        .with_context(|| format!("no line begins with {command:?}"))?;
    Ok(rest.split_whitespace().map(str::to_owned).collect())
}
