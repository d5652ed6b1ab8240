//! The cluster's rules for the images of new services and containers.

use serde::{Deserialize, Serialize};
use strum::EnumString;

use super::vulnerability::{Exception, Severity};

/// The consequence for an image that breaks a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, EnumString)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Enforcement {
    #[default]
    Off,
    Warn,
    Refuse,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct ImagePolicy {
    pub enforcement: Enforcement,
    /// Allowed registries as `HOST[:PORT][/PATH]`, and [`Self::LOCAL`]. An empty list allows all.
    pub registries: Vec<String>,
    /// An image needs a signature by one key of each group. A key is the base64 of its PEM file.
    pub keys: Vec<Vec<String>>,
    /// `None` if images are not scanned.
    pub max_severity: Option<Severity>,
    pub exceptions: Vec<Exception>,
}

impl ImagePolicy {
    /// Stands among the registries for images that were built or loaded on a node.
    pub const LOCAL: &str = "local";

    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub fn has_rules(&self) -> bool {
        !self.registries.is_empty() || !self.keys.is_empty() || self.max_severity.is_some()
    }

    pub fn is_active(&self) -> bool {
        self.enforcement != Enforcement::Off && self.has_rules()
    }
}
