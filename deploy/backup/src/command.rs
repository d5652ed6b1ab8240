//! Makes a point of the output of a command in a task.

use std::path::Path;

use futures::TryStreamExt;
use shoal_engine::container::OutputKind;
use shoal_engine::model::{ExecCreate, ExecStart};
use shoal_proto::error::Failure;
use shoal_proto::extension::HIDDEN;
use shoal_proto::extension::backups::BACKUP_COMMAND;
use shoal_proto::id::TaskId;
use shoal_proto::object::backup::order::Outcome;

use crate::files;
use crate::job::Job;
use crate::restic::Tail;
use crate::status::LONG_PATIENCE;

const DUMP_FILE: &str = "dump";
/// A failure in any part of a pipe then fails the command.
const PIPEFAIL: &str = "set -o pipefail";
const SHELLS: [&str; 6] = ["sh", "ash", "bash", "dash", "su", "runuser"];

/// The end of a script.
struct Ended {
    /// Size of the output.
    bytes: u64,
    /// `None` if the script has closed its output without ending.
    code: Option<i64>,
    errors: Tail,
}

/// Returns the size of the output, and whether a failure may have gone unnoticed.
pub(crate) async fn run(
    job: &Job,
    task: TaskId,
    command: &str,
    folder: &Path,
) -> Result<Outcome, Failure> {
    job.begin("running the command");
    let found = job
        .engine
        .running_tasks()
        .into_iter()
        .find(|one| one.task == task);
    let container = found
        .ok_or_else(|| Failure::unavailable("the task does not run"))?
        .container;
    let path = folder.join(DUMP_FILE);
    let has_pipefail = shell(job, &container, PIPEFAIL, &path).await?.code == Some(0);
    let script = match has_pipefail {
        true => &format!("{PIPEFAIL}; {command}"),
        false => command,
    };

    job.status.allow(LONG_PATIENCE);
    let Ended {
        bytes,
        code,
        errors,
    } = shell(job, &container, script, &path).await?;
    let fact = match code {
        Some(0) if bytes > 0 => {
            return Ok(Outcome {
                bytes,
                has_blind_pipe: !has_pipefail && has_pipe(command) || has_inner_pipe(command),
                ..Outcome::default()
            });
        }
        Some(0) => "has printed nothing".to_owned(),
        Some(code) => format!("has exited with {code}"),
        None => "has closed its output without ending".to_owned(),
    };
    // Viewers see the failure, and a shell quotes a command that it cannot run.
    let errors = errors.after_colon().replace(command, HIDDEN);
    Err(Failure::conflict(format!(
        "{BACKUP_COMMAND} {fact}{errors}"
    )))
}

/// Runs a script in a container, and writes its output to `path`.
async fn shell(job: &Job, container: &str, script: &str, path: &Path) -> Result<Ended, Failure> {
    let containers = job.engine.containers();
    let request = ExecCreate {
        attach_stdout: true,
        attach_stderr: true,
        cmd: Some(["/bin/sh", "-c", script].map(str::to_owned).into()),
        ..ExecCreate::default()
    };
    let exec = containers.exec_create(container, request).await?;
    let streams = containers.exec_start(&exec, ExecStart::default()).await?;
    let streams = streams.ok_or_else(|| Failure::unavailable("the command has no output"))?;

    let mut errors = Tail::default();
    let output = streams.output.map_ok(|frame| match frame.output {
        OutputKind::Stderr => {
            errors.push(&frame.data);
            Vec::new()
        }
        _ => frame.data.into(),
    });
    let written = files::write(job, output, path).await;

    let ended = containers.exec_inspect(&exec).await?;
    let pid = i32::try_from(ended.pid)
        .ok()
        .and_then(rustix::process::Pid::from_raw);
    if let Some(pid) = pid.filter(|_| ended.running) {
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
    }
    Ok(Ended {
        bytes: written?,
        code: ended.exit_code,
        errors,
    })
}

/// Returns whether the shell reads a pipe in the command. A quoted one belongs to a program, such as another shell.
fn has_pipe(command: &str) -> bool {
    let mut quote = None;
    let mut letters = command.chars().peekable();
    while let Some(letter) = letters.next() {
        match (letter, quote) {
            (_, Some(open)) if letter == open => quote = None,
            ('\\', None | Some('"')) => drop(letters.next()),
            ('\'' | '"', None) => quote = Some(letter),
            ('|', None) if letters.next_if_eq(&'|').is_none() => return true,
            _ => {}
        }
    }
    false
}

/// Returns whether the command gives a pipe to another shell, which does not inherit `pipefail`.
fn has_inner_pipe(command: &str) -> bool {
    let words = shlex::split(command).unwrap_or_default();
    let is_shell = |word: &String| SHELLS.contains(&word.rsplit('/').next().unwrap_or(word));
    let rest = &words[words.iter().position(is_shell).unwrap_or(words.len())..];
    let is_piped =
        |pair: &[String]| pair[0].starts_with('-') && pair[0].ends_with('c') && has_pipe(&pair[1]);
    !command.contains("pipefail") && rest.windows(2).any(is_piped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pipe_of_the_shell_itself_counts() {
        for (command, expected) in [
            ("pg_dump|gzip", true),
            (r#"dump -p"a\"b" 'c\' || true | gzip"#, true),
            ("dump || exit 1", false),
            (r#"dump -p'a|b' "c'|d" e\|f"#, false),
            ("bash -o pipefail -c 'pg_dump | gzip'", false),
        ] {
            assert_eq!(has_pipe(command), expected, "{command}");
        }
    }

    #[test]
    fn another_shell_needs_pipefail_of_its_own() {
        for (command, expected) in [
            ("su postgres -c 'pg_dumpall | gzip'", true),
            (r#"/bin/sh -ec "dump | gzip""#, true),
            ("bash -o pipefail -c 'pg_dump | gzip'", false),
            ("psql -c 'select 1 | 2'", false),
        ] {
            assert_eq!(has_inner_pipe(command), expected, "{command}");
        }
    }
}
