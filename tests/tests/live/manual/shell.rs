//! Runs the steps of pages on the hosts of a lab, with real names, addresses and tokens in place of
//! the examples. As in a terminal, a host keeps its folder and its variables from step to step.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, ensure};
use shoal_tests::lab::{Lab, binary};
use shoal_tests::wait::until;
use tempfile::TempDir;

use super::output;
use super::page::{self, Step};

/// In a command, this text stands for the join token that was printed last.
const EXAMPLE_TOKEN: &str = "SWMTKN-1-…";
/// In a command, this flag selects the test's lab.
pub(super) const EXAMPLE_LAB: &str = "--name examples";
const STEP_DEADLINE_SECONDS: u64 = 120;

pub(super) struct Shell<'a> {
    lab: &'a Lab,
    /// Holds the working folder and the variables of each host, and `bin` with programs.
    folder: TempDir,
    /// Texts of the pages, each with its real value.
    replacements: Vec<(&'static str, String)>,
    token: String,
}

impl<'a> Shell<'a> {
    /// `hosts` has the names and example addresses of the hosts that run steps.
    pub(super) fn new(lab: &'a Lab, hosts: &[(&str, &'static str)]) -> anyhow::Result<Self> {
        // The variables include those of the person who runs the test.
        let private = Permissions::from_mode(0o700);
        let folder = tempfile::Builder::new().permissions(private).tempdir()?;
        let path = folder.path().display();
        std::fs::create_dir(format!("{path}/bin"))?;

        let mut replacements = vec![(EXAMPLE_LAB, format!("--name {}", lab.name))];
        for (host, example) in hosts {
            let variables = format!("PWD='{path}/{host}' TMPDIR='{path}' PATH='{path}/bin':$PATH");
            std::fs::write(format!("{path}/{host}.env"), variables)?;
            std::fs::create_dir(format!("{path}/{host}"))?;
            replacements.push((example, lab.address(host)?));
        }

        let shell = Self {
            lab,
            folder,
            replacements,
            token: EXAMPLE_TOKEN.to_owned(),
        };
        shell.link("bin/shoal", binary())?;
        Ok(shell)
    }

    /// Provides a program as `bin/NAME`, or a file in a host's first folder as `HOST/NAME`.
    pub(super) fn link(&self, name: &str, target: impl AsRef<Path>) -> anyhow::Result<()> {
        std::fs::canonicalize(target)
            .and_then(|target| std::os::unix::fs::symlink(target, self.folder.path().join(name)))
            .with_context(|| format!("cannot provide {name}"))
    }

    /// Runs all steps of a page. Errors begin with `name` and the line of the step.
    pub(super) fn follow(&mut self, name: &str, page: &str) -> anyhow::Result<()> {
        for step in page::parse(page).with_context(|| name.to_owned())? {
            self.take(&step)
                .with_context(|| format!("{name}:{}", step.line))?;
        }
        Ok(())
    }

    /// Runs a step on each of its hosts. A query is repeated until it shows the page's output,
    /// because the cluster acts in the background. Other steps must work at the first attempt.
    fn take(&mut self, step: &Step) -> anyhow::Result<()> {
        for host in &step.hosts {
            if step.is_query {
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
        let variables = format!("{}/{host}.env", self.folder.path().display());
        let commands = self
            .with_real_values(&step.commands)
            .replace(EXAMPLE_TOKEN, &self.token);
        let script = format!(
            "exec 2>&1; set -o allexport; . '{variables}'; cd \"$PWD\"\n\
             trap \"export -p >'{variables}'\" EXIT\n\
             {commands}"
        );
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
            output::compare(&self.with_real_values(shown), &result.out).context(transcript)?;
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

    fn with_real_values(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (example, real) in &self.replacements {
            text = text.replace(example, real);
        }
        text
    }
}
