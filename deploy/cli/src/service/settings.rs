//! Flags for the settings that Docker lacks. The flag `--NAME` sets the service's label `shoal.NAME`,
//! and the daemon checks the value.

use clap::Args;
use shoal_api_types::Labels;
use shoal_proto::extension;

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct SettingFlags {
    /// Keep tasks on the nodes that have their volumes (default preferred)
    #[arg(long, value_parser = ["preferred", "required", "none"], value_name = "AFFINITY")]
    volume_affinity: Option<String>,
}

impl SettingFlags {
    /// Sets the label of each given flag. An empty value removes the label.
    pub(super) fn apply(&self, labels: &mut Labels) {
        let mut set = |label: &str, value: Option<&str>| match value {
            None => {}
            Some("") => drop(labels.remove(label)),
            Some(value) => drop(labels.insert(label.to_owned(), value.to_owned())),
        };

        set(extension::VOLUME_AFFINITY, self.volume_affinity.as_deref());
    }
}
