//! The proxy that serves the routes of services, and the daemon's client for it.
//!
//! The daemon starts `<program> proxy --dir <folder>`, opens the listening sockets, and sends them
//! with whole tables. The process has no privileges, and goes on with its last table while the
//! daemon restarts.
//!
//! A request passes `server` (connections, TLS), `request` (matching, `guard`, rewriting, retries)
//! and `target` (connections to one task, perhaps through the `hop`). `readiness` answers the checks of
//! load balancers. All bounds are in [`limits`].
//!
//! Routes come from `manager/core/src/dispatch/routes.rs`, through `deploy/executor/src/network/routes.rs`.
//!
//! ## Design notes
//! - Each worker thread has its own runtime and its own connections to tasks, so a request never
//!   changes threads. The main thread accepts connections and deals them out.
//! - A daemon with another program starts a new process with the same sockets, and retires the old
//!   one. A retired process accepts nothing, and ends with its last connection. Until then it gets
//!   each table, because the address of a task that has left can soon belong to another container.
//! - Each process has its own control socket in the folder. The daemon finds retired processes
//!   there even after its own restart, or after a crash of their successor.
//! - Only the proxy reads requests from the internet, and it does not have the node's key.

mod access_log;
mod client;
mod early_answer;
mod guard;
mod hop;
pub mod limits;
mod meter;
mod process;
mod protocol;
mod readiness;
mod request;
mod routing;
mod server;
mod sticky;
mod table;
mod target;
#[cfg(test)]
mod tests;
mod tls;

pub use client::{Options, Proxy};
pub use process::confine::drop_privileges;
pub use process::main;
pub use request::check::check_request;
pub use server::proxy_protocol::check_proxy_header;
pub use sticky::check_cookie;
pub use table::{Backend, Keys, Place, Ports, Service, Table, Wanted};
