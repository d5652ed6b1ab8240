//! The `stack plan` command.

use clap::Args;
use serde_json::json;
use shoal_api_types::{StackAction, StackChange, StackPlan};
use shoal_cli_client::context::Context;
use shoal_render::listing::{Listing, Row, row};
use shoal_render::output;

use super::deploy::{RequestFlags, built_services};
use super::send::{self, BuilderFlag};

const LISTING: Listing = Listing {
    headers: &[
        ("Action", "ACTION"),
        ("Kind", "KIND"),
        ("Name", "NAME"),
        ("Details", "DETAILS"),
    ],
    table: "{{.Action}}\t{{.Kind}}\t{{.Name}}\t{{.Details}}",
    quiet: "{{.Name}}",
};

/// Show what a deployment would create, change, restart and remove
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal stack plan -c compose.yaml --prune shop")]
pub(super) struct PlanArgs {
    #[command(flatten)]
    request: RequestFlags,
    /// Build the images first, so that the plan covers changes of their sources
    #[arg(long)]
    build: bool,
    #[command(flatten)]
    builder: BuilderFlag,
    /// Format output: table, json, or a Go template
    #[arg(long)]
    format: Option<String>,
}

impl PlanArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let (project, mut request) = self.request.prepare(context).await?;
        let built = built_services(&project).join(", ");
        if self.build {
            let building = self.builder.build(context, &project, &mut request, false);
            building.await?;
        } else if !built.is_empty() {
            output::note(format!(
                "Without --build, the plan omits changes in the sources of {built}."
            ));
            send::keep_sent(context, &project.name, &mut request).await?;
        }

        let call = context.client.post(super::path(&project.name) + "/plan");
        let answer = call.body(json!(request)).decode().await;
        let plan: StackPlan = super::explained(context, answer).await?;
        output::warnings(&plan.warnings);

        let rows = Vec::from_iter(plan.changes.iter().filter_map(change_row));
        if rows.is_empty() && self.format.is_none() {
            return output::line("No changes.");
        }
        LISTING.print(self.format.as_deref(), false, rows)
    }
}

/// Returns `None` for an object that needs no attention.
fn change_row(change: &StackChange) -> Option<Row> {
    let action = match change.action {
        StackAction::Unchanged if change.unplaced_tasks == 0 => return None,
        StackAction::Unchanged | StackAction::Orphan => "keep",
        StackAction::Create => "create",
        StackAction::Change => "change",
        StackAction::Restart => "restart",
        StackAction::Replace => "replace",
        StackAction::Remove => "remove",
    };

    let mut details = vec![change.fields.join(", ")];
    if change.action == StackAction::Orphan {
        details.push("not in the files, or in an inactive profile".to_owned());
    }
    details.push(match change.unplaced_tasks {
        0 => change.message.clone(),
        1 => format!("no room for 1 task: {}", change.message),
        count => format!("no room for {count} tasks: {}", change.message),
    });
    details.retain(|text| !text.is_empty());

    Some(row([
        ("Action", action.to_owned()),
        ("Kind", change.kind.clone()),
        ("Name", change.name.clone()),
        ("Details", details.join("; ")),
    ]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unchanged_service_is_shown_only_if_it_lacks_room() {
        let mut change = StackChange::default();
        assert_eq!(change_row(&change), None);

        change.unplaced_tasks = 2;
        change.message = "no suitable node".to_owned();
        let shown = change_row(&change).unwrap();
        assert_eq!(shown["Details"], "no room for 2 tasks: no suitable node");
    }
}
