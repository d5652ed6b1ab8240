//! Tests of containers on a real kernel. They need root, and run in a network namespace of their
//! own with a busybox image.
//!
//! The engine starts this program again as the shim of each container (`<program> shim ...`) and as
//! the network companion, so the standard test harness cannot be used.

#![expect(
    clippy::unwrap_used,
    reason = "these are tests, although they do not use the standard harness"
)]
#![expect(
    clippy::too_many_lines,
    reason = "a live test runs many steps on the same containers"
)]

mod container {
    pub(crate) mod attack;
    pub(crate) mod bench;
    pub(crate) mod builds;
    pub(crate) mod chaos;
    pub(crate) mod checks;
    pub(crate) mod cluster;
    pub(crate) mod combinations;
    pub(crate) mod companion;
    pub(crate) mod connections;
    pub(crate) mod dockerfiles;
    pub(crate) mod fields;
    pub(crate) mod files;
    pub(crate) mod graphs;
    pub(crate) mod habits;
    pub(crate) mod harness;
    pub(crate) mod hooks;
    pub(crate) mod life;
    pub(crate) mod limits;
    pub(crate) mod logging;
    pub(crate) mod mounts;
    pub(crate) mod neighbour;
    pub(crate) mod options;
    pub(crate) mod remap;
    pub(crate) mod restore;
    pub(crate) mod sessions;
    pub(crate) mod tunnel;
}

use std::process::ExitCode;

fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args_os().collect();
    if arguments.get(1).is_some_and(|word| word == "shim") {
        let code = shoal_engine::shim::main(&arguments[2..]);
        return ExitCode::from(u8::try_from(code).unwrap_or(1));
    }
    if arguments.get(1).is_some_and(|word| word == "companion") {
        let code = shoal_engine::companion::main(&arguments[2..]);
        return ExitCode::from(u8::try_from(code).unwrap_or(1));
    }
    if arguments.get(1).is_some_and(|word| word == "daemon") {
        return container::chaos::daemon(&arguments[2..]);
    }
    if arguments
        .first()
        .is_some_and(|name| name == "/sbin/docker-init")
    {
        let code = shoal_engine::shim::init_main(&arguments[1..]);
        return ExitCode::from(u8::try_from(code).unwrap_or(1));
    }
    container::harness::run()
}
