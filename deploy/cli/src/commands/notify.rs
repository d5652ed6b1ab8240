//! The `notify` command: the receivers that hear of problems.

use std::io::Read;

use clap::{Args, Subcommand};
use jiff::Timestamp;
use shoal_api_types::{ListedReceiver, NewReceiver};
use shoal_cli_client::context::Context;
use shoal_cli_client::escape;
use shoal_proto::object::problem::receiver::Form;
use shoal_render::listing::{Listing, Row, row};
use shoal_render::{human, output};

use crate::commands::each;

const PATH: &str = "/shoal/v1/receivers";
/// More than the longest URL, so that the daemon names the limit.
const LONGEST_INPUT_BYTES: u64 = 8 * 1024;

const LISTING: Listing = Listing {
    headers: &[
        ("Name", "NAME"),
        ("Type", "TYPE"),
        ("Waiting", "WAITING"),
        ("Delivered", "LAST DELIVERY"),
        ("DeliveredAt", "DELIVERED AT"),
        ("RetryAt", "RETRY AT"),
        ("Error", "ERROR"),
    ],
    table: "{{.Name}}\t{{.Type}}\t{{.Waiting}}\t{{.Delivered}}\t{{.Error}}",
    quiet: "{{.Name}}",
};

/// Send the problems of the cluster to Slack, Discord, ntfy or a webhook
#[derive(Debug, Args)]
pub(crate) struct NotifyArgs {
    #[command(subcommand)]
    command: NotifyCommand,
}

#[derive(Debug, Subcommand)]
enum NotifyCommand {
    /// Add a receiver, which gets a message when a problem has lasted a minute, and when it ends
    #[command(after_help = "Example:
  shoal notify add shop https://ntfy.sh/my-secret-topic
  shoal notify add --type slack team - < webhook-url.txt
  shoal notify add --heartbeat alive https://monitor.example.com/ping/1234")]
    Add {
        /// Form of the messages: json, slack, discord or ntfy [default: by the URL's host, or json]
        #[arg(long = "type", alias = "format", value_name = "TYPE")]
        form: Option<Form>,
        /// Send no messages, but call the URL each minute while the cluster has a leader
        #[arg(long, conflicts_with = "form")]
        heartbeat: bool,
        /// Name of the receiver, which each message shows
        name: String,
        /// The URL, which stays secret; - reads it from standard input
        url: String,
    },
    /// List receivers with the state of their deliveries
    #[command(alias = "list", after_help = "Example:\n  shoal notify ls")]
    Ls {
        /// Format output: table, json, or a Go template
        #[arg(long)]
        format: Option<String>,
        /// Only display names
        #[arg(short, long)]
        quiet: bool,
    },
    /// Remove receivers, with the messages that wait for them
    #[command(alias = "remove", after_help = "Example:\n  shoal notify rm shop")]
    Rm {
        /// Names of receivers
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// Send a test message or a heartbeat at once
    #[command(after_help = "Example:\n  shoal notify test shop")]
    Test {
        /// Names of receivers
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
}

impl NotifyArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let client = &context.client;
        match self.command {
            NotifyCommand::Add {
                form,
                heartbeat,
                name,
                url,
            } => {
                let form = form.or(heartbeat.then_some(Form::Heartbeat));
                add(context, &name, url, form).await
            }
            NotifyCommand::Ls { format, quiet } => {
                let all: Vec<ListedReceiver> = client.get(PATH).decode().await?;
                let rows = all.into_iter().map(|one| receiver_row(one, context.now()));
                LISTING.print(format.as_deref(), quiet, rows.collect())
            }
            NotifyCommand::Rm { names } => {
                each::in_turn(&names, &|name| client.delete(path_of(name))).await
            }
            NotifyCommand::Test { names } => {
                each::in_turn(&names, &|name| client.post(path_of(name) + "/test")).await
            }
        }
    }
}

fn path_of(name: &str) -> String {
    format!("{PATH}/{}", escape(name))
}

async fn add(context: &Context, name: &str, url: String, form: Option<Form>) -> anyhow::Result<()> {
    // The name is a part of the path, which the audit log records.
    anyhow::ensure!(
        !name.is_empty() && !name.contains(['/', ':']),
        "the name comes first, and then the URL: shoal notify add NAME URL"
    );
    let new = NewReceiver {
        url: if url == "-" { read_url()? } else { url },
        form: form.map(<&str>::from).unwrap_or_default().to_owned(),
    };
    let request = context.client.post(path_of(name));
    request.body(serde_json::to_value(new)?).done().await?;
    output::line(name)?;
    output::note(format!("To try it, run: shoal notify test {name}"));
    Ok(())
}

fn read_url() -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    let mut input = std::io::stdin().take(LONGEST_INPUT_BYTES);
    input.read_to_end(&mut bytes)?;
    Ok(shoal_proto::syntax::text::decode(&bytes)?.trim().to_owned())
}

fn receiver_row(receiver: ListedReceiver, now: Timestamp) -> Row {
    let delivered = match &receiver.delivered_at {
        Some(time) => format!("{} ago", human::since(time, now)),
        None => "none yet".to_owned(),
    };
    row([
        ("Name", receiver.name),
        ("Type", receiver.form),
        ("Waiting", receiver.waiting.to_string()),
        ("Delivered", delivered),
        ("DeliveredAt", receiver.delivered_at.unwrap_or_default()),
        ("RetryAt", receiver.retry_at.unwrap_or_default()),
        ("Error", receiver.error),
    ])
}
