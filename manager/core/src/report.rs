//! Tells users how the cluster is. Nothing here changes a service or a task.

pub mod diagnosis;
pub mod health;
pub mod incident;
pub mod problems;
