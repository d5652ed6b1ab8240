//! The instructions, each with its arguments.

use std::collections::BTreeMap;

use super::flags::{Flags, Value};
use super::near::nearest;
use super::{command, heredoc, words};
use crate::ast::{Copy, Healthcheck, Heredoc, Instruction, Kind, Mount, Pair, Run};
use crate::values;

pub(super) const NAMES: [&str; 18] = [
    "ADD",
    "ARG",
    "CMD",
    "COPY",
    "ENTRYPOINT",
    "ENV",
    "EXPOSE",
    "FROM",
    "HEALTHCHECK",
    "LABEL",
    "MAINTAINER",
    "ONBUILD",
    "RUN",
    "SHELL",
    "STOPSIGNAL",
    "USER",
    "VOLUME",
    "WORKDIR",
];

const COPY_FLAGS: &[(&str, Value)] = &[
    ("from", Value::Text),
    ("chown", Value::Text),
    ("chmod", Value::Text),
    ("link", Value::Switch),
    ("parents", Value::Switch),
    ("exclude", Value::List),
];

const ADD_FLAGS: &[(&str, Value)] = &[
    ("chown", Value::Text),
    ("chmod", Value::Text),
    ("link", Value::Switch),
    ("exclude", Value::List),
    ("checksum", Value::Text),
    ("keep-git-dir", Value::Switch),
    ("unpack", Value::Switch),
];

const RUN_FLAGS: &[(&str, Value)] = &[
    ("mount", Value::List),
    ("network", Value::Text),
    ("security", Value::Text),
    ("device", Value::List),
];

const HEALTHCHECK_FLAGS: &[(&str, Value)] = &[
    ("interval", Value::Text),
    ("timeout", Value::Text),
    ("start-period", Value::Text),
    ("start-interval", Value::Text),
    ("retries", Value::Text),
];

/// Parses an instruction that stands in one line. Its place in the file is not set.
pub(super) fn parse(
    text: &str,
    heredocs: Vec<Heredoc>,
    escape: char,
) -> Result<Instruction, String> {
    let (word, rest) = words::first(text);
    let name = word.to_ascii_uppercase();
    if !NAMES.contains(&name.as_str()) {
        let near = nearest(word, NAMES).map(|near| format!(" (did you mean {near}?)"));
        return Err(format!(
            "unknown instruction: {word}{}",
            near.unwrap_or_default()
        ));
    }

    let (given, arguments) = words::flags(rest);
    let known = match name.as_str() {
        "COPY" => COPY_FLAGS,
        "ADD" => ADD_FLAGS,
        "RUN" => RUN_FLAGS,
        "HEALTHCHECK" => HEALTHCHECK_FLAGS,
        "FROM" => &[("platform", Value::Text)],
        _ => &[],
    };
    // The options behind `ONBUILD` are those of its trigger.
    let flags = match name.as_str() {
        "ONBUILD" => Flags::default(),
        _ => Flags::new(given, known)?,
    };

    let kind = match name.as_str() {
        "ONBUILD" => on_build(rest, heredocs, escape)?,
        "RUN" => run(arguments, &flags, heredocs)?,
        "COPY" | "ADD" => copy(&name, arguments, &flags, heredocs)?,
        "HEALTHCHECK" => healthcheck(arguments, &flags)?,
        "CMD" => Kind::Cmd(command::parse(arguments)?),
        "ENTRYPOINT" => Kind::Entrypoint(command::parse(arguments)?),
        _ if arguments.is_empty() => return Err(missing_arguments(&name)),
        "FROM" => from(arguments, &flags)?,
        "ARG" => arg(arguments, escape)?,
        "ENV" => {
            let (pairs, is_old_form) = pairs(&name, arguments, escape)?;
            Kind::Env { pairs, is_old_form }
        }
        "LABEL" => {
            let (pairs, is_old_form) = pairs(&name, arguments, escape)?;
            Kind::Label { pairs, is_old_form }
        }
        "SHELL" => match words::list(arguments) {
            Some(words) => match words? {
                words if words.is_empty() => return Err(missing_arguments(&name)),
                words => Kind::Shell(words),
            },
            None => return Err("SHELL requires the arguments to be in JSON form".to_owned()),
        },
        "WORKDIR" => Kind::Workdir(arguments.to_owned()),
        "USER" => Kind::User(arguments.to_owned()),
        "STOPSIGNAL" => Kind::StopSignal(arguments.to_owned()),
        "MAINTAINER" => Kind::Maintainer(arguments.to_owned()),
        "VOLUME" => volume(arguments)?,
        _ => Kind::Expose(arguments.split_whitespace().map(str::to_owned).collect()),
    };

    Ok(Instruction {
        lines: (1, 1),
        word: word.to_owned(),
        original: text.trim().to_owned(),
        comments: Vec::new(),
        has_empty_line: false,
        kind,
    })
}

