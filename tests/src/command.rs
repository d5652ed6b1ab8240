//! Runs programs and checks their output.

use std::io::Write;
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context, bail};

/// A command that hangs fails its test with its own name, before the runner ends the test.
const TIME_LIMIT: Duration = Duration::from_mins(10);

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
    Ok(said(&output(&mut command(program, args))?))
}

/// Runs a command, and waits for its exit up to the time limit.
pub fn output(command: &mut Command) -> anyhow::Result<Output> {
    let child = start(command)?;
    wait(child, command, TIME_LIMIT)
}

fn start(command: &mut Command) -> anyhow::Result<Child> {
    let child = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    child.with_context(|| format!("cannot start {}", command.get_program().display()))
}

fn wait(child: Child, command: &Command, limit: Duration) -> anyhow::Result<Output> {
    let pid = child.id().to_string();
    let (sender, output) = mpsc::channel();
    std::thread::spawn(move || drop(sender.send(child.wait_with_output())));
    let Ok(output) = output.recv_timeout(limit) else {
        run("kill", &["-KILL", &pid])?;
        bail!("{command:?} has not ended within {limit:?}");
    };
    Ok(output?)
}

/// Runs a program with `input` on its standard input and waits for its exit. Fails if it cannot
/// start.
pub fn run_with_input(mut command: Command, input: &[u8]) -> anyhow::Result<CommandOutput> {
    let mut child = start(command.stdin(Stdio::piped()))?;
    let mut stdin = child.stdin.take().context("no standard input")?;
    let input = input.to_vec();
    // Ignore write errors: a program that rejects its input may exit early, and its own error
    // message is more useful.
    let writer = std::thread::spawn(move || drop(stdin.write_all(&input)));
    let output = wait(child, &command, TIME_LIMIT)?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_that_hangs_is_named() {
        let mut hanging = command("sleep", &["600"]);
        let child = start(&mut hanging).unwrap();
        let error = wait(child, &hanging, Duration::from_millis(10)).unwrap_err();
        assert!(
            error.to_string().contains(r#""sleep" "600" has not ended"#),
            "{error}"
        );
    }
}
