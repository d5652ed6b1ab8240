//! The scope of each command.

use clap::ArgMatches;
use shoal_cli_client::Scope;

/// Commands with a scope, separated by commas. A subcommand's entry precedes that of its parent.
/// Commands without an entry concern the cluster.
const COMMANDS: [(Scope, &str); 4] = [
    (Scope::Report, "problems"),
    (Scope::Cluster, "problems mute, problems unmute"),
    (
        Scope::Engine,
        "build, builder, cp, diff, doctor, events, exec, export, history, image, images, import, \
         info, inspect, load, login, logs, manifest, port, ps, pull, push, save, search, stats, \
         system, tag, top, version, container cp, container diff, container exec, \
         container export, container inspect, container logs, container ls, container port, \
         container stats, container top",
    ),
    (
        Scope::FirstManager,
        "attach, checkpoint, commit, compose, container, create, kill, pause, rename, restart, rm, \
         rmi, run, start, stop, unpause, update, wait, builder prune, image prune, image rm, \
         network connect, network create, network disconnect, network prune, network rm, \
         swarm init, swarm join, swarm leave, swarm reconnect, \
         swarm restore, swarm unlock, system obey-firewall, system prune, \
         volume create, volume prune, volume rm",
    ),
];

/// Returns the scope of the command in the program's arguments.
pub(crate) fn of(matches: &ArgMatches) -> Scope {
    let Some((command, inner)) = matches.subcommand() else {
        return Scope::Cluster;
    };
    let subcommand = inner.subcommand_name();

    subcommand
        .and_then(|subcommand| listed(&format!("{command} {subcommand}")))
        .or_else(|| listed(command))
        .unwrap_or(Scope::Cluster)
}

fn listed(command: &str) -> Option<Scope> {
    let has_command = |names: &str| names.split(", ").any(|name| name == command);
    let found = COMMANDS.into_iter().find(|(_, names)| has_command(names));
    found.map(|(scope, _)| scope)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Grammar;

    #[test]
    fn every_listed_command_exists() {
        let program = Grammar::default().command();
        for name in COMMANDS.iter().flat_map(|(_, names)| names.split(", ")) {
            let mut words = name.split(' ');
            let found = words.try_fold(&program, |command, word| command.find_subcommand(word));
            let last_word = name.rsplit(' ').next();
            assert_eq!(found.map(clap::Command::get_name), last_word, "{name}");
        }
    }

    #[test]
    fn subcommands_and_their_aliases_have_scopes_of_their_own() {
        for (line, scope) in [
            ("service rm web", Scope::Cluster),
            ("swarm join-token worker", Scope::Cluster),
            ("problems", Scope::Report),
            ("problems mute disk:w1", Scope::Cluster),
            ("swarm leave --force", Scope::FirstManager),
            ("container list", Scope::Engine),
            ("container remove web", Scope::FirstManager),
            ("image ls", Scope::Engine),
            ("image remove web", Scope::FirstManager),
            ("compose up", Scope::FirstManager),
        ] {
            let words = ["shoal"].into_iter().chain(line.split(' '));
            let arguments = Vec::from_iter(words.map(Into::into));
            let matches = Grammar::default().parse(&arguments).unwrap();
            assert_eq!(of(&matches), scope, "{line}");
        }
    }
}
