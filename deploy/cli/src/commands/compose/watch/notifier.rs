//! Waits until something may have changed in a set of folders.

#[cfg(target_os = "linux")]
mod inotify;

use std::io;
use std::path::Path;
use std::time::Duration;

const POLL: Duration = Duration::from_millis(500);

pub(super) enum Notifier {
    #[cfg(target_os = "linux")]
    Events(inotify::Events),
    Timer,
}

impl Notifier {
    pub(super) fn new() -> io::Result<Self> {
        // Network file systems, and the drives of Windows in WSL, send no events.
        #[cfg(target_os = "linux")]
        if std::env::var_os("SHOAL_WATCH_POLL").is_none_or(|value| value != "1") {
            return inotify::Events::new().map(Self::Events);
        }
        Ok(Self::Timer)
    }

    /// Watches the entries of a folder. Adding a folder again has no effect.
    pub(super) fn add(&self, folder: &Path) -> anyhow::Result<()> {
        match (self, folder) {
            #[cfg(target_os = "linux")]
            (Self::Events(events), folder) => events.add(folder),
            (Self::Timer, _) => Ok(()),
        }
    }

    pub(super) async fn changed(&self) -> io::Result<()> {
        match self {
            #[cfg(target_os = "linux")]
            Self::Events(events) => events.changed().await,
            Self::Timer => {
                tokio::time::sleep(POLL).await;
                Ok(())
            }
        }
    }
}
