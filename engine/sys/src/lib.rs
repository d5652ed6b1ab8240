//! Safe wrappers for the Linux kernel interfaces that the container engine uses.
//!
//! Each module covers one kernel facility and offers only the functions that the engine needs. No
//! other crate of the workspace may contain `unsafe` code.
//!
//! Main types:
//! - [`fs::Directory`] opens files below a directory that a container controls, without following
//!   links out of the directory.
//! - [`mount::Overlay`] mounts the layers of an image as one file system.
//! - [`netns::Namespace`] and [`user_namespace::UserNamespace`] are handles of namespaces.
//! - [`netlink::NetlinkSocket`] changes links, addresses and routes. [`nft::Table`] changes
//!   firewall and NAT rules.
//! - [`process::SealedProgram`] starts the daemon's own program for shims.
//!
//! Begin reading with [`fs`]: its design notes explain why the engine reaches files of containers
//! only through directory handles. Functions return the errors of the system calls that their
//! documentation or name mentions.

pub mod cgroup;
pub mod datagram;
pub mod family;
pub mod fs;
pub mod ip;
pub mod memory;
pub mod mount;
pub mod mount_tree;
pub mod namespace;
pub mod netlink;
pub mod netns;
pub mod nft;
pub mod proc;
pub mod process;
pub mod pty;
pub mod scheduling;
pub mod signal;
pub mod socket;
pub mod tun;
pub mod user_namespace;
