//! Waits for a revision of a stack, and shows the progress of its services. The managers do the
//! work, so the end of this command stops nothing.

use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Args;
use shoal_api_types::{Stack, StackAccepted, StackPhase, StackProgress, StackState};
use shoal_cli_client::Request;
use shoal_cli_client::context::Context;
use shoal_render::exit::{INTERRUPTED, fail};
use shoal_render::output;
use shoal_render::screen::{Line, Screen};
use tokio::time::Instant;

use crate::commands::service::progress::despite_outages;
use crate::commands::tasks::data::renewals_in;
use crate::commands::volume::cluster::move_lines;
use crate::parse::duration;

const MOVE_POLL: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub(super) struct WaitFlags {
    /// Exit immediately instead of waiting for the services to converge
    #[arg(short, long)]
    detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    pub(super) quiet: bool,
    /// Fail if the services have not converged after this time (e.g., 5m); the managers go on
    #[arg(long, value_name = "DURATION", value_parser = duration::positive)]
    timeout: Option<Duration>,
}

impl WaitFlags {
    /// Sends a deployment or a rollback, and waits for its result.
    pub(super) async fn submit(
        &self,
        context: &Context,
        name: &str,
        call: Request<'_>,
    ) -> anyhow::Result<()> {
        let accepted: StackAccepted = super::explained(context, call.decode().await).await?;
        output::warnings(&accepted.warnings);
        let revision = accepted.revision;
        let state = if self.detach {
            "accepted"
        } else {
            let state = self.wait(context, name, revision).await?;
            // The deployment has succeeded, so a failure to get its warnings must not fail the command.
            match renewals_in(context, name).await {
                Ok(warnings) => warnings.iter().for_each(output::note),
                Err(error) => output::note(format!(
                    "WARNING: cannot look for renewed volumes: {error:#}"
                )),
            }
            state
        };

        if self.quiet {
            return Ok(());
        }
        output::line(format!("Stack {name}: revision {revision} is {state}"))
    }

    /// Returns the word for the state that the revision has reached.
    async fn wait(
        &self,
        context: &Context,
        name: &str,
        revision: u64,
    ) -> anyhow::Result<&'static str> {
        let mut last = Stack::default();
        let deadline = self.timeout.map(|time| Instant::now() + time);
        let (code, reason) = tokio::select! {
            result = self.follow(context, name, revision, &mut last) => return result,
            () = shoal_kit::merge::until(deadline) => (1, "timed out"),
            _ = tokio::signal::ctrl_c() => (INTERRUPTED, "interrupted"),
        };

        let mut message = format!("{reason}, but the managers go on: see 'shoal stack ps {name}'");
        for service in last
            .services
            .iter()
            .filter(|one| one.phase != StackPhase::Done)
        {
            message += &format!("\n  {}: {}", service.name, line(service).words);
        }
        Err(fail(code, message))
    }

    /// Follows the stack to the end of a revision, and keeps its newest state in `last`.
    async fn follow(
        &self,
        context: &Context,
        name: &str,
        revision: u64,
        last: &mut Stack,
    ) -> anyhow::Result<&'static str> {
        let mut screen = Screen::new(self.quiet);
        loop {
            let stack = next_with_moves(context, name, last, &mut screen).await?;
            *last = stack.with_context(|| format!("the stack {name} was removed"))?;
            if last.revision == revision {
                screen.show(&Vec::from_iter(last.services.iter().map(line)));
            }
            if is_deployed(last, revision)? {
                // A service may have failed without stopping the others.
                if !last.message.is_empty() {
                    output::note(format!("WARNING: {}", last.message));
                }
                return Ok("deployed");
            }
            if is_held(&last.services) {
                output::note("The deployment goes on after 'shoal service promote' or 'resume'.");
                return Ok("held");
            }
        }
    }
}

