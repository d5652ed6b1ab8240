//! Keeps two admins from upgrading a cluster at the same time.
//!
//! ## Design notes
//! The lock is a file lock on each manager's machine, because it has to work while the cluster does not. It ends with
//! the client's connection, so the run after a killed one need not wait. It also expires if the client falls silent.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use shoal_cli_client::ssh::shell::Session;
use shoal_provision::layout::CLIENT_LOCK;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _};

use super::machine::Machine;

/// Holds the file `$1` for as long as a line arrives each minute.
const HOLD: &str = r#"exec 9>"$1"; flock --wait 3 9 || exit; echo held; while timeout 60 sh -c 'read -r line'; do :; done"#;
const RENEWAL: Duration = Duration::from_secs(10);

pub(super) struct Locks(Vec<Session>);

impl Locks {
    /// All clients lock the machines in the same order, so one of two gets all locks.
    pub(super) async fn take<'a>(
        managers: impl Iterator<Item = &'a Machine<'a>>,
    ) -> anyhow::Result<Self> {
        let mut sessions = Vec::new();
        for machine in managers {
            let session = machine
                .shell
                .start(&["sh", "-c", HOLD, "sh", CLIENT_LOCK])
                .await;
            let mut session = session.with_context(|| format!("cannot lock {}", machine.name()))?;
            let mut answer = String::new();
            session.output.read_line(&mut answer).await?;
            ensure!(
                answer.trim() == "held",
                "another 'shoal swarm upgrade' is running; the lock of one that is cut off ends after a minute"
            );
            sessions.push(session);
        }
        Ok(Self(sessions))
    }

    pub(super) async fn keep_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            if let Ok(result) = tokio::time::timeout(RENEWAL, &mut work).await {
                return result;
            }
            for session in &mut self.0 {
                // A machine that reboots loses its lock, and the others keep theirs.
                let _ = session.input.write_all(b"\n").await;
            }
        }
    }
}
