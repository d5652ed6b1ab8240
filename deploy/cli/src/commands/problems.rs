//! The `problems` command.

use std::time::Duration;

use clap::{Args, Subcommand};
use jiff::Timestamp;
use shoal_api_types::ListedProblem;
use shoal_cli_client::context::Context;
use shoal_proto::syntax::duration;
use shoal_render::human::{self, printable};
use shoal_render::{exit, output};

use crate::commands::each;

const PATH: &str = "/shoal/v1/problems";
const EXIT_PROBLEMS: i32 = 1;

/// List the faults of the cluster that need a person
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Exits with 1 if there is a problem that is not muted. `shoal notify` tells you of problems.
A node without a manager, also a worker, lists its own.

Example:
  shoal problems
  shoal problems --format json"
)]
pub(crate) struct ProblemsArgs {
    /// Format output: json, or a Go template for each problem
    #[arg(long)]
    format: Option<String>,
    #[command(subcommand)]
    command: Option<ProblemsCommand>,
}

#[derive(Debug, Subcommand)]
enum ProblemsCommand {
    /// Silence problems for a time: they send no message, and leave the exit status alone
    #[command(after_help = "Example:\n  shoal problems mute --for 2d node-lost:w1")]
    Mute {
        /// Length of the silence, such as 30m, 12h or 1w
        #[arg(long = "for", value_name = "DURATION", default_value = "1d", value_parser = duration::positive)]
        length: Duration,
        /// IDs, as `shoal problems` shows them in brackets
        #[arg(required = true, value_name = "ID")]
        ids: Vec<String>,
    },
    /// End the silence of problems
    #[command(after_help = "Example:\n  shoal problems unmute node-lost:w1")]
    Unmute {
        /// IDs of muted problems
        #[arg(required = true, value_name = "ID")]
        ids: Vec<String>,
    },
}

impl ProblemsArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        match self.command {
            None => list(context, self.format.as_deref()).await,
            Some(ProblemsCommand::Mute { length, ids }) => {
                mute(context, &ids, length.as_secs().max(1)).await
            }
            Some(ProblemsCommand::Unmute { ids }) => mute(context, &ids, 0).await,
        }
    }
}

async fn mute(context: &Context, ids: &[String], seconds: u64) -> anyhow::Result<()> {
    each::in_turn(ids, &|id| {
        let request = context.client.post(format!("{PATH}/mute"));
        request.query("id", id).query("seconds", seconds)
    })
    .await
}

async fn list(context: &Context, format: Option<&str>) -> anyhow::Result<()> {
    let problems: Vec<ListedProblem> = context.client.get(PATH).decode().await?;
    match format {
        None | Some("") => output::line(render(&problems, context.now()))?,
        Some("json") => output::exact_line(serde_json::to_string(&problems)?)?,
        template => {
            let values = problems.iter().map(serde_json::to_value);
            output::inspected(template, &values.collect::<Result<Vec<_>, _>>()?)?;
        }
    }

    match problems.iter().any(|one| one.muted_until.is_none()) {
        true => Err(exit::silent(EXIT_PROBLEMS)),
        false => Ok(()),
    }
}

fn render(problems: &[ListedProblem], now: Timestamp) -> String {
    let (open, muted): (Vec<_>, Vec<_>) =
        problems.iter().partition(|one| one.muted_until.is_none());
    let entries = open.iter().chain(&muted).map(|one| entry(one, now));

    let mut total = match open.len() {
        0 => "No problems".to_owned(),
        1 => "1 problem".to_owned(),
        count => format!("{count} problems"),
    };
    if !muted.is_empty() {
        total += &format!(", and {} muted", muted.len());
    }
    Vec::from_iter(entries.chain([total])).join("\n\n")
}

fn entry(problem: &ListedProblem, now: Timestamp) -> String {
    let state = match (&problem.muted_until, problem.urgency.as_str()) {
        (Some(end), _) => format!("Muted until {}", printable(end)),
        (None, "bad") => "Error".to_owned(),
        (None, _) => "Warning".to_owned(),
    };
    let age = problem
        .since
        .as_deref()
        .map(|since| human::since(since, now));
    let age = age.map(|age| format!(", for {}", age.to_lowercase()));
    format!(
        "{state}{} [{}]\n  {}\n    $ {}",
        age.unwrap_or_default(),
        printable(&problem.id),
        printable(&problem.cause),
        printable(&problem.next)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn muted_problems_come_last_and_causes_stay_text() {
        let open = ListedProblem {
            id: "replicas:web".to_owned(),
            urgency: "bad".to_owned(),
            since: Some("2027-01-01T10:00:00Z".to_owned()),
            cause: "web runs 0 of 1 tasks: \u{1b}[2J".to_owned(),
            next: "shoal service why web".to_owned(),
            muted_until: None,
            ..ListedProblem::default()
        };
        let muted = ListedProblem {
            muted_until: Some("2027-01-02T10:00:00Z".to_owned()),
            ..open.clone()
        };
        let now = "2027-01-01T10:05:00Z".parse().unwrap();

        let shown = render(&[muted, open], now);
        assert!(shown.starts_with("Error, for 5 minutes [replicas:web]\n"));
        assert!(shown.ends_with("1 problem, and 1 muted") && !shown.contains('\u{1b}'));
        assert_eq!(render(&[], now), "No problems");
    }
}
