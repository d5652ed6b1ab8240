//! The commands `commit`, `diff` and `export`.

use std::path::PathBuf;

use clap::Args;
use serde_json::Value;
use shoal_cli_client::context::Context;
use shoal_cli_client::escape;
use shoal_cli_client::image_name::split_name;
use shoal_cli_client::look::Look as _;
use shoal_render::human::printable;
use shoal_render::output;

use crate::commands::archive_file::{Keep, save_to};
use crate::parse::flags::Switch as _;

/// Create a new image from a container's changes
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal commit --change 'CMD [\"web\"]' -m 'with the tools' work web:2")]
pub(crate) struct CommitArgs {
    /// Author (e.g., "John Hannibal Smith <hannibal@a-team.com>")
    #[arg(short, long)]
    author: Option<String>,
    /// Apply Dockerfile instruction to the created image
    #[arg(short, long, value_name = "INSTRUCTION")]
    change: Vec<String>,
    /// Commit message
    #[arg(short, long)]
    message: Option<String>,
    /// Pause container during commit
    #[arg(short, long, on_by_default())]
    pause: bool,
    /// Container name or ID
    container: String,
    /// Name of the image
    #[arg(value_name = "REPOSITORY[:TAG]")]
    name: Option<String>,
}

impl CommitArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let (repository, tag) = split_name(self.name.as_deref().unwrap_or_default());
        let mut request = context
            .client
            .post("/commit")
            .query("container", &self.container);
        request = request
            .query("repo", repository)
            .query("tag", tag)
            .query_some("author", self.author);
        request = request
            .query_some("comment", self.message)
            .query("pause", if self.pause { "1" } else { "0" });
        for change in &self.change {
            request = request.query("changes", change);
        }

        output::line(request.json().await?.text("Id"))
    }
}

/// Inspect changes to files or directories on a container's filesystem
#[derive(Debug, Args)]
#[command(after_help = "A marks an added, C a changed and D a deleted file.

Example:
  shoal diff web")]
pub(crate) struct DiffArgs {
    /// Container name or ID
    container: String,
}

impl DiffArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let changes = context
            .client
            .fetch(format!("/containers/{}/changes", escape(&self.container)))
            .await?;
        output::text(changes_text(changes.items("")))
    }
}

fn changes_text(changes: &[Value]) -> String {
    let letter = |kind| match kind {
        0 => "C",
        1 => "A",
        _ => "D",
    };

    changes
        .iter()
        .map(|change| {
            format!(
                "{} {}\n",
                letter(change.number("Kind")),
                printable(change.text("Path"))
            )
        })
        .collect()
}

/// Export a container's filesystem as a tar archive
#[derive(Debug, Args)]
#[command(after_help = "The archive does not contain the content of volumes.

Example:
  shoal export -o web.tar web && shoal import web.tar web:flat")]
pub(crate) struct ExportArgs {
    /// Write to a file, instead of STDOUT
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Container name or ID
    container: String,
}

impl ExportArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let request = context
            .client
            .get(format!("/containers/{}/export", escape(&self.container)));
        save_to(request, self.output.as_deref(), "export", Keep::Cached).await
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn changes_have_dockers_letters() {
        let changes = [
            json!({"Path": "/a", "Kind": 0}),
            json!({"Path": "/a/b", "Kind": 1}),
            json!({"Path": "/c", "Kind": 2}),
        ];
        assert_eq!(changes_text(&changes), "C /a\nA /a/b\nD /c\n");
    }
}
