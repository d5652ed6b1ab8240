//! The command `swarm join-token`: the cluster's two standing tokens, and limited ones.

use anyhow::bail;
use clap::{Args, Subcommand};
use jiff::Timestamp;
use serde_json::json;
use shoal_api_types::{LimitedToken, TokenSpec};
use shoal_cli_client::context::Context;
use shoal_cli_client::escape;
use shoal_render::listing::{Listing, Row, row, with_labels};
use shoal_render::{human, output};

use crate::commands::each;
use crate::parse::{duration, pair};

const ROUTE: &str = "/shoal/v1/join-tokens";

const LISTING: Listing = Listing {
    headers: &[
        ("ID", "ID"),
        ("Role", "ROLE"),
        ("Expires", "EXPIRES"),
        ("UsesLeft", "USES LEFT"),
        ("Labels", "LABELS"),
    ],
    table: "{{.ID}}\t{{.Role}}\t{{.Expires}}\t{{.UsesLeft}}\t{{.Labels}}",
    quiet: "{{.ID}}",
};

/// Manage join tokens
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    after_help = "Example:
  shoal swarm join-token worker
  shoal swarm join-token --rotate -q manager     replace the token; the old one becomes invalid
  shoal swarm join-token create --ttl 1h --uses 1 worker"
)]
pub(super) struct JoinTokenArgs {
    #[command(subcommand)]
    command: Option<TokenCommand>,
    /// Only display token
    #[arg(short, long)]
    quiet: bool,
    /// Rotate join token
    #[arg(long)]
    rotate: bool,
    /// Role of the joining node
    #[arg(required = true, value_name = "worker|manager")]
    role: Option<String>,
}

#[derive(Debug, Subcommand)]
enum TokenCommand {
    Create(CreateArgs),
    #[command(alias = "list")]
    Ls(ListArgs),
    #[command(alias = "remove")]
    Rm(RmArgs),
}

/// Create a join token with limits or labels
#[derive(Debug, Args)]
#[command(after_help = "The token is shown only once.

Example:
  shoal swarm join-token create --ttl 1h --uses 1 --label zone=a worker")]
struct CreateArgs {
    /// Time after which the token expires (default never)
    #[arg(long, value_name = "DURATION", value_parser = duration::with_days)]
    ttl: Option<i64>,
    /// Number of nodes that can join (default unlimited)
    #[arg(long, value_name = "N")]
    uses: Option<u32>,
    /// Label for the nodes that join
    #[arg(short, long, value_name = "KEY=VALUE")]
    label: Vec<String>,
    /// Only display token
    #[arg(short, long)]
    quiet: bool,
    /// Role of the joining nodes
    #[arg(value_name = "worker|manager", value_parser = ["worker", "manager"])]
    role: String,
}

/// List the created join tokens
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal swarm join-token ls")]
struct ListArgs {
    /// Format output: table, json, or a Go template
    #[arg(long)]
    format: Option<String>,
    /// Only display IDs
    #[arg(short, long)]
    quiet: bool,
}

/// Remove one or more created join tokens
#[derive(Debug, Args)]
#[command(after_help = "Nodes that have joined are not affected.

Example:
  shoal swarm join-token rm 3f9a1c0b7e42")]
struct RmArgs {
    /// IDs of tokens
    #[arg(required = true, value_name = "ID")]
    ids: Vec<String>,
}

impl JoinTokenArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        match self.command {
            Some(TokenCommand::Create(args)) => args.run(context).await,
            Some(TokenCommand::Ls(args)) => args.run(context).await,
            Some(TokenCommand::Rm(args)) => args.run(context).await,
            None => self.show(context).await,
        }
    }

    async fn show(&self, context: &Context) -> anyhow::Result<()> {
        let role = self.role.as_deref().unwrap_or_default();
        let flag = match role {
            "manager" => "rotateManagerToken",
            "worker" => "rotateWorkerToken",
            _ => bail!("unknown role {role} (worker or manager)"),
        };
        if self.rotate {
            let swarm = context.swarm().await?;
            let request = context.update_swarm(&swarm, swarm.info.spec.clone())?;
            request.query(flag, "true").done().await?;
            if !self.quiet {
                output::line(format!("Successfully rotated {role} join token.\n"))?;
            }
        }

        let token = standing(context, role).await?;
        if self.quiet {
            return output::line(token);
        }
        print_join_command(context, role, &token).await
    }
}

/// Returns the token that every cluster has for a role.
pub(super) async fn standing(context: &Context, role: &str) -> anyhow::Result<String> {
    let tokens = context.swarm().await?.join_tokens.clone();
    Ok(match role {
        "manager" => tokens.manager,
        _ => tokens.worker,
    })
}

pub(super) async fn print_join_command(
    context: &Context,
    role: &str,
    token: &str,
) -> anyhow::Result<()> {
    let info = context.info().await?;
    let node = context.node(&info.swarm.node_id).await?;
    let manager = node.manager_status.as_ref();
    let address = manager.map_or("", |manager| &manager.addr);
    output::line(format!(
        "To add a {role} to this swarm, run the following command:\n\n    shoal swarm join \
         --token {token} {address}\n"
    ))
}

impl CreateArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        let spec = TokenSpec {
            role: self.role,
            ttl: self.ttl,
            uses: self.uses,
            labels: self.label.iter().map(|text| pair::split(text)).collect(),
        };
        let created: LimitedToken = context
            .client
            .post(ROUTE)
            .body(json!(spec))
            .decode()
            .await?;
        if self.quiet {
            return output::line(created.token);
        }

        output::line(format!(
            "Created join token {}. It is shown only once.\n",
            created.id
        ))?;
        print_join_command(context, &spec.role, &created.token).await
    }
}

impl ListArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        let tokens: Vec<LimitedToken> = context.client.get(ROUTE).decode().await?;
        let rows = tokens
            .into_iter()
            .map(|token| token_row(token, context.now()));
        LISTING.print(
            self.format.as_deref(),
            self.quiet,
            rows.collect::<anyhow::Result<_>>()?,
        )
    }
}

fn token_row(token: LimitedToken, now: Timestamp) -> anyhow::Result<Row> {
    let expires = match token
        .expires_at
        .as_deref()
        .map(str::parse::<Timestamp>)
        .transpose()?
    {
        None => "never".to_owned(),
        Some(end) => human::expiry(end, now),
    };
    let uses = token
        .uses_left
        .map_or_else(|| "unlimited".to_owned(), |left| left.to_string());
    let row = row([
        ("ID", token.id),
        ("Role", token.spec.role),
        ("Expires", expires),
        ("UsesLeft", uses),
    ]);
    Ok(with_labels(row, &json!(token.spec.labels)))
}

impl RmArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        let path = |id: &str| format!("{ROUTE}/{}", escape(id));
        each::in_turn(&self.ids, &|id| context.client.delete(path(id))).await
    }
}
