//! The `system obey-firewall` command.

use clap::Args;
use shoal_api_types::PortExemption;
use shoal_cli_client::context::Context;
use shoal_render::output;

const PATH: &str = "/shoal/v1/ports/exemption";

/// Let this machine's firewall decide about the ports from before an upgrade or import
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal system obey-firewall --dry-run")]
pub(super) struct ObeyFirewallArgs {
    /// Only print these ports, and the rules that would keep them open
    #[arg(long)]
    dry_run: bool,
}

impl ObeyFirewallArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let PortExemption { ports, rules } = context.client.get(PATH).decode().await?;
        let ports = ports.join(", ");
        if ports.is_empty() {
            return output::line("No published port is exempt from the firewall.");
        }

        if self.dry_run {
            output::line(format!("These ports are exempt from the firewall: {ports}"))?;
            output::line("To end this, run the command without --dry-run.")?;
        } else {
            context.client.delete(PATH).done().await?;
            output::line(format!(
                "The firewall now decides about these ports: {ports}"
            ))?;
        }

        if rules.is_empty() {
            return Ok(());
        }
        output::line(format!(
            "These rules open them for everybody:\n  {}",
            rules.join("\n  ")
        ))
    }
}
