//! The commands `builder history …`: records of past builds.

use std::path::Path;

use anyhow::{anyhow, bail};
use clap::{Args, Subcommand};
use jiff::Timestamp;
use serde_json::{Value, json};
use shoal_build_client::connection::Connection;
use shoal_build_client::progress::{Display, Mode};
use shoal_build_client::run;
use shoal_buildkit::control::{
    BuildHistoryEventType, BuildHistoryRecord, BuildHistoryRequest, UpdateBuildHistoryRequest,
};
use shoal_cli_client::context::Context;
use shoal_render::exit::Failures;
use shoal_render::human::ago;
use shoal_render::listing::{Listing, Row, row};
use shoal_render::output;

/// Code of a cancelled call.
const CANCELLED: i32 = 1;

/// Beginning of the addresses of archives that clients have sent.
const UPLOAD: &str = "http://buildkit-session/";

/// Show and remove the records of builds
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal builder history ls
  shoal builder history logs")]
pub(super) struct HistoryArgs {
    #[command(subcommand)]
    command: HistoryCommand,
}

#[derive(Debug, Subcommand)]
enum HistoryCommand {
    Inspect(InspectArgs),
    Logs(LogsArgs),
    #[command(alias = "list")]
    Ls(ListArgs),
    #[command(alias = "remove")]
    Rm(RemoveArgs),
}

impl HistoryArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let connection = super::connect(context).await?;
        match self.command {
            HistoryCommand::Inspect(args) => args.run(&connection).await,
            HistoryCommand::Logs(args) => args.run(&connection).await,
            HistoryCommand::Ls(args) => args.run(&connection, context.now()).await,
            HistoryCommand::Rm(args) => args.run(&connection).await,
        }
    }
}

/// A build that runs or has ended.
struct Entry {
    is_running: bool,
    record: BuildHistoryRecord,
}

/// Returns the builds, the newest first.
async fn entries(connection: &Connection, filter: Vec<String>) -> anyhow::Result<Vec<Entry>> {
    let request = BuildHistoryRequest {
        early_exit: true,
        filter,
        ..BuildHistoryRequest::default()
    };
    let mut control = connection.control();
    let events = control.listen_build_history(request).await;
    let mut events = events.map_err(super::refused)?.into_inner();
    let mut entries = Vec::new();
    while let Some(event) = events.message().await.map_err(super::refused)? {
        let is_running = event.r#type() == BuildHistoryEventType::Started;
        entries.extend(event.record.map(|record| Entry { is_running, record }));
    }
    entries.sort_by_key(|entry| std::cmp::Reverse(nanoseconds(entry.record.created_at)));
    Ok(entries)
}

