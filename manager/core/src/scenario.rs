//! Tests of all planners together: each starts with a request or a failure and checks the reaction
//! of the cluster.

mod alone;
mod attachment;
mod deployment;
mod diagnosis;
mod disk_pressure;
mod global;
mod growth;
mod hosts;
mod interruptions;
mod job;
mod known_volumes;
mod listening;
mod moves;
mod named;
mod network;
mod node;
mod node_local;
mod placement;
mod port_options;
mod privileges;
mod property;
mod removal;
mod replicated;
mod requests;
mod restart;
mod rollout;
mod routes;
mod settings;
mod silence;
mod standby;
mod stop_delay;
mod subnets;
mod update;
mod volume_troubles;
mod volumes;
