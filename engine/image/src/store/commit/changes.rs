//! Dockerfile instructions in the `--change` option of `docker import` and `docker commit`.

use std::collections::BTreeMap;

use shoal_model::{Empty, ImageConfig};
use shoal_proto::error::Failure;
use shoal_syntax::ast::{Command, Instruction, Kind, Pair};
use shoal_syntax::expand::{Expanded, expand};
use shoal_syntax::{parse, values};

/// Instructions that `--change` supports.
const ALLOWED: [&str; 11] = [
    "CMD",
    "ENTRYPOINT",
    "HEALTHCHECK",
    "ENV",
    "EXPOSE",
    "LABEL",
    "ONBUILD",
    "STOPSIGNAL",
    "USER",
    "VOLUME",
    "WORKDIR",
];

/// Applies Dockerfile instructions to the configuration of an image.
///
/// # Errors
/// Fails with dockerd's messages if an instruction is not allowed or malformed.
pub(crate) fn apply_changes(config: &mut ImageConfig, changes: &[String]) -> Result<(), Failure> {
    // A script may have read the changes from a file with a byte-order mark.
    let text = shoal_proto::syntax::text::decode_unchecked(changes.join("\n").as_bytes());
    let instructions = parse::parse_changes(&text, &ALLOWED);
    let instructions = instructions.map_err(|error| Failure::invalid(error.message))?;
    let mut has_command = false;
    for instruction in &instructions {
        if matches!(instruction.kind, Kind::Entrypoint(_)) && !has_command {
            // As in dockerd: a new entrypoint clears the command, unless an earlier instruction of the
            // same request has set the command.
            config.cmd = None;
        }
        has_command |= matches!(instruction.kind, Kind::Cmd(_));
        apply(config, instruction).map_err(Failure::invalid)?;
    }
    Ok(())
}

fn apply(config: &mut ImageConfig, instruction: &Instruction) -> Result<(), String> {
    // An instruction can use variables of earlier instructions, but not those that it sets itself.
    let environment = environment(config);
    let expanded = |text: &str| -> Result<Expanded, String> {
        expand(text, &environment, '\\').map_err(|error| error.message)
    };
    let pair = |pair: &Pair| -> Result<(String, String), String> {
        let value = pair.value.as_deref().unwrap_or_default();
        Ok((expanded(&pair.name)?.text, expanded(value)?.text))
    };

    match &instruction.kind {
        Kind::Cmd(command) => config.cmd = Some(words(config, command)),
        Kind::Entrypoint(Command::Shell(text)) if text.is_empty() => config.entrypoint = None,
        Kind::Entrypoint(command) => config.entrypoint = Some(words(config, command)),
        Kind::Healthcheck(check) => config.healthcheck = Some(values::healthcheck(check)?),
        Kind::Env { pairs, .. } => {
            for (name, value) in pairs.iter().map(pair).collect::<Result<Vec<_>, _>>()? {
                set_variable(config, &name, &value)?;
            }
        }
        Kind::Label { pairs, .. } => {
            let labels = pairs.iter().map(pair).collect::<Result<Vec<_>, _>>()?;
            config.labels.get_or_insert_default().extend(labels);
        }
        Kind::Expose(texts) => {
            for text in texts {
                for word in expanded(text)?.words {
                    let ports = values::ports(&word)?
                        .into_iter()
                        .map(|port| (port, Empty {}));
                    config.exposed_ports.get_or_insert_default().extend(ports);
                }
            }
        }
        Kind::User(user) => config.user = expanded(user)?.text,
        Kind::Workdir(path) => {
            config.working_dir = workdir(&config.working_dir, &expanded(path)?.text);
        }
        Kind::Volume(paths) => {
            for path in paths {
                let path = expanded(path)?.text;
                if path.is_empty() {
                    return Err("VOLUME specified can not be an empty string".to_owned());
                }
                let volumes = config.volumes.get_or_insert_default();
                volumes.insert(path, Empty {});
            }
        }
        Kind::StopSignal(signal) => {
            let signal = expanded(signal)?.text;
            values::signal(&signal)?;
            config.stop_signal = signal;
        }
        Kind::OnBuild(trigger) => {
            let triggers = config.on_build.get_or_insert_default();
            triggers.push(trigger.original.clone());
        }
        _ => {
            return Err(format!(
                "{} is not a valid change command",
                instruction.word
            ));
        }
    }
    Ok(())
}

/// Returns the words of a command. A text gets the shell in front.
fn words(config: &ImageConfig, command: &Command) -> Vec<String> {
    let text = match command {
        Command::List(words) => return words.clone(),
        Command::Shell(text) => text,
    };
    let shell = config.shell.clone().filter(|shell| !shell.is_empty());
    let mut words = shell.unwrap_or_else(|| vec!["/bin/sh".to_owned(), "-c".to_owned()]);
    words.extend((!text.is_empty()).then(|| text.clone()));
    words
}

