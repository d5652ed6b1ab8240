//! The command `swarm ca`: shows and rotates the root certificate.

use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use shoal_api_types::{CaConfig, ExternalCa, RootRotation, RotationStep};
use shoal_cli_client::context::Context;
use shoal_cli_client::status_of;
use shoal_render::output;

use crate::parse::{csv, duration};

const POLL: Duration = Duration::from_millis(500);
/// Number of awaited nodes that the progress names.
const NAMED: usize = 5;

/// Display and rotate the root CA
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal swarm ca > root.pem
  shoal swarm ca --rotate
  shoal swarm ca --rotate --ca-cert root.pem --ca-key root-key.pem")]
pub(super) struct CaArgs {
    /// Replace the root; without --ca-cert, the managers create the new one
    #[arg(long)]
    rotate: bool,
    /// New root certificate in PEM format
    #[arg(long, value_name = "FILE")]
    ca_cert: Option<String>,
    /// Key of the new root in PEM format
    #[arg(long, value_name = "FILE", requires = "ca_cert")]
    ca_key: Option<String>,
    /// Server that signs for the new root (e.g., protocol=cfssl,url=https://…)
    #[arg(long, value_name = "SPEC", requires = "ca_cert")]
    external_ca: Vec<String>,
    /// Validity period for node certificates
    #[arg(long, value_name = "DURATION", value_parser = duration::nanoseconds)]
    cert_expiry: Option<i64>,
    /// Exit immediately instead of waiting for the end of the rotation
    #[arg(short, long)]
    detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
}

impl CaArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        if self.rotate {
            self.begin(context).await?;
            if self.detach {
                return Ok(());
            }
            self.wait(context).await?;
            if self.quiet {
                return Ok(());
            }
        } else if self.ca_cert.is_some() || self.cert_expiry.is_some() {
            anyhow::bail!("--ca-cert and --cert-expiry require the --rotate flag to update the CA");
        }

        let swarm = context.swarm().await?;
        if swarm.info.root_rotation_in_progress
            && !self.quiet
            && let Some(text) = progress(context).await?
        {
            output::note(text);
        }
        output::exact_line(swarm.info.tls_info.trust_root.trim_end())
    }

    async fn begin(&self, context: &Context) -> anyhow::Result<()> {
        let swarm = context.swarm().await?;
        let mut spec = swarm.info.spec.clone();
        let config = &mut spec.ca_config;
        match &self.ca_cert {
            Some(path) => config.signing_ca_cert = read_pem(path)?,
            None => config.force_rotate = config.force_rotate.saturating_add(1),
        }
        if let Some(path) = &self.ca_key {
            config.signing_ca_key = read_pem(path)?;
        }
        if let Some(expiry) = self.cert_expiry {
            config.node_cert_expiry = expiry;
        }
        // Only the flags decide who signs for the new root.
        config.external_cas.clear();
        set_external(config, &self.external_ca)?;

        context.update_swarm(&swarm, spec)?.done().await
    }

    async fn wait(&self, context: &Context) -> anyhow::Result<()> {
        let mut shown = String::new();
        while let Some(text) = progress(context).await? {
            if !self.quiet && text != shown {
                output::note(&text);
                shown = text;
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }
}

/// Returns a line about the running rotation; `None` if there is none.
async fn progress(context: &Context) -> anyhow::Result<Option<String>> {
    let rotation = context.client.get("/shoal/v1/root-rotation").decode().await;
    match rotation {
        Ok(rotation) => Ok(describe(&rotation)),
        // dockerd lacks the route.
        Err(error) if status_of(&error) == Some(404) => {
            let is_running = context.swarm().await?.info.root_rotation_in_progress;
            Ok(is_running.then(|| "rotating the root".to_owned()))
        }
        Err(error) => Err(error),
    }
}

fn describe(rotation: &RootRotation) -> Option<String> {
    let waiting = &rotation.waiting;
    let step = match rotation.step {
        RotationStep::Trust => "step 1 of 3, trusting the new root",
        RotationStep::Renew => "step 2 of 3, renewing certificates",
        RotationStep::Done if waiting.is_empty() => return None,
        RotationStep::Done => "step 3 of 3, dropping the old root",
    };
    Some(match waiting.len() {
        0 => step.to_owned(),
        1..=NAMED => format!("{step}: waiting for {}", waiting.join(", ")),
        all => format!(
            "{step}: waiting for {} and {} more",
            waiting[..NAMED].join(", "),
            all - NAMED
        ),
    })
}

/// The API would take an empty file for an absent flag.
fn read_pem(path: &str) -> anyhow::Result<String> {
    let bytes = std::fs::read(path).with_context(|| format!("cannot read {path}"))?;
    let text = shoal_proto::syntax::text::decode_unchecked(&bytes);
    anyhow::ensure!(text.contains("-----BEGIN "), "{path} is not in PEM format");
    Ok(shoal_proto::syntax::text::mend_pem(&text))
}

/// Replaces the external CAs of a spec, unless there is no flag.
pub(super) fn set_external(config: &mut CaConfig, flags: &[String]) -> anyhow::Result<()> {
    if !flags.is_empty() {
        let servers = flags.iter().map(|flag| external_ca(flag));
        config.external_cas = servers.collect::<anyhow::Result<_>>()?;
    }
    Ok(())
}

fn external_ca(flag: &str) -> anyhow::Result<ExternalCa> {
    let mut authority = ExternalCa::default();
    for (key, value) in csv::pairs(flag).map_err(anyhow::Error::msg)? {
        let value =
            value.with_context(|| format!("invalid field '{key}' must be a key=value pair"))?;
        match key.as_str() {
            "protocol" => authority.protocol = value,
            "url" => authority.url = value,
            "cacert" => authority.ca_cert = read_pem(&value)?,
            _ => drop(authority.options.insert(key, value)),
        }
    }

    if authority.protocol.is_empty() || authority.url.is_empty() {
        anyhow::bail!("the external-ca option needs a protocol= and a url= parameter");
    }

    Ok(authority)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::typed;

    #[test]
    fn external_authorities() {
        assert_eq!(
            external_ca("protocol=cfssl,url=https://ca,profile=node").unwrap(),
            typed(
                json!({"Protocol": "cfssl", "URL": "https://ca", "Options": {"profile": "node"}})
            )
        );
        assert!(external_ca("protocol=cfssl").is_err());
    }

    #[test]
    fn the_progress_names_a_few_nodes_and_ends_with_the_last_one() {
        let line = |step, count| {
            describe(&RootRotation {
                step,
                waiting: vec!["w".to_owned(); count],
            })
        };
        assert!(
            line(RotationStep::Trust, 7)
                .unwrap()
                .ends_with("for w, w, w, w, w and 2 more")
        );
        assert!(line(RotationStep::Renew, 0).is_some());
        assert!(line(RotationStep::Done, 1).is_some());
        assert_eq!(line(RotationStep::Done, 0), None);
    }
}