/// Finds a build by its id, by the beginning of the id, or as `^1` for the last but one. Without a name, returns the
/// last build.
async fn find(connection: &Connection, name: Option<&str>) -> anyhow::Result<Entry> {
    let entries = entries(connection, Vec::new()).await?;
    let number = match name {
        None => Some(0),
        Some(name) => name.strip_prefix('^').and_then(|number| match number {
            "" => Some(0),
            number => number.parse().ok(),
        }),
    };
    let mut fitting = entries.into_iter();
    let found = match (number, name) {
        (Some(number), _) => fitting.nth(number),
        (None, name) => {
            // The names of the builder and of its node may stand before the id.
            let id = name.unwrap_or_default().rsplit('/').next();
            let id = id.unwrap_or_default();
            if id.is_empty() {
                bail!("the ID of the build is empty");
            }
            let mut fitting = fitting.filter(|entry| entry.record.r#ref.starts_with(id));
            let first = fitting.next();
            if fitting.next().is_some() {
                bail!("several builds begin with {id}");
            }
            first
        }
    };
    found.ok_or_else(|| {
        let what = name.map_or_else(|| "no build".to_owned(), |name| format!("no build {name}"));
        anyhow!("the history has {what}")
    })
}

fn nanoseconds(time: Option<prost_types::Timestamp>) -> i128 {
    time.map_or(0, |time| {
        i128::from(time.seconds) * 1_000_000_000 + i128::from(time.nanos)
    })
}

impl Entry {
    fn status(&self) -> &'static str {
        match &self.record.error {
            _ if self.is_running => "Running",
            None => "Completed",
            Some(error) if error.code == CANCELLED => "Canceled",
            Some(_) => "Error",
        }
    }

    /// Returns the context, the Dockerfile and the stage, as far as they are not the usual ones.
    fn name(&self) -> String {
        let option = |name: &str| self.record.frontend_attrs.get(name).map(String::as_str);
        let context = option("context").or(option("vcs:source"));
        // An archive from the client has only a number.
        let context = context.filter(|context| !context.starts_with(UPLOAD));
        let context = context.and_then(|context| Path::new(context).file_name()?.to_str());
        let file = option("filename").unwrap_or("Dockerfile");
        let mut parts: Vec<&str> = context.into_iter().collect();
        if context.is_none() || file != "Dockerfile" {
            parts.push(file);
        }
        let name = parts.join("/");
        match option("target") {
            Some(target) => format!("{name} ({target})"),
            None => name,
        }
    }

    /// Returns the duration; that of a running build until `now`.
    fn duration(&self, now: Timestamp) -> String {
        let end = match self.record.completed_at {
            Some(end) => nanoseconds(Some(end)),
            None => now.as_nanosecond(),
        };
        let tenths = (end - nanoseconds(self.record.created_at)).max(0) / 100_000_000;
        let seconds = tenths / 10;
        match seconds {
            0..60 => format!("{seconds}.{}s", tenths % 10),
            60..3600 => format!("{}m {:2}s", seconds / 60, seconds % 60),
            _ => format!("{}h {:2}m", seconds / 3600, seconds / 60 % 60),
        }
    }

    fn row(&self, now: Timestamp) -> Row {
        let created = self.record.created_at.map_or(0, |time| time.seconds);
        row([
            ("Ref", self.record.r#ref.clone()),
            ("Name", self.name()),
            ("Status", self.status().to_owned()),
            ("CreatedAt", ago(created, now)),
            ("Duration", self.duration(now)),
        ])
    }
}

/// List the records of builds
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal builder history ls --filter status=error")]
struct ListArgs {
    /// Provide filter values (e.g., status=error)
    #[arg(long, value_name = "NAME=VALUE")]
    filter: Vec<String>,
    /// Format output: json, table, or a Go template
    #[arg(long)]
    format: Option<String>,
    /// Don't truncate output
    #[arg(long, hide = true)]
    no_trunc: bool,
    /// Only show IDs
    #[arg(short, long)]
    quiet: bool,
}

const LISTING: Listing = Listing {
    headers: &[
        ("Ref", "BUILD ID"),
        ("Name", "NAME"),
        ("Status", "STATUS"),
        ("CreatedAt", "CREATED AT"),
        ("Duration", "DURATION"),
    ],
    table: "{{.Ref}}\t{{.Name}}\t{{.Status}}\t{{.CreatedAt}}\t{{.Duration}}",
    quiet: "{{.Ref}}",
};

impl ListArgs {
    async fn run(self, connection: &Connection, now: Timestamp) -> anyhow::Result<()> {
        let entries = entries(connection, self.filter).await?;
        let rows = entries.iter().map(|entry| entry.row(now)).collect();
        LISTING.print(self.format.as_deref(), self.quiet, rows)
    }
}

/// Show the record of a build
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal builder history inspect -f '{{.Status}}'")]
struct InspectArgs {
    /// Format output: json, or a Go template
    #[arg(short, long)]
    format: Option<String>,
    /// ID of the build [default: the last one]
    #[arg(value_name = "BUILD")]
    build: Option<String>,
}

impl InspectArgs {
    async fn run(self, connection: &Connection) -> anyhow::Result<()> {
        let entry = find(connection, self.build.as_deref()).await?;
        output::inspected(self.format.as_deref(), &[described(&entry)])
    }
}

fn described(entry: &Entry) -> Value {
    let record = &entry.record;
    let time = |time: Option<prost_types::Timestamp>| {
        let time = Timestamp::from_nanosecond(nanoseconds(time)).ok()?;
        (time != Timestamp::UNIX_EPOCH).then(|| time.to_string())
    };
    let results = record.result.iter().chain(record.results.values());
    let attachments: Vec<_> = results
        .flat_map(|result| result.results.values().chain(&result.attestations))
        .map(|content| json!({"Digest": content.digest, "Type": content.media_type}))
        .collect();
    json!({
        "Ref": record.r#ref,
        "Name": entry.name(),
        "Status": entry.status(),
        "Error": record.error.as_ref().map(|error| &error.message),
        "StartedAt": time(record.created_at),
        "CompletedAt": time(record.completed_at),
        "NumTotalSteps": record.num_total_steps,
        "NumCompletedSteps": record.num_completed_steps,
        "NumCachedSteps": record.num_cached_steps,
        "NumWarnings": record.num_warnings,
        "Options": record.frontend_attrs,
        "Response": record.exporter_response,
        "Attachments": attachments,
    })
}

/// Show the steps and the output of a build
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal builder history logs")]
struct LogsArgs {
    /// Type of progress output: plain, tty or rawjson
    #[arg(long, value_name = "TYPE", default_value = "plain")]
    progress: Mode,
    /// ID of the build [default: the last one]
    #[arg(value_name = "BUILD")]
    build: Option<String>,
}

impl LogsArgs {
    async fn run(self, connection: &Connection) -> anyhow::Result<()> {
        let entry = find(connection, self.build.as_deref()).await?;
        let messages = run::statuses(connection, &entry.record.r#ref).await;
        let display = Display::new(self.progress);
        let shown = display.follow(messages.map_err(super::refused)?).await;
        display.finish();
        shown.map_err(super::refused)
    }
}

/// Remove the records of builds
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal builder history rm --all")]
struct RemoveArgs {
    /// Remove all records
    #[arg(long)]
    all: bool,
    /// IDs of the builds
    #[arg(
        value_name = "BUILD",
        required_unless_present = "all",
        conflicts_with = "all"
    )]
    builds: Vec<String>,
}

