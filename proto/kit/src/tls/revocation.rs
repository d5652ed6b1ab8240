//! Ends connections whose certificate is from a root that this node no longer trusts. Otherwise the thief of a root's
//! key could keep a connection through the rotation of that root.

use std::io;
use std::sync::Arc;

use rustls_pki_types::CertificateDer;
use tokio::sync::watch;

use crate::identity::{NodeIdentity, verify_origin};

#[derive(Debug)]
pub(super) struct Revocation {
    identity: Arc<NodeIdentity>,
    generations: watch::Receiver<u64>,
}

impl Revocation {
    /// Call this before the handshake takes its credentials, so that no change is missed.
    pub(super) fn watch(identity: &Arc<NodeIdentity>) -> Self {
        Self {
            identity: Arc::clone(identity),
            generations: identity.generations(),
        }
    }

    /// Verifies the peer's chain again if the credentials of this node have changed.
    pub(super) fn check(&mut self, chain: &[CertificateDer<'_>]) -> io::Result<()> {
        if !matches!(self.generations.has_changed(), Ok(true)) {
            return Ok(());
        }

        self.generations.mark_unchanged();
        let roots = Arc::clone(&self.identity.current().roots);
        verify_origin(chain, roots).map_err(|error| {
            self.generations.mark_changed();
            io::Error::new(io::ErrorKind::PermissionDenied, error)
        })
    }
}
