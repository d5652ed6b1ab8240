//! The flags for the cluster's image policy.

use clap::Args;
use shoal_api_types::ClusterSpec;
use shoal_proto::extension::images::{EXCEPTIONS, KEYS, MAX_SEVERITY, OR, POLICY, REGISTRIES};

use super::set_label;
use crate::image::key::read_public;

#[derive(Debug, Clone, Default, Args)]
pub(super) struct PolicyFlags {
    /// Vulnerabilities that the image policy accepts up to a day
    #[arg(long, value_name = "ID=YYYY-MM-DD,…", value_delimiter = ',')]
    image_exceptions: Vec<String>,
    /// Public keys that must all have signed an image; of FILE:FILE, one is enough
    #[arg(long, value_name = "FILE,…", value_delimiter = ',')]
    image_keys: Vec<String>,
    /// Highest severity of vulnerabilities that an image may have (e.g., "medium")
    #[arg(long, value_name = "SEVERITY")]
    image_max_severity: Option<String>,
    /// Consequence for an image that breaks a rule ("off", "warn", "refuse") (default "off")
    #[arg(long, value_name = "MODE", value_parser = ["off", "warn", "refuse"])]
    image_policy: Option<String>,
    /// Registries that images may come from; "local" allows built and loaded images
    #[arg(long, value_name = "HOST[/PATH],…", value_delimiter = ',')]
    image_registries: Vec<String>,
}

impl PolicyFlags {
    pub(super) fn apply(&self, spec: &mut ClusterSpec) -> anyhow::Result<()> {
        let list = |items: &[String]| (!items.is_empty()).then(|| items.join(","));
        let keys = self.image_keys.iter().map(|group| read_group(group));
        let keys = keys.collect::<anyhow::Result<Vec<_>>>()?;

        let rules = [
            (REGISTRIES, list(&self.image_registries)),
            (KEYS, list(&keys)),
            (MAX_SEVERITY, self.image_max_severity.clone()),
        ];
        let sets_rule = rules
            .iter()
            .flat_map(|(_, value)| value)
            .any(|value| !value.is_empty());
        for (label, value) in rules {
            set_label(spec, label, value);
        }
        set_label(spec, EXCEPTIONS, list(&self.image_exceptions));
        set_label(spec, POLICY, self.image_policy.clone());

        if sets_rule && spec.labels.get(POLICY).is_none_or(|mode| mode == "off") {
            eprintln!(
                "WARNING: the rules have no effect until you set --image-policy warn or refuse"
            );
        }
        Ok(())
    }
}

fn read_group(files: &str) -> anyhow::Result<String> {
    let mut keys = Vec::new();
    for file in files.split(OR).filter(|file| !file.is_empty()) {
        keys.push(read_public(file.as_ref())?.to_base64());
    }
    Ok(keys.join(OR))
}
