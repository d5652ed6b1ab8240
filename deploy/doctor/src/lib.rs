//! Checks of a host and of a cluster.
