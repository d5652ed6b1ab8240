//! Types of secrets and configs, which have the same members.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use shoal_model::go_json::Folded;

use super::{Driver, Labels, ObjectMeta};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Payload {
    #[serde(rename = "ID")]
    pub id: String,
    #[serde(flatten)]
    pub meta: ObjectMeta,
    pub spec: PayloadSpec,
}

#[serde_with::apply(Option => #[serde(skip_serializing_if = "Option::is_none")])]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PayloadSpec {
    pub name: String,
    pub labels: Labels,
    /// Data in base64. Absent in responses about secrets.
    pub data: Option<String>,
    pub driver: Option<Value>,
    pub templating: Option<Driver>,
}

impl PayloadSpec {
    /// Returns the name of a secret's driver, which only dockerd supports.
    pub fn driver_name(&self) -> Option<String> {
        let driver = Driver::deserialize(Folded::new(self.driver.clone()?));
        Some(driver.ok()?.name)
    }
}
