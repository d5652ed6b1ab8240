//! Instructions that only change the configuration of the image. Each function returns the text for the
//! history, in BuildKit's words.

use shoal_buildkit::pb::{self, file_action::Action};
use shoal_model::Empty;
use shoal_syntax::values;

use super::sbom::SCAN_ARGUMENTS;
use super::stage::{Argument, Command, Stage};
use super::{Converter, path};
use crate::ast::{self, Healthcheck, Pair};
use crate::llb::{NO_TIME, file};
use crate::{Error, expand};

impl Converter<'_> {
    /// `ARG`: declares arguments. The client's value goes before that of the file's head, and before the
    /// default.
    pub(super) fn arguments(
        &mut self,
        stage: &mut Stage,
        command: &Command,
        pairs: &[Pair],
    ) -> Result<String, Error> {
        let mut text = "ARG".to_owned();
        for pair in pairs {
            self.declared.insert(pair.name.clone());
            let given = self.options.arguments.get(&pair.name).cloned();
            let is_global = given.is_none() && pair.value.is_none();
            let value = match (given, &pair.value) {
                (Some(value), _) => Some(value),
                (None, Some(default)) => Some(self.text(stage, default)?),
                (None, None) => self.globals.get(&pair.name).map(str::to_owned),
            };
            if !is_global || value.is_none() {
                let shown = value.clone().unwrap_or_default();
                self.outline_argument(&command.instruction, &pair.name, shown);
            }
            text.push(' ');
            text.push_str(&pair.name);
            if let Some(value) = &value {
                text.push('=');
                text.push_str(value);
                if !SCAN_ARGUMENTS.contains(&pair.name.as_str()) {
                    stage.environment.set(&pair.name, value);
                }
            }
            stage.arguments.push(Argument {
                name: pair.name.clone(),
                value,
            });
        }
        Ok(text)
    }

    /// Replaces the variables of all pairs before the first of them is set.
    pub(super) fn pairs(
        &self,
        stage: &Stage,
        pairs: &[Pair],
    ) -> Result<Vec<(String, String)>, Error> {
        let mut values = Vec::with_capacity(pairs.len());
        for pair in pairs {
            let name = self.text(stage, &pair.name)?;
            let value = pair.value.as_deref().unwrap_or_default();
            values.push((name, self.text(stage, value)?));
        }
        Ok(values)
    }

    /// `WORKDIR`: makes the folder, which then belongs to the user of the image.
    pub(super) fn workdir(
        &mut self,
        stage: &mut Stage,
        command: &Command,
        path: &str,
    ) -> Result<(), Error> {
        let path = self.text(stage, path)?;
        let directory = path::join(stage.directory(), &path);
        stage.image.config.working_dir.clone_from(&directory);

        let has_layer = directory != "/";
        if has_layer {
            let title = self.summary(command, &stage.environment, expand::expand);
            let has_platform = self.options.is_multi_platform;
            let title = stage.title(&title, command.is_trigger, has_platform);
            self.context.use_path(stage.files, "/");
            let user = stage.image.config.user.as_str();
            let mut step = file::FileStep::new(stage.files, title);
            step.make(Action::Mkdir(pb::FileActionMkDir {
                path: directory.clone(),
                mode: 0o755,
                make_parents: true,
                owner: (!user.is_empty()).then(|| file::owner(user, 0)),
                timestamp: self.epoch.map_or(NO_TIME, |epoch| epoch.0),
            }));
            stage.files = Some(self.add(command, step.finish()));
        }
        let text = format!("WORKDIR {directory}");
        stage.image.record(text, has_layer, self.created.as_deref());
        Ok(())
    }
}

pub(super) fn env(stage: &mut Stage, pairs: &[(String, String)]) -> String {
    let mut text = "ENV".to_owned();
    for (name, value) in pairs {
        stage.environment.set(name, value);
        stage.image.set_env(name, value);
        text.push_str(&format!(" {name}={value}"));
    }
    text
}

pub(super) fn labels(stage: &mut Stage, pairs: &[(String, String)]) -> String {
    let mut text = "LABEL".to_owned();
    for (name, value) in pairs {
        let labels = stage.image.config.labels.get_or_insert_default();
        labels.insert(name.clone(), value.clone());
        text.push_str(&format!(" {name}={value}"));
    }
    text
}

pub(super) fn volumes(stage: &mut Stage, volumes: Vec<String>) -> Result<String, Error> {
    let text = format!("VOLUME [{}]", volumes.join(" "));
    for volume in volumes {
        if volume.is_empty() {
            return Err(Error::new("VOLUME specified can not be an empty string"));
        }
        let known = stage.image.config.volumes.get_or_insert_default();
        known.insert(volume, Empty {});
    }
    Ok(text)
}

pub(super) fn ports(stage: &mut Stage, texts: &[String]) -> Result<String, Error> {
    let mut ports = Vec::new();
    for text in texts {
        ports.extend(values::ports(text).map_err(Error::new)?);
    }
    ports.sort();
    let text = format!("EXPOSE [{}]", ports.join(" "));
    let exposed = ports.into_iter().map(|port| (port, Empty {}));
    let known = stage.image.config.exposed_ports.get_or_insert_default();
    known.extend(exposed);
    Ok(text)
}

