//! Tells users how the cluster is. Nothing here changes a service or a task.
//!
//! [`trouble`] finds the faults that need a person. [`problems`], [`health`], [`diagnosis`], [`doctor`] and [`metrics`]
//! are its views. [`incident`] turns changes into events.

pub mod boot;
pub mod diagnosis;
pub mod doctor;
pub mod health;
pub mod incident;
pub mod metrics;
pub mod problems;
pub mod trouble;
