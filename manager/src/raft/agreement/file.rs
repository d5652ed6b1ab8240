//! Keeps the known differences over a restart. The file exists only after a difference.

use std::io;
use std::path::Path;

use shoal_kit::blocking;
use shoal_kit::identity::write_private;
use shoal_proto::codec;
use shoal_proto::error::chain;

use super::Differing;
use crate::inner::Inner;

const NAME: &str = "differences";

/// Reads the file in the raft folder. The other side knows the differences, too, so damage prevents no start.
pub(crate) fn load(directory: &Path) -> Differing {
    let bytes = std::fs::read(directory.join(NAME));
    let read = bytes.and_then(|bytes| codec::decode(&bytes).map_err(io::Error::other));
    read.unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!(%error, "cannot read the file `raft/{NAME}`");
        }
        Differing::new()
    })
}

/// Logs and stores each change of the differences.
pub(super) async fn follow(inner: &Inner) {
    let mut views = inner.raft.views();
    let mut stored = Differing::new();
    while views
        .wait_for(|view| view.agreement.differing != stored)
        .await
        .is_ok()
    {
        stored = inner.raft.view().agreement.differing;
        let nodes = inner.nodes_of(&Vec::from_iter(stored.keys().copied()));
        for node in nodes {
            let manager = inner.store().node_name(node);
            tracing::error!(
                manager,
                "another manager has a different state: run `shoal doctor`"
            );
        }

        let path = inner.options.raft_dir().join(NAME);
        let bytes = codec::encode(&stored);
        if let Ok(Err(error)) = blocking::run(move || write_private(&path, &bytes)).await {
            tracing::warn!(error = chain(&error), "cannot store which managers differ");
        }
    }
}
