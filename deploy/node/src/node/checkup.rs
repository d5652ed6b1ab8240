//! The facts about a member that `shoal doctor` checks.
//!
//! ## Design notes
//! Each manager keeps the time of its last backup in a file. In the store, the time would make each backup a write,
//! and need a new level.

use std::net::SocketAddr;
use std::path::Path;

use shoal_kit::blocking;
use shoal_kit::identity::{CertificateSubject, write_private};
use shoal_proto::error::{Failure, chain};
use shoal_proto::object::host_network::IMAGE_PORT;
use shoal_proto::time::Timestamp;

use super::Node;
use super::folder::has_raft_data;
use crate::node_file::NodeFile;

const LAST_BACKUP: &str = "last-backup";

impl Node {
    /// Returns the TCP addresses on which the node with this folder will listen.
    pub fn stored_listeners(data_dir: &Path) -> Result<Vec<SocketAddr>, Failure> {
        let Some(NodeFile { listen_addr, .. }) = NodeFile::read(data_dir)? else {
            return Ok(Vec::new());
        };
        let mut addrs = vec![SocketAddr::new(listen_addr.ip(), IMAGE_PORT)];
        addrs.extend(has_raft_data(data_dir).then_some(listen_addr));
        Ok(addrs)
    }

    /// Returns `None` unless the node runs as a member.
    pub fn certificate(&self) -> Option<CertificateSubject> {
        Some(self.member()?.identity().current().subject.clone())
    }

    /// Returns whether the node has a session with a manager.
    pub fn has_session(&self) -> bool {
        self.member()
            .is_some_and(|member| member.session().connected)
    }

    /// Returns the time of this node's last backup; `None` if no readable record proves one. Blocks.
    pub fn last_backup(&self) -> Option<Timestamp> {
        let text = std::fs::read_to_string(self.shared.options.data_dir.join(LAST_BACKUP));
        Timestamp::parse(text.ok()?.trim()).ok()
    }

    pub(super) async fn do_note_backup(&self) {
        let options = &self.shared.options;
        let path = options.data_dir.join(LAST_BACKUP);
        let line = format!("{}\n", options.clock.now());

        let written = blocking::run(move || write_private(&path, line.as_bytes())).await;
        if let Ok(Err(error)) = written {
            tracing::warn!(
                error = chain(&error),
                "cannot record the time of the backup"
            );
        }
    }
}
