//! A program that keeps printing, such as `logs --follow`.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use anyhow::{Context, ensure};
use parking_lot::Mutex;

use crate::wait::until;

/// Collects the standard output of a program. Dropping the value kills the program.
#[derive(Debug)]
pub struct Follower {
    child: Child,
    output: Arc<Mutex<String>>,
}

impl Follower {
    pub fn start(mut command: Command) -> anyhow::Result<Self> {
        let mut child = command.stdout(Stdio::piped()).spawn()?;
        let pipe = child.stdout.take().context("no standard output")?;
        let output = Arc::new(Mutex::new(String::new()));
        let collected = Arc::clone(&output);
        std::thread::spawn(move || {
            for line in BufReader::new(pipe).lines().map_while(Result::ok) {
                collected.lock().extend([line.as_str(), "\n"]);
            }
        });
        Ok(Self { child, output })
    }

    /// Waits until the lines printed so far meet a condition, and returns them.
    pub fn until(&self, what: &str, is_met: impl Fn(&str) -> bool) -> anyhow::Result<String> {
        let mut output = String::new();
        until(60, what, || {
            output.clone_from(&self.output.lock());
            ensure!(is_met(&output), "{output}");
            Ok(())
        })?;
        Ok(output)
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