fn missing_arguments(name: &str) -> String {
    match name {
        "FROM" => "FROM requires either one or three arguments".to_owned(),
        "USER" | "WORKDIR" | "STOPSIGNAL" | "MAINTAINER" => {
            format!("{name} requires exactly one argument")
        }
        _ => format!("{name} requires at least one argument"),
    }
}

fn from(arguments: &str, flags: &Flags) -> Result<Kind, String> {
    let words: Vec<&str> = arguments.split_whitespace().collect();
    let name = match words.as_slice() {
        [_] => None,
        [_, word, name] if word.eq_ignore_ascii_case("as") => Some(name.to_lowercase()),
        _ => return Err("FROM requires either one or three arguments".to_owned()),
    };
    if let Some(name) = &name
        && !is_stage_name(name)
    {
        return Err(format!(
            "invalid name for build stage: {:?}, name can't start with a number or contain symbols",
            words[2]
        ));
    }

    Ok(Kind::From {
        image: words[0].to_owned(),
        name,
        platform: flags.text("platform"),
    })
}

fn is_stage_name(name: &str) -> bool {
    name.starts_with(|letter: char| letter.is_ascii_lowercase())
        && name.chars().all(|letter| {
            letter.is_ascii_lowercase() || letter.is_ascii_digit() || "-_.".contains(letter)
        })
}

fn arg(arguments: &str, escape: char) -> Result<Kind, String> {
    let pairs =
        words::quoted(arguments, escape)
            .into_iter()
            .map(|word| match word.split_once('=') {
                Some(("", _)) => Err("ARG names can not be blank".to_owned()),
                Some((name, value)) => Ok(Pair {
                    name: name.to_owned(),
                    value: Some(value.to_owned()),
                }),
                None => Ok(Pair {
                    name: word,
                    value: None,
                }),
            });
    pairs.collect::<Result<_, _>>().map(Kind::Arg)
}

/// Parses `name=value name="a value"`, or the old form `name a value`, which sets one name.
fn pairs(name: &str, arguments: &str, escape: char) -> Result<(Vec<Pair>, bool), String> {
    let words = words::quoted(arguments, escape);
    if words.first().is_some_and(|word| !word.contains('=')) {
        let (key, value) = words::first(arguments);
        if value.is_empty() {
            return Err(format!("{name} must have two arguments"));
        }
        let pair = Pair {
            name: key.to_owned(),
            value: Some(value.to_owned()),
        };
        return Ok((vec![pair], true));
    }

    let pairs = words.iter().map(|word| {
        let (key, value) = word.split_once('=').ok_or_else(|| {
            format!("Syntax error - can't find = in {word:?}. Must be of the form: name=value")
        })?;
        if key.is_empty() {
            return Err(format!("{name} names can not be blank"));
        }
        Ok(Pair {
            name: key.to_owned(),
            value: Some(value.to_owned()),
        })
    });
    Ok((pairs.collect::<Result<_, _>>()?, false))
}

fn run(arguments: &str, flags: &Flags, heredocs: Vec<Heredoc>) -> Result<Kind, String> {
    let mounts = flags.all("mount");
    Ok(Kind::Run(Run {
        command: command::run(arguments)?,
        heredocs,
        mounts: mounts.iter().map(|text| mount(text)).collect(),
        network: flags.text("network"),
        security: flags.text("security"),
        devices: flags.all("device"),
    }))
}

