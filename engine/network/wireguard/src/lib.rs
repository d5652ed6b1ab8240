//! WireGuard for kernels that lack it. A [`Device`] turns the packets of a TUN device into encrypted
//! datagrams, and back. The caller does all reading and writing.
//!
//! ## Design notes
//! - Handshakes, encryption, timers and the protection against replays are those of the crate
//!   `gotatun`. Its own device is not used, because it passes single packets between tasks.
//! - System calls and the kernel's network stack cost more than encryption. So packets cross the border
//!   to the kernel in batches: `segment` cuts large TCP packets, and `batch` joins datagrams.
//! - All work for each packet is in this crate, so that debug builds can optimise it alone.

mod batch;
mod checksum;
mod device;
mod header;
mod key;
mod peer;
pub mod plan;
mod segment;

pub use batch::{Output, Path};
pub use device::Device;
pub use header::HEADER_BYTES;
pub use key::{PrivateKey, PublicKey};
