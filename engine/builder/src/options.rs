//! [`BuilderOptions`], which each part of the builder reads when it opens.

use std::path::PathBuf;
use std::sync::Arc;

use shoal_kit::clock::Clock;

/// Options of the builder.
#[derive(Debug, Clone)]
pub struct BuilderOptions {
    /// Folder for the cache, the history and build contexts: `<data root>/build`.
    pub root: PathBuf,
    pub clock: Arc<dyn Clock>,
}
