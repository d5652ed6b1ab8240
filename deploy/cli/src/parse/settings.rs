//! The flags of the settings that Docker lacks, derived from the rows in `shoal_proto::extension`.
//! The flag `--NAME` sets the label `shoal.NAME`, and the daemon checks the value.

use std::marker::PhantomData;

use clap::builder::{BoolValueParser, TypedValueParser as _};
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, value_parser};
use shoal_api_types::Labels;
use shoal_proto::extension::{Extended, Extension, Flag};
use shoal_proto::syntax::csv;

use crate::parse::duration;

/// The flags for the settings of a spec of the type `S`.
#[derive(Debug, Clone, Default)]
pub(crate) struct SettingFlags<S> {
    /// The label of each given flag.
    pub(crate) given: Labels,
    spec: PhantomData<S>,
}

impl<S: Extended> Args for SettingFlags<S> {
    fn augment_args(command: Command) -> Command {
        S::GROUPS.iter().fold(command, |command, group| {
            let flags = group.rows.iter().filter_map(flag);
            command.args(flags.map(|flag| flag.help_heading(group.heading)))
        })
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<S: Extended> FromArgMatches for SettingFlags<S> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let rows = S::extensions().filter(|row| row.flag != Flag::None);
        let given = rows.filter_map(|row| label(row, matches)).collect();
        Ok(Self {
            given,
            spec: PhantomData,
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.given.extend(Self::from_arg_matches(matches)?.given);
        Ok(())
    }
}

/// Returns the flag of a row. Its id is the label, and its values are strings.
fn flag<S>(row: &Extension<S>) -> Option<Arg> {
    let name = row.label.trim_start_matches("shoal.");
    let flag = Arg::new(row.label).long(name).help(help(row));
    let flag = flag.action(ArgAction::Set);
    Some(match row.flag {
        Flag::Text(value) => flag.value_name(value),
        Flag::Choice(value, choices) => flag.value_name(value).value_parser(choices.to_vec()),
        Flag::List(value) | Flag::Commas(value) => flag.value_name(value).action(ArgAction::Append),
        Flag::Switch => flag
            .value_name("BOOL")
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true")
            .value_parser(BoolValueParser::new().map(|is_on| is_on.to_string())),
        Flag::Duration => flag
            .value_name("DURATION")
            .value_parser(|text: &str| duration::with_days(text).map(duration::show)),
        Flag::Port => flag
            .value_name("PORT")
            .value_parser(value_parser!(u16).map(|port| port.to_string())),
        Flag::None => return None,
    })
}

fn help<S>(row: &Extension<S>) -> String {
    let Extension { help, default, .. } = *row;
    match row.flag {
        Flag::Choice(_, choices) => {
            format!(
                r#"{help} ("{}") (default "{default}")"#,
                choices.join(r#"", ""#)
            )
        }
        _ if matches!(default, "none" | "false") => help.to_owned(),
        _ => format!("{help} (default {default})"),
    }
}

/// Returns the label of a row with its value; `None` if the flag is not given.
fn label<S>(row: &Extension<S>, matches: &ArgMatches) -> Option<(String, String)> {
    let values = Vec::from_iter(matches.get_many::<String>(row.label)?.cloned());
    let value = match row.flag {
        Flag::List(_) => csv::line(&values),
        _ => values.join(","),
    };
    Some((row.label.to_owned(), value))
}

#[cfg(test)]
mod tests;
