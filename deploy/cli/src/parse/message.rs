//! The message of a revision.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use clap::Args;
use shoal_proto::object::rollout::note::Note;
use tokio::process::Command;

/// Git must not delay a deployment from a huge or remote folder.
const GIT_LIMIT: Duration = Duration::from_secs(5);
const LONGEST_PART: usize = 200;

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct MessageFlag {
    /// Describe the change in the history
    #[arg(long, value_name = "TEXT", value_parser = bounded)]
    pub(crate) message: Option<String>,
}

fn bounded(text: &str) -> Result<String, String> {
    let note = Note::new(text, "").map_err(|failure| failure.message)?;
    Ok(note.message)
}

/// Describes the commit in a folder; `None` without Git, or outside of a repository.
pub(crate) async fn of_commit(folder: &Path) -> Option<String> {
    let (status, subject) = tokio::join!(
        git(folder, &["status", "--porcelain=v2", "--branch", "--", "."]),
        git(folder, &["log", "-1", "--no-show-signature", "--format=%s"]),
    );
    describe(&status?, &subject?)
}

async fn git(folder: &Path, arguments: &[&str]) -> Option<String> {
    let mut git = Command::new("git");
    git.args(["--no-optional-locks", "-c", "core.fsmonitor=false"]);
    git.args(arguments).current_dir(folder);
    let output = git.stdin(Stdio::null()).kill_on_drop(true).output();
    let output = tokio::time::timeout(GIT_LIMIT, output).await.ok()?.ok()?;
    output
        .status
        .success()
        .then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

fn describe(status: &str, subject: &str) -> Option<String> {
    let header = |name| status.lines().find_map(|line| line.strip_prefix(name));
    let mut text = header("# branch.oid ")?.get(..7)?.to_owned();
    if let Some(branch) = header("# branch.head ").filter(|name| *name != "(detached)") {
        text = format!("{text} {branch:.LONGEST_PART$}");
    }
    // The mark stands before the subject, because tables cut the end off.
    if status.lines().any(|line| !line.starts_with('#')) {
        text.push_str(" +changes");
    }
    Some(format!("{text}: {:.LONGEST_PART$}", subject.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_is_named_with_its_branch_and_marked_if_files_differ() {
        let status = |rest| format!("# branch.oid 0123456789\n# branch.head {rest}\n");
        let described = |rest| describe(&status(rest), "Fix it\n").unwrap();
        assert_eq!(described("main"), "0123456 main: Fix it");
        assert_eq!(described("(detached)"), "0123456: Fix it");
        assert_eq!(
            described("main\n? new.txt"),
            "0123456 main +changes: Fix it"
        );
    }
}
