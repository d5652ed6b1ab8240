//! The commands that show stacks: `ls`, `services`, `ps` and `logs`.

use anyhow::ensure;
use clap::Args;
use shoal_api_types::{Service, Stack};
use shoal_cli_client::Filters;
use shoal_cli_client::context::Context;
use shoal_compose::stack::service_name;
use shoal_render::listing::{Listing, Row, row};
use shoal_render::order::natural;

use super::within;
use crate::commands::service::{LogFlags, ServiceListFlags};
use crate::commands::tasks::{self, TaskListFlags};

const LISTING: Listing = Listing {
    headers: &[
        ("Name", "NAME"),
        ("Services", "SERVICES"),
        ("Revision", "REVISION"),
        ("State", "STATE"),
        ("Error", "ERROR"),
    ],
    table: "{{.Name}}\t{{.Services}}\t{{.Revision}}\t{{.State}}",
    quiet: "{{.Name}}",
};

/// List stacks
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal stack ls --format '{{.Name}}: {{.State}}'")]
pub(super) struct ListArgs {
    /// Format output: table, json, or a Go template
    #[arg(long)]
    format: Option<String>,
    /// Only display names
    #[arg(short, long)]
    quiet: bool,
}

impl ListArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let mut stacks = super::list(context).await?;
        stacks.sort_by_cached_key(|stack| natural(&stack.name));
        let rows = stacks.into_iter().map(stack_row).collect();
        LISTING.print(self.format.as_deref(), self.quiet, rows)
    }
}

fn stack_row(stack: Stack) -> Row {
    row([
        ("Name", stack.name),
        ("Services", stack.services.len().to_string()),
        ("Revision", stack.revision.to_string()),
        ("State", stack.state.into_str().to_owned()),
        ("Error", stack.message),
    ])
}

/// List the services in the stack
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal stack services shop")]
pub(super) struct ServicesArgs {
    #[command(flatten)]
    flags: ServiceListFlags,
    /// Name of the stack
    stack: String,
}

impl ServicesArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let filters = within(&self.stack, Filters::parse(&self.flags.filter)?);
        existing_services(context, &self.stack).await?;
        self.flags.print(context, &filters).await
    }
}

/// List the tasks in the stack
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal stack ps --no-trunc --filter desired-state=running shop")]
pub(super) struct PsArgs {
    #[command(flatten)]
    flags: TaskListFlags,
    /// Name of the stack
    stack: String,
}

impl PsArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let filters = within(&self.stack, Filters::parse(&self.flags.filter)?);
        existing_services(context, &self.stack).await?;
        tasks::print(context, &self.flags, &filters).await
    }
}

/// Fetch the logs of the services in the stack, merged by time
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal stack logs -f --tail 10 shop web db")]
pub(super) struct LogsArgs {
    #[command(flatten)]
    flags: LogFlags,
    /// Name of the stack
    stack: String,
    /// Services, as the Compose file names them (default: all)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

impl LogsArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let mut services = existing_services(context, &self.stack).await?;
        for key in &self.services {
            let exists = services.iter().any(|one| self.is_named(one, key));
            ensure!(exists, "the stack {} has no service {key}", self.stack);
        }
        if !self.services.is_empty() {
            services.retain(|one| self.services.iter().any(|key| self.is_named(one, key)));
        }
        self.flags.print_merged(context, &services).await
    }

    fn is_named(&self, service: &Service, name: &str) -> bool {
        service.spec.name == name || service.spec.name == service_name(&self.stack, name)
    }
}

/// Returns the services of a stack, or docker's error if there are none.
async fn existing_services(context: &Context, stack: &str) -> anyhow::Result<Vec<Service>> {
    let services = super::services(context, stack).await?;
    ensure!(!services.is_empty(), "nothing found in stack: {stack}");
    Ok(services)
}
