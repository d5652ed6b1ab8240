//! The command `swarm ca`: shows and rotates the root certificate.

use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use serde_json::{Value, json};
use shoal_api_types::{RootRotation, RotationStep};

use crate::client::status_of;
use crate::context::Context;
use crate::look::{Look as _, object_at, set, set_list, set_some};
use crate::output;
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

        let swarm = context.client.fetch("/swarm").await?;
        if swarm.truth("RootRotationInProgress")
            && !self.quiet
            && let Some(text) = progress(context).await?
        {
            output::note(text);
        }
        output::line(swarm.text("TLSInfo.TrustRoot").trim_end())
    }

    async fn begin(&self, context: &Context) -> anyhow::Result<()> {
        let swarm = context.client.fetch("/swarm").await?;
        let mut spec = swarm.at("Spec").clone();
        for (member, path) in [
            ("CAConfig.SigningCACert", &self.ca_cert),
            ("CAConfig.SigningCAKey", &self.ca_key),
        ] {
            set_some(
                &mut spec,
                member,
                path.as_deref().map(read_pem).transpose()?,
            );
        }
        if self.ca_cert.is_none() {
            set(
                &mut spec,
                "CAConfig.ForceRotate",
                swarm.number("Spec.CAConfig.ForceRotate").saturating_add(1),
            );
        }
        set_some(&mut spec, "CAConfig.NodeCertExpiry", self.cert_expiry);
        // Only the flags decide who signs for the new root.
        object_at(&mut spec, "CAConfig").remove("ExternalCAs");
        set_external(&mut spec, &self.external_ca)?;

        let request = context.client.post("/swarm/update");
        request
            .query("version", swarm.number("Version.Index"))
            .body(spec)
            .done()
            .await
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
            let is_running = context
                .client
                .fetch("/swarm")
                .await?
                .truth("RootRotationInProgress");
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
    let text = shoal_proto::text::read(path).with_context(|| format!("cannot read {path}"))?;
    anyhow::ensure!(text.contains("-----BEGIN "), "{path} is not in PEM format");
    Ok(text)
}

/// Replaces the external CAs of a spec, unless there is no flag.
pub(super) fn set_external(spec: &mut Value, flags: &[String]) -> anyhow::Result<()> {
    let servers = flags.iter().map(|flag| external_ca(flag));
    set_list(
        spec,
        "CAConfig.ExternalCAs",
        servers.collect::<anyhow::Result<Vec<_>>>()?,
    );
    Ok(())
}

fn external_ca(flag: &str) -> anyhow::Result<Value> {
    let mut authority = json!({"Options": {}});
    for (key, value) in csv::pairs(flag).map_err(anyhow::Error::msg)? {
        let value =
            value.with_context(|| format!("invalid field '{key}' must be a key=value pair"))?;
        match key.as_str() {
            "protocol" => set(&mut authority, "Protocol", value),
            "url" => set(&mut authority, "URL", value),
            "cacert" => set(&mut authority, "CACert", read_pem(&value)?),
            _ => object_at(&mut authority, "Options")
                .insert(key, Value::from(value))
                .map_or((), drop),
        }
    }

    if authority.text("Protocol").is_empty() || authority.text("URL").is_empty() {
        anyhow::bail!("the external-ca option needs a protocol= and a url= parameter");
    }

    Ok(authority)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn external_authorities() {
        assert_eq!(
            external_ca("protocol=cfssl,url=https://ca,profile=node").unwrap(),
            json!({"Protocol": "cfssl", "URL": "https://ca", "Options": {"profile": "node"}})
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
