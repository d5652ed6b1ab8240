//! Live tests with real daemons, containers and networks. The hosts are network namespaces on this
//! machine, and the tests control them with the docker CLI.

#![expect(
    clippy::too_many_lines,
    reason = "a live test runs many steps on one lab, because a lab takes seconds to start"
)]

mod advisories;
mod alone;
mod any_task;
mod api;
mod attach;
mod attest;
mod audit;
mod autolock;
mod backups;
mod bandwidth;
mod build;
mod build_sources;
mod cache;
mod cache_mounts;
mod calm;
mod certificates;
mod chaos;
mod client_address;
mod cluster_ipv6;
mod compose;
mod conform;
mod contexts;
mod copies;
mod daemon;
mod damaged;
mod dashboard;
mod database;
mod debug;
mod disk_pressure;
mod doctor;
mod encryption;
mod engine;
mod exchange;
mod growth;
mod grpc;
mod heartbeats;
mod host_networks;
mod hostile;
mod import;
mod inspect;
mod jobs;
mod killed;
mod logs;
mod machines;
mod macvlan;
mod manual;
mod memory;
mod mesh;
mod moved;
mod package;
mod parity;
mod platforms;
mod policy;
mod problems;
mod projects;
mod prometheus;
mod recovery;
mod refuse;
mod registry;
mod remap;
mod repair;
mod request_decisions;
mod requests;
mod roles;
mod rollouts;
mod roots;
mod route_views;
mod routes;
mod sent_images;
mod service;
mod shop;
mod signatures;
mod software;
mod stacks;
mod stopped;
mod survive;
mod upgrade;
mod users;
mod volumes;
mod why;