pub(super) fn stop_signal(stage: &mut Stage, signal: String) -> Result<String, Error> {
    values::signal(&signal).map_err(Error::new)?;
    let text = format!("STOPSIGNAL {signal}");
    stage.image.config.stop_signal = signal;
    Ok(text)
}

/// Returns the words of a command. One in the form of a text gets the shell of the image in front.
pub(super) fn with_shell(stage: &Stage, command: &ast::Command) -> Vec<String> {
    let text = match command {
        ast::Command::List(words) => return words.clone(),
        ast::Command::Shell(text) => text,
    };
    let mut words = stage.image.config.shell.clone().unwrap_or_default();
    if words.is_empty() {
        words = match stage.image.os.as_str() {
            "windows" => vec!["cmd".to_owned(), "/S".to_owned(), "/C".to_owned()],
            _ => vec!["/bin/sh".to_owned(), "-c".to_owned()],
        };
    }
    words.push(text.clone());
    words
}

pub(super) fn cmd(stage: &mut Stage, command: &ast::Command) -> String {
    let words = with_shell(stage, command);
    let text = format!("CMD {}", quoted_list(&words));
    stage.image.config.cmd = Some(words);
    stage.image.config.args_escaped = true;
    text
}

pub(super) fn entrypoint(stage: &mut Stage, command: &ast::Command) -> String {
    let words = with_shell(stage, command);
    let text = format!("ENTRYPOINT {}", quoted_list(&words));
    stage.image.config.entrypoint = Some(words);
    // The base image's arguments do not fit the new program.
    if !stage.has_cmd {
        stage.image.config.cmd = None;
    }
    text
}

pub(super) fn healthcheck(stage: &mut Stage, check: &Healthcheck) -> Result<String, Error> {
    let check = values::healthcheck(check).map_err(Error::new)?;
    let test = quoted_list(check.test.as_deref().unwrap_or_default());
    let times = [
        check.interval,
        check.timeout,
        check.start_period,
        check.start_interval,
    ];
    let times = times.map(|nanos| format!("\"{}\"", go_duration(nanos)));
    let retries = u32::try_from(check.retries).ok().and_then(char::from_u32);
    let retries = quoted(&retries.unwrap_or('\u{fffd}').to_string(), '\'');
    let text = format!("HEALTHCHECK &{{{test} {} {retries}}}", times.join(" "));
    stage.image.config.healthcheck = Some(check);
    Ok(text)
}

/// Formats nanoseconds as Go does: `5m0s`, `1.5s`, `100ms`.
fn go_duration(nanos: i64) -> String {
    let nanos = u64::try_from(nanos).unwrap_or(0);
    let fraction = |value: u64, unit: u64| {
        let digits = format!("{:0width$}", value % unit, width = unit.ilog10() as usize);
        let digits = digits.trim_end_matches('0');
        match digits {
            "" => (value / unit).to_string(),
            digits => format!("{}.{digits}", value / unit),
        }
    };
    match nanos {
        0 => "0s".to_owned(),
        1..1_000 => format!("{nanos}ns"),
        1_000..1_000_000 => format!("{}µs", fraction(nanos, 1_000)),
        1_000_000..1_000_000_000 => format!("{}ms", fraction(nanos, 1_000_000)),
        _ => {
            let minutes = nanos / 60_000_000_000;
            let seconds = fraction(nanos % 60_000_000_000, 1_000_000_000);
            match (minutes / 60, minutes % 60) {
                (0, 0) => format!("{seconds}s"),
                (0, minutes) => format!("{minutes}m{seconds}s"),
                (hours, minutes) => format!("{hours}h{minutes}m{seconds}s"),
            }
        }
    }
}

fn quoted_list(words: &[String]) -> String {
    let words: Vec<_> = words.iter().map(|word| quoted(word, '"')).collect();
    format!("[{}]", words.join(" "))
}

/// Writes a text in quotes as Go does.
fn quoted(text: &str, quote: char) -> String {
    let mut quoted = quote.to_string();
    for letter in text.chars() {
        match letter {
            '\\' => quoted.push_str("\\\\"),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            '\u{7}' => quoted.push_str("\\a"),
            '\u{8}' => quoted.push_str("\\b"),
            '\u{b}' => quoted.push_str("\\v"),
            '\u{c}' => quoted.push_str("\\f"),
            letter if letter == quote => quoted.extend(['\\', letter]),
            letter if letter.is_ascii_control() => {
                quoted.push_str(&format!("\\x{:02x}", u32::from(letter)));
            }
            letter if letter.is_control() => {
                quoted.push_str(&format!("\\u{:04x}", u32::from(letter)));
            }
            letter => quoted.push(letter),
        }
    }
    quoted.push(quote);
    quoted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_written_as_in_go() {
        for (nanos, shown) in [
            (300_000_000_000, "5m0s"),
            (90_000_000_000, "1m30s"),
            (1_500_000_000, "1.5s"),
            (7_200_000_000_000, "2h0m0s"),
            (100_000_000, "100ms"),
            (1_500, "1.5µs"),
            (0, "0s"),
        ] {
            assert_eq!(go_duration(nanos), shown);
        }
    }

    #[test]
    fn quotes_are_those_of_go() {
        assert_eq!(quoted("a\"b\\\n\u{1}ä", '"'), r#""a\"b\\\n\x01ä""#);
        assert_eq!(quoted("\u{3}", '\''), r"'\x03'");
    }
}
