//! The `service scale` command.

use anyhow::bail;
use clap::Args;
use shoal_api_types::ServiceSpec;
use shoal_cli_client::context::Context;
use shoal_render::output;

use super::progress::OldTasks;
use super::update::send;

/// Scale one or multiple replicated services
#[derive(Debug, Clone, Args)]
#[command(after_help = "Example:
  shoal service scale web=8 worker=20")]
pub(crate) struct ScaleArgs {
    /// Exit immediately instead of waiting for the services to converge
    #[arg(short, long)]
    detach: bool,
    /// Services with their new numbers of tasks
    #[arg(required = true, value_name = "SERVICE=REPLICAS", value_parser = replicas)]
    services: Vec<(String, u64)>,
}

fn replicas(text: &str) -> Result<(String, u64), String> {
    let invalid =
        || format!("invalid scale specifier '{text}' (expected service=number, for example web=5)");
    let (name, number) = text
        .split_once('=')
        .filter(|(name, _)| !name.is_empty())
        .ok_or_else(invalid)?;
    Ok((name.to_owned(), number.parse().map_err(|_| invalid())?))
}

impl ScaleArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let mut failures = shoal_render::exit::Failures::default();
        let mut scaled = Vec::new();
        for (name, replicas) in &self.services {
            if let Some(awaited) = failures.keep(scale(context, name, *replicas, self.detach).await)
            {
                output::line(format!("{name} scaled to {replicas}"))?;
                scaled.extend(awaited.map(|awaited| (name, awaited)));
            }
        }

        if !self.detach {
            for (name, (id, old)) in scaled {
                if self.services.len() > 1 {
                    output::line(format!("{name}:"))?;
                }
                failures.keep(super::progress::wait(context, &id, &old, false).await);
            }
        }

        failures.finish()
    }
}

/// Returns the id and the former tasks of the service; `None` if there is nothing to wait for.
async fn scale(
    context: &Context,
    name: &str,
    replicas: u64,
    detach: bool,
) -> anyhow::Result<Option<(String, OldTasks)>> {
    let service = context.service(name).await?;
    let body = scaled(&service.spec, name, replicas)?;
    let is_paused = service.update_state().ends_with("paused");
    let old = OldTasks::of(context, &service, &body, detach).await?;
    // An unchanged spec would take up a failed update.
    if body.mode != service.spec.mode || !is_paused {
        send(context, &service, body, Default::default()).await?;
    }
    // The new replicas of a paused update get the old spec, so the service cannot converge.
    if let Some(status) = service.update_status.as_ref().filter(|_| is_paused) {
        output::note(format!("WARNING: {name}: {}", status.message));
        return Ok(None);
    }
    Ok(Some((service.id.clone(), old)))
}

pub(super) fn scaled(spec: &ServiceSpec, name: &str, replicas: u64) -> anyhow::Result<ServiceSpec> {
    let mut body = spec.clone();
    let Some(count) = super::spec::replicas(&mut body.mode) else {
        bail!("{name}: scale can only be used with replicated or replicated-job mode");
    };
    *count = Some(replicas);
    Ok(body)
}