fn mount(text: &str) -> Mount {
    let options = text.split(',').map(|field| match field.split_once('=') {
        Some((name, value)) => Pair {
            name: name.to_lowercase(),
            value: Some(value.to_owned()),
        },
        None => Pair {
            name: field.to_lowercase(),
            value: None,
        },
    });
    Mount {
        options: options.collect(),
    }
}

fn copy(
    name: &str,
    arguments: &str,
    flags: &Flags,
    heredocs: Vec<Heredoc>,
) -> Result<Kind, String> {
    let mut words = words::paths(arguments)?;
    if !heredocs.is_empty() {
        words = heredoc::join_marks(words);
    }
    let target = words.pop().filter(|_| !words.is_empty()).ok_or_else(|| {
        format!(
            "{name} requires at least two arguments, but only one was provided. Destination could not be \
             determined"
        )
    })?;
    if !heredocs.is_empty() {
        if heredoc::head(&target).is_some() {
            return Err(format!("{name} cannot accept a heredoc as a destination"));
        }
        words.retain(|word| heredoc::head(word).is_none());
    }

    let copy = Copy {
        sources: words,
        heredocs,
        target,
        from: flags.text("from"),
        owner: flags.text("chown"),
        mode: flags.text("chmod"),
        link: flags.switch("link") == Some(true),
        parents: flags.switch("parents") == Some(true),
        exclude: flags.all("exclude"),
        checksum: flags.text("checksum"),
        keep_git_dir: flags.switch("keep-git-dir") == Some(true),
        unpack: flags.switch("unpack"),
    };
    Ok(match name {
        "ADD" => Kind::Add(copy),
        _ => Kind::Copy(copy),
    })
}

fn volume(arguments: &str) -> Result<Kind, String> {
    let words = words::paths(arguments)?;
    if words.is_empty() {
        return Err(missing_arguments("VOLUME"));
    }
    if words.iter().any(|word| word.trim().is_empty()) {
        return Err("VOLUME specified can not be an empty string".to_owned());
    }
    Ok(Kind::Volume(words))
}

fn healthcheck(arguments: &str, flags: &Flags) -> Result<Kind, String> {
    let (kind, rest) = words::first(arguments);
    match kind.to_ascii_uppercase().as_str() {
        "" => Err("HEALTHCHECK requires at least one argument".to_owned()),
        "NONE" if rest.is_empty() => Ok(Kind::Healthcheck(Healthcheck::None)),
        "NONE" => Err("HEALTHCHECK NONE takes no arguments".to_owned()),
        "CMD" if rest.is_empty() => Err("Missing command after HEALTHCHECK CMD".to_owned()),
        "CMD" => {
            let options = HEALTHCHECK_FLAGS
                .iter()
                .filter_map(|(name, _)| Some(((*name).to_owned(), flags.text(name)?)));
            let options: BTreeMap<_, _> = options.collect();
            let check = Healthcheck::Command {
                command: command::parse(rest)?,
                options,
            };
            values::healthcheck(&check)?;
            Ok(Kind::Healthcheck(check))
        }
        kind => Err(format!("Unknown type {kind:?} in HEALTHCHECK (try CMD)")),
    }
}

fn on_build(rest: &str, heredocs: Vec<Heredoc>, escape: char) -> Result<Kind, String> {
    if rest.is_empty() {
        return Err(missing_arguments("ONBUILD"));
    }
    check_trigger(words::first(rest).0)?;

    let mut text = rest.to_owned();
    for heredoc in &heredocs {
        text = format!("{text}\n{}{}", heredoc.text, heredoc.name);
    }
    let mut trigger = parse(rest, heredocs, escape)?;
    trigger.original = text;
    Ok(Kind::OnBuild(Box::new(trigger)))
}

/// Refuses instructions that `ONBUILD` may not hold.
pub(super) fn check_trigger(word: &str) -> Result<(), String> {
    match word.to_ascii_uppercase().as_str() {
        "ONBUILD" => Err("Chaining ONBUILD via `ONBUILD ONBUILD` isn't allowed".to_owned()),
        name @ ("MAINTAINER" | "FROM") => {
            Err(format!("{name} isn't allowed as an ONBUILD trigger"))
        }
        _ => Ok(()),
    }
}
