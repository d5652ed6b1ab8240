//! Runs the commands of the manual's tutorials in the order in which a reader types them, and
//! compares their output with the pages. [`page`] and [`output`] describe how to write such a page.

mod images;
mod output;
mod page;

use anyhow::{Context, ensure};
use shoal_tests::lab::{Lab, binary};
use shoal_tests::wait::until;
use tempfile::TempDir;

use page::Step;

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
/// In a command, this text stands for the join token that was printed last.
const EXAMPLE_TOKEN: &str = "SWMTKN-1-…";
const STEP_DEADLINE_SECONDS: u64 = 120;

#[test]
fn the_tutorials_work_as_written() -> anyhow::Result<()> {
    let lab = Lab::up_with("manual", 1, 2, &["--no-cluster"])?;
    images::import(&lab, "m1")?;
    let mut shell = Shell::new(&lab)?;

    for name in TUTORIALS {
        let path = format!("docs/{name}.md");
        for step in page::parse(&read(&path)?).with_context(|| path.clone())? {
            shell
                .follow(&step)
                .with_context(|| format!("{path}:{}", step.line))?;
        }
    }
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

    let documented = arguments(&read("docs/install.md")?, "apt install ")?;
    for package in arguments(&read("quickstart")?, "need ")? {
        ensure!(
            documented.contains(&package) || LAB_ONLY.contains(&package.as_str()),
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

/// Runs steps on the hosts of a lab, with real addresses and tokens in place of the examples.
struct Shell<'a> {
    lab: &'a Lab,
    /// Holds a working folder for each host, and the tested binary under the name `shoal`.
    folder: TempDir,
    /// Example address and real address of each host.
    addresses: Vec<(&'static str, String)>,
    token: String,
}

impl<'a> Shell<'a> {
    fn new(lab: &'a Lab) -> anyhow::Result<Self> {
        let folder = TempDir::new()?;
        std::os::unix::fs::symlink(
            std::fs::canonicalize(binary())?,
            folder.path().join("shoal"),
        )?;

        let mut addresses = Vec::new();
        for (host, example) in HOSTS {
            std::fs::create_dir(folder.path().join(host))?;
            addresses.push((example, lab.address(host)?));
        }
        Ok(Self {
            lab,
            folder,
            addresses,
            token: EXAMPLE_TOKEN.to_owned(),
        })
    }

    /// Runs a step on each of its hosts. A query is repeated until it shows the page's output,
    /// because the cluster acts in the background. Other steps must work at the first attempt.
    fn follow(&mut self, step: &Step) -> anyhow::Result<()> {
        for host in &step.hosts {
            if step.is_query() {
                until(STEP_DEADLINE_SECONDS, "the output is as shown", || {
                    self.run(host, step)
                })?;
            } else {
                self.run(host, step)?;
            }
        }
        Ok(())
    }

    fn run(&mut self, host: &str, step: &Step) -> anyhow::Result<()> {
        let folder = self.folder.path().display();
        let commands = self
            .with_addresses(&step.commands)
            .replace(EXAMPLE_TOKEN, &self.token);
        let script = format!("exec 2>&1; PATH='{folder}':$PATH; cd '{folder}/{host}'\n{commands}");
        let deadline = STEP_DEADLINE_SECONDS.to_string();
        let result = self.lab.on(
            host,
            &[
                "timeout", &deadline, "bash", "-eo", "pipefail", "-c", &script,
            ],
        )?;

        let transcript = format!("on {host}:\n{commands}\n{}{}", result.out, result.err);
        ensure!(
            result.code == i32::from(step.fails),
            "exit {} {transcript}",
            result.code
        );
        if let Some(shown) = &step.output {
            output::compare(&self.with_addresses(shown), &result.out).context(transcript)?;
        }

        if let Some(token) = result
            .out
            .split_whitespace()
            .rfind(|word| output::is_token(word))
        {
            token.clone_into(&mut self.token);
        }
        Ok(())
    }

    fn with_addresses(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (example, real) in &self.addresses {
            text = text.replace(example, real);
        }
        text
    }
}
