//! Runs programs and checks their output.

use std::io::Write;
use std::process::{Child, Command, Output, Stdio};

use anyhow::{Context, bail};

/// Exit status and output of a program.
#[derive(Debug, Clone)]
pub struct CommandOutput {
    /// Exit status; -1 if a signal killed the program.
    pub code: i32,
    pub out: String,
    pub err: String,
}

impl CommandOutput {
    /// Returns the standard output without surrounding white space. Fails if the program failed.
    pub fn ok(self) -> anyhow::Result<String> {
        if self.code != 0 {
            bail!("exit {}: {}{}", self.code, self.err, self.out);
        }
        Ok(self.out.trim().to_owned())
    }

    /// Returns the standard error. Fails if the program succeeded.
    pub fn refused(self) -> anyhow::Result<String> {
        if self.code == 0 {
            bail!("expected an error, but the command succeeded: {}", self.out);
        }
        Ok(self.err)
    }
}

/// Prepares to run a program without standard input.
#[expect(
    clippy::disallowed_methods,
    reason = "inherited file descriptors and signals are harmless in tests"
)]
pub fn command(program: &str, args: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(args).stdin(Stdio::null());
    command
}

/// Runs a program and waits for its exit. Fails if it cannot start.
pub fn run(program: &str, args: &[&str]) -> anyhow::Result<CommandOutput> {
    let output = command(program, args)
        .output()
        .with_context(|| format!("cannot start {program}"))?;
    Ok(said(&output))
}

/// Runs a program with `input` on its standard input and waits for its exit. Fails if it cannot
/// start.
pub fn run_with_input(mut command: Command, input: &[u8]) -> anyhow::Result<CommandOutput> {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    let mut stdin = child.stdin.take().context("no standard input")?;
    let input = input.to_vec();
    // Ignore write errors: a program that rejects its input may exit early, and its own error
    // message is more useful.
    let writer = std::thread::spawn(move || drop(stdin.write_all(&input)));
    let output = child.wait_with_output()?;
    drop(writer.join());
    Ok(said(&output))
}

fn said(output: &Output) -> CommandOutput {
    CommandOutput {
        code: output.status.code().unwrap_or(-1),
        out: String::from_utf8_lossy(&output.stdout).into_owned(),
        err: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

/// A process that is killed when the value is dropped.
#[derive(Debug)]
pub struct Process(pub Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