/// Waits for the state of a stack after the cursor `seen`, which is empty at first. Outlasts an
/// election and a restart of the daemon.
pub(super) async fn next(
    context: &Context,
    name: &str,
    seen: &str,
) -> anyhow::Result<Option<Stack>> {
    let seen = Some(seen).filter(|cursor| !cursor.is_empty());
    despite_outages(&format!("the stack {name}"), || {
        super::find(context, name, seen)
    })
    .await
}

/// Waits like [`next`], and meanwhile shows the moves of volumes, whose progress is no part of a stack's state.
async fn next_with_moves(
    context: &Context,
    name: &str,
    last: &Stack,
    screen: &mut Screen,
) -> anyhow::Result<Option<Stack>> {
    let mut changed = Box::pin(next(context, name, &last.cursor));
    loop {
        if let Ok(stack) = tokio::time::timeout(MOVE_POLL, &mut changed).await {
            return stack;
        }
        let moves = move_lines(context, "stack", name).await;
        screen.show(&Vec::from_iter(last.services.iter().map(line).chain(moves)));
    }
}

/// Returns whether a revision is deployed, or an error if it has ended in another way.
fn is_deployed(stack: &Stack, revision: u64) -> anyhow::Result<bool> {
    let name = &stack.name;
    match stack.state {
        StackState::Removing | StackState::Unmanaged => bail!("the stack {name} was removed"),
        _ if stack.revision != revision => bail!(
            "revision {} has replaced revision {revision}: see 'shoal stack history {name}'",
            stack.revision
        ),
        StackState::Failed => bail!(
            "revision {revision} of the stack {name} failed: {}",
            stack.message
        ),
        StackState::Deployed => Ok(true),
        StackState::Deploying | StackState::Superseded => Ok(false),
    }
}

/// Returns whether nothing advances until an operator promotes or resumes an update.
fn is_held(services: &[StackProgress]) -> bool {
    let advances = |one: &StackProgress| one.phase == StackPhase::Deploying && !one.is_held;
    services.iter().any(|one| one.is_held) && !services.iter().any(advances)
}

fn line(service: &StackProgress) -> Line {
    let tasks = format!("{}/{}", service.ready_tasks, service.desired_tasks);
    let phase = match service.phase {
        StackPhase::Waiting => "waiting".to_owned(),
        StackPhase::Deploying => format!("deploying {tasks}"),
        StackPhase::Done => format!("done {tasks}"),
        StackPhase::Failed => format!("failed {tasks}"),
    };
    let words = match service.message.lines().next() {
        None => phase,
        Some(reason) if service.phase == StackPhase::Waiting => reason.to_owned(),
        Some(reason) => format!("{phase}: {reason}"),
    };
    Line {
        label: service.name.clone(),
        words,
        bar: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(revision: u64, state: StackState) -> Result<bool, String> {
        let stack = Stack {
            revision,
            state,
            message: "exit 3".to_owned(),
            ..Stack::default()
        };
        is_deployed(&stack, 2).map_err(|error| error.to_string())
    }

    #[test]
    fn a_canary_ends_the_wait_once_no_other_service_advances() {
        let service = |phase, is_held| StackProgress {
            phase,
            is_held,
            ..StackProgress::default()
        };
        let canary = service(StackPhase::Deploying, true);
        let waiting = service(StackPhase::Waiting, false);
        assert!(is_held(&[canary.clone(), waiting.clone()]));
        assert!(!is_held(&[canary, service(StackPhase::Deploying, false)]));
        assert!(!is_held(&[waiting]));
    }

    #[test]
    fn only_the_awaited_revision_is_a_success() {
        assert_eq!(outcome(2, StackState::Deploying), Ok(false));
        assert_eq!(outcome(2, StackState::Deployed), Ok(true));
        for (revision, state, words) in [
            (2, StackState::Failed, "exit 3"),
            (2, StackState::Removing, "removed"),
            (3, StackState::Deployed, "replaced"),
        ] {
            assert!(outcome(revision, state).unwrap_err().contains(words));
        }
    }
}
