//! Lets half-closed TCP connections last as long as open ones.
//!
//! A client may close its sending side, and wait long for the answer. The kernel forgets such a connection after a
//! minute, and with it the translation of a virtual address or a published port.

use std::io;

use shoal_engine_sys::netns::{self, Namespace};

const HALF_CLOSED: &str = "netfilter/nf_conntrack_tcp_timeout_close_wait";
const OPEN: &str = "netfilter/nf_conntrack_tcp_timeout_established";
/// The kernel's default in seconds. Any other value is a user's choice, and stays.
const DEFAULT: &str = "60";

/// A failure is only logged, because few programs close half of a connection.
pub(crate) fn keep(namespace: &Namespace) {
    match namespace.enter(raise).and_then(|raised| raised) {
        // The settings appear with the first rule that tracks connections.
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::debug!(%error, "half-closed connections will end after a minute");
        }
        _ => {}
    }
}

fn raise() -> io::Result<()> {
    if netns::read_setting(HALF_CLOSED)? == DEFAULT {
        netns::write_setting(HALF_CLOSED, &netns::read_setting(OPEN)?)?;
    }
    Ok(())
}
