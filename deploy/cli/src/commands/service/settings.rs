//! Applies the flags for a service's settings. Reads seccomp profiles, and merges the scopes of ports.

use clap::Args;
use shoal_api_types::Labels;
use shoal_proto::extension::backups::{BACKUP, VOLUME_COPIES};
use shoal_proto::extension::host::SECURITY_OPT;
use shoal_proto::extension::ports::{PUBLISH_ON, lifted_ports, merge_publish_on};
use shoal_proto::spec::{Cover, ServiceSpec};

use crate::commands::container::body::security_option;
use crate::parse::settings::SettingFlags;

#[derive(Debug, Clone, Default, Args)]
#[command(mut_arg(SECURITY_OPT, |flag| flag.value_parser(with_profile)))]
pub(crate) struct ServiceSettings {
    #[command(flatten)]
    flags: SettingFlags<ServiceSpec>,
}

fn with_profile(option: &str) -> Result<String, String> {
    security_option(option).map_err(|error| format!("{error:#}"))
}

impl ServiceSettings {
    /// Returns the protection that the flags turn off.
    pub(super) fn ended(&self) -> Cover {
        let is_off = |wanted: &str, is_none: fn(&str) -> bool| {
            let mut given = self.flags.given.iter();
            given.any(|(label, value)| label == wanted && is_none(value))
        };
        Cover {
            backups: is_off(BACKUP, str::is_empty),
            copies: is_off(VOLUME_COPIES, |value| matches!(value.trim(), "" | "0")),
        }
    }

    /// Returns the words for the ports that the flags open on all addresses.
    pub(super) fn lifted_ports(&self) -> Vec<String> {
        let given = self
            .flags
            .given
            .iter()
            .filter(|(label, _)| label.as_str() == PUBLISH_ON);
        given
            .flat_map(|(_, value)| lifted_ports(value))
            .map(str::to_owned)
            .collect()
    }

    /// Sets the label of each given flag. An empty value removes the label.
    pub(super) fn apply(&self, labels: &mut Labels) {
        for (label, given) in &self.flags.given {
            let present = labels.remove(label).unwrap_or_default();
            let value = match label.as_str() {
                PUBLISH_ON => merge_publish_on(&present, given),
                _ => given.clone(),
            };
            if !value.is_empty() {
                labels.insert(label.clone(), value);
            }
        }
    }
}
