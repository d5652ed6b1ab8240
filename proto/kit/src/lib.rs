//! Async building blocks that managers, agents and engines share. They know nothing about services
//! or tasks.
//!
//! They include the clock, entropy, back-off, the identity of a node, TLS, join tokens, and the merge of logs by time.

pub mod backoff;
pub mod blocking;
pub mod byte_stream;
pub mod ca_client;
pub mod call_format;
pub mod clock;
pub mod entropy;
pub mod folder_format;
pub mod identity;
pub mod join_token;
pub mod merge;
pub mod reason;
pub mod silence;
pub mod tls;
pub mod transport;
pub mod unlock_key;

#[cfg(test)]
mod test_ca;
