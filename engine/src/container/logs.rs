//! A container's log: its destination, its files, and the stream for `docker logs`.

pub(crate) mod file_watch;
pub(crate) mod log_metadata;
pub mod log_reader;
pub(crate) mod log_source;
pub(crate) mod log_stream;
