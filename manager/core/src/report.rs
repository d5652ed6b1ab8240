//! Tells users how the cluster is. Nothing here changes a service or a task.
//!
//! [`trouble`] finds the faults that need a person. [`problems`], [`health`], [`diagnosis`], [`doctor`] and [`metrics`]
//! are its views. [`incident`] turns changes into events.
//!
//! ## Where to begin
//! - A fault is found, and named in each view: `report/trouble.rs` and `report/trouble/kind.rs`.
//! - A service or a node is rated: `report/health.rs`.
//! - A problem is listed, and a receiver hears of it: `report/problems.rs`, then `manager/src/duty/problems.rs` and
//!   `manager/src/duty/deliveries.rs`.
//! - A user asks why a service fails: `report/diagnosis.rs`, served by `deploy/api/src/swarm/why.rs`.

pub mod boot;
pub mod diagnosis;
pub mod doctor;
pub mod health;
pub mod incident;
pub mod metrics;
pub mod problems;
pub mod trouble;
