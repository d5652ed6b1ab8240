//! Checks of the instructions in a stage.

use std::collections::BTreeMap;

use super::{Facts, Report, base_stage, is_lower, rules};
use crate::ast::{Command, Copy, Dockerfile, Instruction, Kind, Pair};
use crate::expand;
use crate::parse::{is_broken_list, nearest};

/// State of a stage, which stages that continue it inherit.
#[derive(Debug, Clone, Default)]
struct Stage {
    /// Only the names matter.
    variables: BTreeMap<String, String>,
    has_shell: bool,
    has_workdir: bool,
    /// Lines of the last `CMD`, `ENTRYPOINT` and `HEALTHCHECK`, which are not inherited.
    last: BTreeMap<&'static str, (u32, u32)>,
}

struct Checker<'a, 'r, 's> {
    file: &'a Dockerfile,
    facts: &'a Facts<'a>,
    report: &'r mut Report<'s>,
}

pub(super) fn check(file: &Dockerfile, facts: &Facts<'_>, report: &mut Report) {
    let mut checker = Checker {
        file,
        facts,
        report,
    };
    let mut done: Vec<Stage> = Vec::new();
    for instruction in &file.instructions {
        checker.description(instruction);
        if let Kind::From { image, .. } = &instruction.kind {
            let stage = checker.begin(image, &done);
            done.push(stage);
        } else if let Some(stage) = done.last_mut() {
            checker.instruction(instruction, stage);
        } else if let Kind::Arg(pairs) = &instruction.kind {
            checker.secrets("ARG", pairs, instruction);
        }
    }
}

impl Checker<'_, '_, '_> {
    fn begin(&self, image: &str, done: &[Stage]) -> Stage {
        if let Some(base) = base_stage(self.file, image, done.len()) {
            return Stage {
                last: BTreeMap::new(),
                ..done[base].clone()
            };
        }

        let mut stage = Stage::default();
        // Every step has this one.
        stage.set("PATH");
        if let Some(image) = self.facts.images.get(&done.len()) {
            image.variables.iter().for_each(|name| stage.set(name));
            stage.has_shell = image.has_shell;
        }
        stage
    }

    fn instruction(&mut self, instruction: &Instruction, stage: &mut Stage) {
        let lines = instruction.lines;
        self.variables(instruction, stage);
        match &instruction.kind {
            Kind::Arg(pairs) => {
                self.secrets("ARG", pairs, instruction);
                pairs.iter().for_each(|pair| stage.set(&pair.name));
            }
            Kind::Env { pairs, is_old_form } => {
                self.old_form("ENV", *is_old_form, instruction);
                self.secrets("ENV", pairs, instruction);
                pairs.iter().for_each(|pair| stage.set(&pair.name));
            }
            Kind::Label { is_old_form, .. } => self.old_form("LABEL", *is_old_form, instruction),
            Kind::Cmd(command) => self.command("CMD", command, instruction, stage),
            Kind::Entrypoint(command) => self.command("ENTRYPOINT", command, instruction, stage),
            Kind::Healthcheck(_) => self.repeated("HEALTHCHECK", instruction, stage),
            Kind::Shell(_) => stage.has_shell = true,
            Kind::Workdir(path) => {
                let path = path.trim_start_matches(['"', '\'']);
                let is_windows = path.as_bytes().get(1) == Some(&b':');
                if !stage.has_workdir && !path.starts_with(['/', '$']) && !is_windows {
                    let detail = format!(
                        "Relative workdir {:?} can have unexpected results if the base image changes",
                        path.trim_end_matches(['"', '\''])
                    );
                    self.report.add(&rules::RELATIVE_WORKDIR, lines, detail);
                }
                stage.has_workdir = true;
            }
            Kind::Maintainer(_) => self.report.add(
                &rules::MAINTAINER,
                lines,
                "Maintainer instruction is deprecated in favor of using label".to_owned(),
            ),
            Kind::Expose(ports) => self.ports(ports, instruction),
            Kind::Copy(copy) if copy.from.is_none() => self.ignored("Copy", copy, instruction),
            Kind::Add(copy) => self.ignored("Add", copy, instruction),
            _ => {}
        }
    }

    fn command(
        &mut self,
        name: &'static str,
        command: &Command,
        instruction: &Instruction,
        stage: &mut Stage,
    ) {
        self.repeated(name, instruction, stage);
        let Command::Shell(text) = command else {
            return;
        };
        if !stage.has_shell {
            let mut detail = format!(
                "JSON arguments recommended for {name} to prevent unintended behavior related to OS signals"
            );
            if is_broken_list(text) {
                detail.push_str(": this list is not JSON, so that the shell would run it");
            }
            self.report
                .add(&rules::JSON_ARGUMENTS, instruction.lines, detail);
        }
    }

    fn repeated(&mut self, name: &'static str, instruction: &Instruction, stage: &mut Stage) {
        if let Some(earlier) = stage.last.insert(name, instruction.lines) {
            let detail = format!(
                "Multiple {name} instructions should not be used in the same stage because only the last one \
                 will be used"
            );
            self.report.add(&rules::REPEATED, earlier, detail);
        }
    }

    fn old_form(&mut self, name: &str, is_old_form: bool, instruction: &Instruction) {
        if is_old_form {
            let detail = format!(
                "\"{name} key=value\" should be used instead of legacy \"{name} key value\" format"
            );
            self.report
                .add(&rules::OLD_PAIRS, instruction.lines, detail);
        }
    }

    fn secrets(&mut self, name: &str, pairs: &[Pair], instruction: &Instruction) {
        for pair in pairs.iter().filter(|pair| is_secret(&pair.name)) {
            let detail = format!(
                "Do not use ARG or ENV instructions for sensitive data ({name} {:?})",
                pair.name
            );
            self.report.add(&rules::SECRETS, instruction.lines, detail);
        }
    }

    fn ports(&mut self, ports: &[String], instruction: &Instruction) {
        for port in ports.iter().filter(|port| !port.contains('$')) {
            let (numbers, protocol) = port.rsplit_once('/').unwrap_or((port, ""));
            if !is_lower(protocol) {
                let detail =
                    format!("Defined protocol '{port}' in EXPOSE instruction should be lowercase");
                self.report
                    .add(&rules::PROTOCOL_CASING, instruction.lines, detail);
            }
            if numbers.contains(':') {
                let detail = format!(
                    "EXPOSE instruction should not define an IP address or host-port mapping, found '{port}'"
                );
                self.report
                    .add(&rules::EXPOSE_FORMAT, instruction.lines, detail);
            }
        }
    }

    fn ignored(&mut self, verb: &str, copy: &Copy, instruction: &Instruction) {
        let Some(ignore) = self.facts.ignore else {
            return;
        };
        let is_remote = |source: &str| source.contains("://") || source.starts_with("git@");
        for source in copy.sources.iter().filter(|source| !is_remote(source)) {
            if ignore.hidden_by(source).is_some() {
                let detail = format!(
                    "Attempting to {verb} file {source:?} that is excluded by .dockerignore"
                );
                self.report
                    .add(&rules::IGNORED_FILE, instruction.lines, detail);
            }
        }
    }

    /// Finds variables that nothing has set.
    fn variables(&mut self, instruction: &Instruction, stage: &Stage) {
        let mut reported = Vec::new();
        for text in texts(&instruction.kind) {
            let expanded = expand::expand(text, &stage.variables, self.file.escape);
            for name in expanded.unwrap_or_default().unset {
                let is_name =
                    name.starts_with(|letter: char| letter.is_alphabetic() || letter == '_');
                if !is_name || reported.contains(&name) {
                    continue;
                }
                let near = nearest(&name, stage.variables.keys().map(String::as_str))
                    .map(|near| format!(" (did you mean ${near}?)"))
                    .unwrap_or_default();
                let detail = format!("Usage of undefined variable '${name}'{near}");
                self.report
                    .add(&rules::UNDEFINED, instruction.lines, detail);
                reported.push(name);
            }
        }
    }

    /// Checks that a comment above `ARG` or `FROM` describes it, as `docker build --call=outline` shows it.
    fn description(&mut self, instruction: &Instruction) {
        let (word, name) = match &instruction.kind {
            Kind::From {
                name: Some(name), ..
            } => ("FROM", name.as_str()),
            Kind::Arg(pairs) => match pairs.as_slice() {
                [pair] => ("ARG", pair.name.as_str()),
                _ => ("ARG", "<arg_key>"),
            },
            _ => return,
        };
        let Some(comment) = instruction.comments.last() else {
            return;
        };
        let first = comment.split_whitespace().next().unwrap_or_default();
        let is_description = match &instruction.kind {
            Kind::Arg(pairs) => pairs.iter().any(|pair| pair.name == first),
            _ => first == name,
        };
        if !is_description && !comment.is_empty() && !is_directive(comment) {
            let detail =
                format!("Comment for {word} should follow the format: `# {name} <description>`");
            self.report
                .add(&rules::DESCRIPTION, instruction.lines, detail);
        }
    }
}

