//! Command line of the binary: the commands of the API client, `daemon` and `lab`.

use std::ffi::OsString;

use clap::{ArgMatches, FromArgMatches as _, Subcommand};
use shoal_cli::{Grammar, Own};
use shoal_lab::LabArgs;
use tokio::runtime::Builder;

use crate::daemon::{self, DaemonOptions};
use crate::import_step::ImportStepArgs;
use crate::machine_step::StepArgs;
use crate::registry::RegistryArgs;

/// Commands that run in this process instead of calling the API.
#[derive(Debug, Subcommand)]
enum Local {
    /// Run a node: engine, agent, manager and API
    #[command(after_help = "To create a cluster, run 'shoal swarm init' afterwards.

Example:
  shoal daemon
  shoal daemon --data-root /srv/shoal -H unix:///run/shoal/shoal.sock -H tcp://127.0.0.1:2375")]
    Daemon(Box<DaemonOptions>),
    #[command(hide = true)]
    ImportStep(ImportStepArgs),
    Lab(LabArgs),
    #[command(hide = true)]
    MachineStep(StepArgs),
    Registry(Box<RegistryArgs>),
}

fn grammar() -> Grammar {
    Grammar::with(|command| Local::augment_subcommands(command).version(env!("SHOAL_RELEASE")))
        .of_release(Own::Program)
        .examining(|socket, flags| Box::pin(daemon::doctor::without_daemon(socket, flags)))
}

/// Runs the command line and returns the exit code of the process.
pub(crate) fn main(arguments: &[OsString]) -> i32 {
    let grammar = grammar();
    let matches = match grammar.parse(arguments) {
        Ok(matches) => matches,
        Err(code) => return code,
    };
    let is_busy = match matches.subcommand() {
        Some(("lab", lab)) => lab.subcommand_name() == Some("agents"),
        other => matches!(other, Some(("daemon" | "registry", _))),
    };
    // A server answers many requests at once and needs several threads, as do many simulated agents.
    // A client command needs only one.
    let builder = if is_busy {
        Builder::new_multi_thread()
    } else {
        Builder::new_current_thread()
    };
    shoal_cli::block_on(builder, run(grammar, &matches))
}

async fn run(grammar: Grammar, matches: &ArgMatches) -> i32 {
    if !matches.subcommand_name().is_some_and(Local::has_subcommand) {
        return grammar.run(matches).await;
    }
    match Local::from_arg_matches(matches) {
        Ok(Local::Daemon(options)) => shoal_cli::exit_code(daemon::run(*options).await),
        Ok(Local::Registry(args)) => shoal_cli::exit_code(args.run().await),
        Ok(Local::MachineStep(args)) => shoal_cli::exit_code(args.run().await),
        Ok(Local::ImportStep(args)) => shoal_cli::exit_code(args.run().await),
        Ok(Local::Lab(args)) => shoal_cli::exit_code(args.run().await),
        Err(error) => shoal_cli::print(&error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_is_the_second_word_and_the_commit_follows() {
        let line = grammar().command().render_version();
        let mut words = line.split_whitespace();
        assert_eq!(words.nth(1), Some(env!("CARGO_PKG_VERSION")));
        let commit = words.next().unwrap_or("()");
        assert_eq!(commit, concat!("(", env!("SHOAL_GIT_COMMIT"), ")"));
    }

    #[test]
    fn the_help_names_each_visible_command() {
        let mut command = grammar().command_for_help();
        let help = command.render_help().to_string();
        // A command begins a line, or stands in the list of short forms.
        let (groups, rest) = help.split_once("Short forms").unwrap();
        let rows = groups
            .lines()
            .filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
        let short_forms = rest.lines().nth(1).unwrap().trim().split(", ");
        let named = Vec::from_iter(rows.chain(short_forms));

        for child in command.get_subcommands().filter(|one| !one.is_hide_set()) {
            assert!(named.contains(&child.get_name()), "the help omits {child}");
        }
    }

    #[test]
    fn the_whole_grammar_is_consistent_and_explained() {
        fn check(path: &str, command: &clap::Command) {
            let path = format!("{path} {}", command.get_name());
            assert!(command.get_about().is_some(), "{path} has no purpose");
            let help = command.get_after_help().map(ToString::to_string);
            let has_example = help.is_some_and(|help| help.contains("Example"));
            assert!(
                has_example || command.has_subcommands(),
                "{path} has no example"
            );
            command
                .get_subcommands()
                .for_each(|child| check(&path, child));
        }
        let command = Local::augment_subcommands(clap::Command::new("shoal"));
        command.clone().debug_assert();
        command
            .get_subcommands()
            .for_each(|child| check("shoal", child));
        let data_root = |command: &clap::Command| {
            command
                .get_arguments()
                .any(|argument| argument.get_long() == Some("data-root"))
        };
        assert!(command.find_subcommand("daemon").is_some_and(data_root));
    }
}