impl RemoveArgs {
    async fn run(self, connection: &Connection) -> anyhow::Result<()> {
        let mut failures = Failures::default();
        let mut ids = Vec::new();
        if self.all {
            let entries = entries(connection, Vec::new()).await?.into_iter();
            let past = entries.filter(|entry| !entry.is_running);
            ids.extend(past.map(|entry| entry.record.r#ref));
        }
        for name in &self.builds {
            let found = failures.keep(find(connection, Some(name)).await);
            ids.extend(found.map(|entry| entry.record.r#ref));
        }
        for id in ids {
            let request = UpdateBuildHistoryRequest {
                r#ref: id.clone(),
                delete: true,
                ..UpdateBuildHistoryRequest::default()
            };
            let removed = connection.control().update_build_history(request).await;
            if failures.keep(removed.map_err(super::refused)).is_some() && !self.all {
                output::line(&id)?;
            }
        }
        failures.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(options: &[(&str, &str)], seconds: i64) -> Entry {
        let options = options.iter();
        let time = |seconds| Some(prost_types::Timestamp { seconds, nanos: 0 });
        Entry {
            is_running: false,
            record: BuildHistoryRecord {
                frontend_attrs: options
                    .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                    .collect(),
                created_at: time(100),
                completed_at: time(100 + seconds),
                ..BuildHistoryRecord::default()
            },
        }
    }

    #[test]
    fn builds_are_named_after_their_context_and_file() {
        for (options, name) in [
            (&[][..], "Dockerfile"),
            (&[("filename", "web.Dockerfile")], "web.Dockerfile"),
            (
                &[
                    ("context", "https://git.example/app.git"),
                    ("target", "test"),
                ],
                "app.git (test)",
            ),
        ] {
            assert_eq!(entry(options, 1).name(), name);
        }
    }

    #[test]
    fn durations_are_short() {
        let now = Timestamp::UNIX_EPOCH;
        for (seconds, text) in [(2, "2.0s"), (61, "1m  1s"), (7260, "2h  1m")] {
            assert_eq!(entry(&[], seconds).duration(now), text);
        }
    }
}