impl Stage {
    fn set(&mut self, name: &str) {
        self.variables.insert(name.to_owned(), name.to_owned());
    }
}

fn is_directive(comment: &str) -> bool {
    comment
        .split_once('=')
        .is_some_and(|(name, _)| ["syntax", "escape", "check"].contains(&name.trim()))
}

/// Texts of an instruction in which variables are replaced.
fn texts(kind: &Kind) -> Vec<&str> {
    match kind {
        Kind::Arg(pairs) | Kind::Env { pairs, .. } | Kind::Label { pairs, .. } => pairs
            .iter()
            .flat_map(|pair| [Some(pair.name.as_str()), pair.value.as_deref()])
            .flatten()
            .collect(),
        Kind::Copy(copy) | Kind::Add(copy) => {
            let heredocs = copy.heredocs.iter().filter(|heredoc| heredoc.expands);
            let options = [&copy.owner, &copy.mode, &copy.checksum];
            let sources = copy
                .sources
                .iter()
                .chain([&copy.target])
                .chain(&copy.exclude);
            sources
                .chain(options.into_iter().flatten())
                .chain(heredocs.map(|heredoc| &heredoc.text))
                .map(String::as_str)
                .collect()
        }
        Kind::Run(run) => {
            let options = run.mounts.iter().flat_map(|mount| &mount.options);
            options.filter_map(|pair| pair.value.as_deref()).collect()
        }
        Kind::Workdir(text) | Kind::User(text) | Kind::StopSignal(text) => vec![text],
        Kind::Volume(paths) => paths.iter().map(String::as_str).collect(),
        _ => Vec::new(),
    }
}

/// Returns whether a name says that its value is secret.
fn is_secret(name: &str) -> bool {
    const SECRETS: [&str; 10] = [
        "apikey",
        "auth",
        "credential",
        "credentials",
        "key",
        "password",
        "pword",
        "passwd",
        "secret",
        "token",
    ];
    let name = name.to_lowercase();
    let mut parts = name.split('_');
    parts.clone().any(|part| SECRETS.contains(&part)) && !parts.any(|part| part == "public")
}
