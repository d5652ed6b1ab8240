//! The `stack rm` command.

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use shoal_api_types::{StackAccepted, StackState};
use shoal_cli_client::context::Context;
use shoal_cli_client::is_not_found;
use shoal_render::exit::Failures;
use shoal_render::output;

use super::progress;

/// Remove one or more stacks, but not their volumes
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal stack rm shop")]
pub(super) struct RemoveArgs {
    /// Do not wait until the containers have stopped
    #[arg(short, long)]
    detach: bool,
    /// Names of stacks
    #[arg(required = true, value_name = "STACK", value_parser = NonEmptyStringValueParser::new())]
    stacks: Vec<String>,
}

impl RemoveArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let removals = self.stacks.iter().map(|name| self.remove(context, name));
        let mut failures = Failures::default();
        for result in futures::future::join_all(removals).await {
            failures.keep(result);
        }
        failures.finish()
    }

    async fn remove(&self, context: &Context, name: &str) -> anyhow::Result<()> {
        let answer = context
            .client
            .delete(super::path(name))
            .decode::<StackAccepted>()
            .await;
        match super::explained(context, answer).await {
            // As with docker, a script may remove a stack that does not exist.
            Err(error) if is_not_found(&error) => {
                output::note(format!("Nothing found in stack: {name}"));
                return Ok(());
            }
            answer => output::warnings(&answer?.warnings),
        }

        if !self.detach {
            let mut seen = String::new();
            // A stack in another state has been deployed anew.
            while let Some(stack) = progress::next(context, name, &seen).await?
                && stack.state == StackState::Removing
            {
                seen = stack.cursor;
            }
        }
        output::line(name)
    }
}
