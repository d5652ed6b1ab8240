//! Applies the flags for the cluster's settings, and reads the key files of the image policy.

use shoal_api_types::Labels;
use shoal_proto::extension::images::{KEYS, MAX_SEVERITY, OR, POLICY, REGISTRIES};

use crate::commands::image::key::read_public;

pub(super) fn apply(given: &Labels, labels: &mut Labels) -> anyhow::Result<()> {
    labels.extend(given.clone());
    if let Some(files) = given.get(KEYS) {
        let keys: anyhow::Result<Vec<_>> = files.split(',').map(read_group).collect();
        labels.insert(KEYS.to_owned(), keys?.join(","));
    }

    let is_given = |label: &str| given.get(label).is_some_and(|value| !value.is_empty());
    let sets_rule = [REGISTRIES, KEYS, MAX_SEVERITY].into_iter().any(is_given);
    if sets_rule && labels.get(POLICY).is_none_or(|mode| mode == "off") {
        eprintln!("WARNING: the rules have no effect until you set --image-policy warn or refuse");
    }
    Ok(())
}

fn read_group(files: &str) -> anyhow::Result<String> {
    let mut keys = Vec::new();
    for file in files.split(OR).filter(|file| !file.is_empty()) {
        keys.push(read_public(file.as_ref())?.to_base64());
    }
    Ok(keys.join(OR))
}