fn environment(config: &ImageConfig) -> BTreeMap<String, String> {
    let variables = config.env.iter().flatten();
    variables
        .filter_map(|line| line.split_once('='))
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

fn set_variable(config: &mut ImageConfig, name: &str, value: &str) -> Result<(), String> {
    if name.is_empty() {
        return Err("ENV names can not be blank".to_owned());
    }
    let line = format!("{name}={value}");
    let lines = config.env.get_or_insert_default();
    let is_same = |line: &&mut String| line.split('=').next() == Some(name);
    match lines.iter_mut().find(is_same) {
        Some(existing) => *existing = line,
        None => lines.push(line),
    }
    Ok(())
}

/// Returns the new working directory. A relative path is appended to the current directory.
fn workdir(current: &str, path: &str) -> String {
    let base = if path.starts_with('/') { "" } else { current };
    shoal_syntax::glob::clean(&format!("/{base}/{path}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changed(changes: &[&str]) -> Result<ImageConfig, String> {
        let mut config = ImageConfig::default();
        let changes: Vec<_> = changes.iter().map(|change| (*change).to_owned()).collect();
        apply_changes(&mut config, &changes).map_err(|failure| failure.message)?;
        Ok(config)
    }

    #[test]
    fn a_byte_order_mark_is_ignored() {
        assert_eq!(changed(&["\u{feff}USER app"]).unwrap().user, "app");
    }

    #[test]
    fn every_instruction_is_carried_out() {
        let config = changed(&[
            "ENV PATH=/bin A=\"b c\" D='$A' E=$PATH",
            "env OLD the rest of it",
            "ENV F=${A}x G=${NONE:-else} H=${A:+then} I=\\$A",
            "CMD [\"sh\", \"-c\", \"x\"]",
            "EXPOSE 80 53/udp 8000-8002",
            "LABEL one=1 two=\"2 2\"",
            "USER $F",
            "WORKDIR /a",
            "WORKDIR b/../c",
            "VOLUME /data /more",
            "VOLUME [\"/json\"]",
            "STOPSIGNAL SIGINT",
            "HEALTHCHECK --interval=1m30s --timeout=500ms --retries=2 CMD curl x",
            "ONBUILD RUN true",
            "# a comment\nLABEL three=a\\\nb",
        ])
        .unwrap();
        let env = config.env.unwrap();
        assert_eq!(
            env,
            [
                "PATH=/bin",
                "A=b c",
                "D=$A",
                "E=",
                "OLD=the rest of it",
                "F=b cx",
                "G=else",
                "H=then",
                "I=$A"
            ]
        );
        assert_eq!(config.cmd.unwrap(), ["sh", "-c", "x"]);
        let ports: Vec<_> = config.exposed_ports.unwrap().into_keys().collect();
        assert_eq!(
            ports,
            ["53/udp", "80/tcp", "8000/tcp", "8001/tcp", "8002/tcp"]
        );
        let labels = config.labels.unwrap();
        assert_eq!(
            (
                labels["one"].as_str(),
                labels["two"].as_str(),
                labels["three"].as_str()
            ),
            ("1", "2 2", "ab")
        );
        assert_eq!(config.user, "b cx");
        assert_eq!(config.working_dir, "/a/c");
        assert_eq!(
            config.volumes.unwrap().into_keys().collect::<Vec<_>>(),
            ["/data", "/json", "/more"]
        );
        assert_eq!(config.stop_signal, "SIGINT");
        let health = config.healthcheck.unwrap();
        assert_eq!(health.test.unwrap(), ["CMD-SHELL", "curl x"]);
        assert_eq!(
            (health.interval, health.timeout, health.retries),
            (90_000_000_000, 500_000_000, 2)
        );
        assert_eq!(config.on_build.unwrap(), ["RUN true"]);
    }

    #[test]
    fn shell_forms_go_to_the_shell() {
        let config = changed(&["ENTRYPOINT exec top -b", "CMD -n 1"]).unwrap();
        assert_eq!(config.entrypoint.unwrap(), ["/bin/sh", "-c", "exec top -b"]);
        assert_eq!(config.cmd.unwrap(), ["/bin/sh", "-c", "-n 1"]);
        let config = changed(&["CMD [\"a\"]", "ENTRYPOINT [\"b\"]"]).unwrap();
        assert_eq!(config.cmd.unwrap(), ["a"]);
        let config = changed(&["CMD", "ENTRYPOINT"]).unwrap();
        assert_eq!(config.cmd.unwrap(), ["/bin/sh", "-c"]);
        assert_eq!(config.entrypoint, None);
        let config = changed(&["CMD [not json]"]).unwrap();
        assert_eq!(config.cmd.unwrap(), ["/bin/sh", "-c", "[not json]"]);
    }

    #[test]
    fn other_instructions_are_refused() {
        for (change, message) in [
            ("RUN true", "RUN is not a valid change command"),
            ("FROM scratch", "FROM is not a valid change command"),
            ("nonsense", "nonsense is not a valid change command"),
            ("EXPOSE 99999", "Invalid containerPort: 99999"),
            ("EXPOSE 80/x", "Invalid proto: x"),
            ("EXPOSE 10-8", "Invalid containerPort: 10-8"),
            ("STOPSIGNAL NONE", "invalid signal: NONE"),
            ("ENV", "ENV requires at least one argument"),
            ("ENV A", "ENV must have two arguments"),
            (
                "LABEL a=b c",
                "Syntax error - can't find = in \"c\". Must be of the form: name=value",
            ),
            (
                "HEALTHCHECK --interval=1x CMD a",
                "time: unknown unit \"x\" in duration \"1x\"",
            ),
            ("HEALTHCHECK CMD", "Missing command after HEALTHCHECK CMD"),
            ("ONBUILD FROM x", "FROM isn't allowed as an ONBUILD trigger"),
            (
                "USER \"open",
                "failed to process \"\\\"open\": unexpected end of statement while looking for matching double-quote",
            ),
        ] {
            assert_eq!(changed(&[change]).unwrap_err(), message);
        }
    }
}
