//! The member `Files` of a create request, which Docker's API does not have.

use serde::{Deserialize, Serialize};

/// A secret or config of a plain container, which is mounted read-only with this owner and mode.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct OwnFile {
    /// Absolute path in the container.
    pub path: String,
    #[serde(rename = "UID")]
    pub uid: u32,
    #[serde(rename = "GID")]
    pub gid: u32,
    pub mode: u32,
    /// `None` selects a copy of the file that the request binds to `path`.
    pub content: Option<String>,
}

impl std::fmt::Debug for OwnFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OwnFile")
            .field("path", &self.path)
            .finish_non_exhaustive()
    }
}
