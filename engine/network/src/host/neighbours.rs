//! Raises the limits of the kernel's neighbour tables, of IPv4 and of IPv6.
//!
//! All network namespaces share one table, so N containers that call each other need N * N entries. By default the
//! kernel allows 1,024, and drops the packets for further neighbours.

use std::io;

use shoal_engine_sys::netns;

/// The limits of dockerd, in entries. The highest comes first, so that the limits are in order after each step.
const LIMITS: [(&str, u64); 3] = [
    ("gc_thresh3", 65_536),
    ("gc_thresh2", 49_152),
    ("gc_thresh1", 8_192),
];

/// Raises each limit that is too low. A failure is only logged, because small hosts work with the defaults.
pub(crate) fn raise_limits() {
    let of =
        |family| LIMITS.map(|(name, wanted)| (format!("{family}/neigh/default/{name}"), wanted));
    for (name, wanted) in ["ipv4", "ipv6"].into_iter().flat_map(of) {
        match raise(&name, wanted) {
            // Only the machine's first network namespace has these settings.
            Err(error) if error.kind() != io::ErrorKind::NotFound => tracing::warn!(
                %error,
                "cannot enlarge the kernel's neighbour table, so connections between many containers may fail: \
                 run 'sysctl net.{}={wanted}' on the machine",
                name.replace('/', ".")
            ),
            _ => {}
        }
    }
}

fn raise(name: &str, wanted: u64) -> io::Result<()> {
    let present: u64 = netns::read_setting(name)?
        .parse()
        .map_err(io::Error::other)?;
    if present < wanted {
        netns::write_setting(name, &wanted.to_string())?;
        tracing::info!(
            name,
            from = present,
            to = wanted,
            "raised a limit of the neighbour table"
        );
    }
    Ok(())
}
