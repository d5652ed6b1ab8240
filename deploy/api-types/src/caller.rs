//! The answer to `GET /shoal/v1/whoami`.

use serde::{Deserialize, Serialize};
use shoal_proto::object::UserRole;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct WhoAmI {
    /// The name of a user, `unix:UID`, `cert:COMMON_NAME` or `tcp:anonymous`.
    pub name: String,
    pub role: UserRole,
    /// The stacks of a deployer; empty for the other roles.
    pub stacks: Vec<String>,
}
