//! The command line without the daemon, for laptops and CI on Linux and macOS. It is installed as `shoal`.
//!
//! It uses no crate that needs Linux, which `tests/src/manifests.rs` checks.

use shoal_cli::{Grammar, Own};
use shoal_render::output;
use tokio::runtime::Builder;

/// Commands that only the whole program has.
const OF_SERVERS: [&str; 3] = ["daemon", "lab", "registry"];

/// `deploy/release` sets both variables. A build from source has no address, and so never downloads by itself.
const OWN: Own = match (
    option_env!("SHOAL_RELEASE_ADDRESS"),
    option_env!("SHOAL_RELEASE_DIGESTS"),
) {
    (Some(address), Some(digests)) => Own::Published { address, digests },
    _ => Own::Unknown,
};

fn main() {
    std::process::exit(run());
}

fn run() -> i32 {
    let arguments = Vec::from_iter(std::env::args_os());
    let verb = arguments.get(1).and_then(|verb| verb.to_str());
    if let Some(verb) = verb.filter(|verb| OF_SERVERS.contains(verb)) {
        output::note(format!(
            "This is Shoal's client, which lacks the command '{verb}'. 'shoal machine add' installs the whole program \
             on servers."
        ));
        return 1;
    }

    let grammar = Grammar::with(|command| command.version(env!("SHOAL_RELEASE"))).of_release(OWN);
    match grammar.parse(&arguments) {
        Ok(matches) => shoal_cli::block_on(Builder::new_current_thread(), grammar.run(&matches)),
        Err(code) => code,
    }
}
