//! The command `backup accept`, which `service update` also sends when its flags end a protection.

use clap::Args;
use shoal_cli_client::context::Context;
use shoal_cli_client::{Request, escape, unless_missing};
use shoal_proto::spec::Cover;
use shoal_render::{human, output};

/// Accept that a service has lost its protection, has unsaved data, or has lost writes
#[derive(Debug, Args)]
#[command(
    after_help = "This ends the problems about backups or standby copies that have ceased, about empty and anonymous
volumes, about binds that are not saved, and about a failover. It deletes nothing.

Example:
  shoal service why shop_db
  shoal backup accept shop_db"
)]
pub(super) struct AcceptArgs {
    /// Service name or ID
    service: String,
}

fn request<'a>(context: &'a Context, service: &str) -> Request<'a> {
    let path = format!("/shoal/v1/services/{}/accept", escape(service));
    context.client.post(path)
}

impl AcceptArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let accepted: Vec<String> = request(context, &self.service).list().await?;
        if accepted.is_empty() {
            return output::line(format!("{} has nothing to accept.", self.service));
        }

        let mut lines = accepted.iter().map(|detail| human::printable(detail));
        lines.try_for_each(|detail| output::line(format!("Accepted: {detail}")))
    }
}

/// Tells the cluster that a protection has ended on request.
pub(crate) async fn confirm_end(
    context: &Context,
    service: &str,
    ended: Cover,
) -> anyhow::Result<()> {
    if ended == Cover::default() {
        return Ok(());
    }

    let request = request(context, service)
        .query_if("backups", ended.backups)
        .query_if("copies", ended.copies);
    unless_missing(request.done().await).map(drop)
}
