//! Routes of the cluster and its objects, and their conversions.

pub(crate) mod access;
pub(crate) mod alone;
pub(crate) mod backups;
pub(crate) mod cluster;
pub(crate) mod convert;
pub(crate) mod find;
mod gate;
pub(crate) mod http_routes;
pub(crate) mod info;
pub(crate) mod jobs;
pub(crate) mod join_tokens;
pub(crate) mod logs;
pub(crate) mod managers;
pub(crate) mod networks;
pub(crate) mod nodes;
pub(crate) mod payloads;
pub(crate) mod problems;
pub(crate) mod rollouts;
pub(crate) mod services;
pub(crate) mod sessions;
pub(crate) mod stacks;
pub(crate) mod summary;
pub(crate) mod task_events;
pub(crate) mod tasks;
pub(crate) mod users;
pub(crate) mod volumes;
pub(crate) mod why;

#[cfg(test)]
mod convert_tests;
#[cfg(test)]
pub(crate) mod test_store;

pub(crate) use shoal_api_types as model;
