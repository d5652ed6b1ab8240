//! Examines a machine, and brings a release there without touching its daemon.

use anyhow::{Context as _, anyhow};
use shoal_cli_client::ssh::shell::Shell;
use shoal_provision::layout::{BACKUP, BACKUP_KEY, GUARD, NEW_PACKAGE, NEW_PROGRAM};
use shoal_provision::probe::{self, Facts};
use tokio::io::BufReader;

use super::board::Row;
use super::release::{Release, Source};

/// Stores the input as the file `$1` if its digest is `$2`. A broken connection looks like the end of the input.
const RECEIVE: &str = r#"set -e; mkdir -p "${1%/*}"; part=$1.$$; trap 'rm -f "$part"' EXIT; cat >"$part"; [ "$(sha256sum <"$part")" = "$2  -" ] || { echo "the file has arrived damaged" >&2; exit 1; }; chmod 755 "$part"; mv "$part" "$1""#;

/// Seconds after which an uploaded program counts as hanging. The installation of a package is the longest step.
const STEP_LIMIT_S: &str = "180";

pub(crate) async fn examine(shell: &Shell) -> anyhow::Result<Facts> {
    let output = shell.run(&["sh", "-s"], probe::SCRIPT.as_bytes()).await;
    let output = output.context("cannot examine the machine")?;
    Ok(Facts::parse(&String::from_utf8_lossy(&output)))
}

/// Uploads the release's program, and its package if dpkg owns the installed one. Checks that the program starts.
pub(crate) async fn stage(
    shell: &Shell,
    facts: &Facts,
    release: &Release,
    row: &Row<'_>,
) -> anyhow::Result<()> {
    let (program, package) = release.files(facts)?;

    row.say("uploading");
    if facts.staged.as_ref() != Some(&program.digest) {
        upload(shell, &program, NEW_PROGRAM).await?;
    }
    if let Some(package) = package {
        upload(shell, &package, NEW_PACKAGE).await?;
    }

    staged(shell, &["--version"]).await.map_err(|error| {
        let cure = probe::cure_for_start(&error.to_string());
        anyhow!(
            "the program does not start: {}",
            cure.unwrap_or_else(|| error.to_string())
        )
    })?;
    Ok(())
}

async fn upload(shell: &Shell, source: &Source, target: &str) -> anyhow::Result<()> {
    let failed = || format!("cannot upload {}", source.path.display());
    let file = tokio::fs::File::open(&source.path)
        .await
        .with_context(failed)?;
    let command = ["sh", "-c", RECEIVE, "sh", target, &source.digest];
    shell
        .feed(&command, BufReader::with_capacity(1 << 20, file))
        .await
        .with_context(failed)?;
    Ok(())
}

/// Runs the uploaded program.
pub(crate) async fn staged(shell: &Shell, arguments: &[&str]) -> anyhow::Result<String> {
    shell
        .text(
            &[
                &["timeout", "-k", "5", STEP_LIMIT_S, NEW_PROGRAM],
                arguments,
            ]
            .concat(),
        )
        .await
}

/// Returns the arguments that tell `machine-step` about the installed program.
pub(crate) fn place(facts: &Facts) -> Vec<&str> {
    let mut arguments = vec!["--program", &facts.program];
    arguments.extend(facts.is_package.then_some("--package"));
    arguments
}

/// Deletes the way back from an upgrade, and its backup, which has the cluster's secrets and keys.
pub(crate) async fn forget_upgrade(shell: &Shell) -> anyhow::Result<()> {
    let script = r#"[ ! -e "$1" ] || sh "$1" forget && rm -f "$@""#;
    let files = [GUARD, NEW_PROGRAM, NEW_PACKAGE, BACKUP, BACKUP_KEY];
    shell
        .text(&[&["sh", "-c", script, "sh"][..], &files].concat())
        .await
        .map(drop)
}

/// Adds the daemon's last messages to an error.
pub(crate) async fn with_log(shell: &Shell, error: anyhow::Error) -> anyhow::Error {
    let journal = [
        "journalctl",
        "--unit=shoal",
        "--lines=8",
        "--output=cat",
        "--quiet",
    ];
    match shell.text(&journal).await {
        Ok(log) if !log.is_empty() => {
            let lines = Vec::from_iter(log.lines().map(shoal_render::human::printable));
            anyhow!("{error:#}\n  {}", lines.join("\n  "))
        }
        _ => error,
    }
}
