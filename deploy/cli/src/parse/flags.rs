//! Makes clap parse flags as docker's command line does: `--detach=false` for switches, values that
//! begin with a hyphen (`--memory-swap -1`), and combined short flags (`-it`).

use clap::builder::BoolishValueParser;
use clap::{Arg, ArgAction, Command};

/// Kinds of switches beyond the plain one, for use in `#[arg(...)]`.
pub(crate) trait Switch {
    /// Takes `--flag`, `--flag=true` and `--flag=false`. The field is `None` without the flag.
    fn true_or_false(self) -> Self;

    /// Is on unless the user gives `--flag=false`.
    fn on_by_default(self) -> Self;
}

impl Switch for Arg {
    fn true_or_false(self) -> Self {
        self.action(ArgAction::Set)
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true")
            .value_name("BOOL")
    }

    fn on_by_default(self) -> Self {
        self.true_or_false().default_value("true")
    }
}

/// Applies docker's parsing rules to a command and all its subcommands. The result is used for
/// parsing only. Help is printed from the original command, which shows switches without a value.
pub(crate) fn adapt(command: Command) -> Command {
    command.mut_args(adapt_argument).mut_subcommands(adapt)
}

fn adapt_argument(argument: Arg) -> Arg {
    if argument.is_positional() {
        return argument;
    }

    match argument.get_action() {
        ArgAction::SetTrue => argument
            .action(ArgAction::Set)
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true")
            .default_value("false")
            .value_parser(BoolishValueParser::new()),
        ArgAction::Set
            if argument
                .get_num_args()
                .is_some_and(|count| count.min_values() == 0) =>
        {
            argument
        }
        ArgAction::Set | ArgAction::Append => argument.allow_hyphen_values(true),
        _ => argument,
    }
}

/// Prepares a command for printing its help. The lists of possible values are hidden, because the
/// descriptions of the flags contain the values.
pub(crate) fn for_help(command: Command) -> Command {
    let tidy = |argument: Arg| match argument.get_action() {
        ArgAction::Set | ArgAction::Append if !argument.is_positional() => {
            argument.hide_possible_values(true)
        }
        _ => argument,
    };
    command.mut_args(tidy).mut_subcommands(for_help)
}
