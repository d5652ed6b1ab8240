//! `shoal`, the only binary of the platform. The program name and the first argument select whether
//! the process is a container's shim or init, the network companion, the proxy of routes, the dashboard's
//! server, the daemon or a client command.

mod command;
mod daemon;
mod dashboard_server;
mod import_step;
mod machine_step;
mod registry;

use std::ffi::{OsStr, OsString};
use std::path::Path;

fn main() {
    std::process::exit(run(std::env::args_os().collect()));
}

/// Runs the part of the program that its name and first argument select, and returns the exit code.
/// At this point the process must have only one thread, because shims and inits fork.
fn run(arguments: Vec<OsString>) -> i32 {
    let program = arguments
        .first()
        .and_then(|program| Path::new(program).file_name());
    let is_named = |name: &str| program == Some(OsStr::new(name));
    match arguments.get(1..).unwrap_or_default() {
        rest if is_named("docker-init") => shoal_engine::shim::init_main(rest),
        [verb, rest @ ..] if verb == "shim" => shoal_engine::shim::main(rest),
        [verb, rest @ ..] if verb == "companion" => shoal_engine::companion::main(rest),
        [verb, rest @ ..] if verb == "proxy" => shoal_proxy::main(rest),
        [verb, host] if verb == dashboard_server::VERB => dashboard_server::main(host),
        // Scripts may start this binary under the name `dockerd`, as in `dockerd --data-root …`.
        rest if is_named("dockerd") => {
            let as_dockerd = format!("--{}", daemon::AS_DOCKERD);
            let daemon = ["shoal", "daemon", &as_dockerd].map(OsString::from);
            command::main(&[&daemon, rest].concat())
        }
        _ => command::main(&arguments),
    }
}
