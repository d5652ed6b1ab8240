//! The `stack` command. It sends a Compose project to the managers, which deploy it, and shows
//! their progress.

mod deploy;
mod files;
mod history;
mod plan;
pub(crate) mod progress;
mod remove;
mod send;
mod view;

use clap::{Args, Subcommand};
use shoal_api_types::{Service, Stack};
use shoal_cli_client::context::Context;
use shoal_cli_client::{Filters, escape, is_not_found, unless_missing};
use shoal_proto::object::stack::NAMESPACE_LABEL;

const STACKS: &str = "/shoal/v1/stacks";

/// Deploy Compose files to the cluster
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal stack deploy -c compose.yaml shop
  shoal stack ps shop")]
pub(crate) struct StackArgs {
    #[command(subcommand)]
    command: StackCommand,
}

#[derive(Debug, Subcommand)]
enum StackCommand {
    Config(files::ConfigArgs),
    #[command(alias = "up")]
    Deploy(deploy::DeployArgs),
    History(history::HistoryArgs),
    Logs(view::LogsArgs),
    #[command(alias = "list")]
    Ls(view::ListArgs),
    Plan(plan::PlanArgs),
    Ps(view::PsArgs),
    #[command(aliases = ["remove", "down"])]
    Rm(remove::RemoveArgs),
    Rollback(history::RollbackArgs),
    Services(view::ServicesArgs),
}

impl StackArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        match self.command {
            StackCommand::Config(args) => args.run(),
            StackCommand::Deploy(args) => args.run(context).await,
            StackCommand::History(args) => args.run(context).await,
            StackCommand::Logs(args) => args.run(context).await,
            StackCommand::Ls(args) => args.run(context).await,
            StackCommand::Plan(args) => args.run(context).await,
            StackCommand::Ps(args) => args.run(context).await,
            StackCommand::Rm(args) => args.run(context).await,
            StackCommand::Rollback(args) => args.run(context).await,
            StackCommand::Services(args) => args.run(context).await,
        }
    }
}

fn path(stack: &str) -> String {
    format!("{STACKS}/{}", escape(stack))
}

/// Returns a stack, or `None` if it does not exist. With the cursor of an earlier answer, the
/// daemon first waits for a change.
async fn find(context: &Context, name: &str, seen: Option<&str>) -> anyhow::Result<Option<Stack>> {
    let request = context.client.get(path(name)).query_some("seen", seen);
    unless_missing(request.decode().await)
}

async fn list(context: &Context) -> anyhow::Result<Vec<Stack>> {
    match context.client.get(STACKS).decode().await {
        Err(error) if is_not_found(&error) => {
            anyhow::bail!("this daemon does not manage stacks: use Shoal, or 'docker stack'")
        }
        answer => answer,
    }
}

/// Dockerd answers each request for a stack with "not found". This function
/// replaces such an error by one that says what to do.
async fn explained<T>(context: &Context, answer: anyhow::Result<T>) -> anyhow::Result<T> {
    if answer.as_ref().is_err_and(is_not_found) {
        list(context).await?;
    }
    answer
}

/// Limits filters to the objects of a stack.
fn within(stack: &str, filters: Filters) -> Filters {
    filters.with("label", &format!("{NAMESPACE_LABEL}={stack}"))
}

async fn services(context: &Context, stack: &str) -> anyhow::Result<Vec<Service>> {
    let filters = within(stack, Filters::default());
    context
        .client
        .get("/services")
        .filters(&filters)
        .decode()
        .await
}
