//! [`Stage`], the state of one stage while its instructions are converted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_buildkit::pb;

use super::environment::Environment;
use super::{Converter, platform};
use crate::Error;
use crate::ast::{Instruction, Kind};
use crate::config::Image;
use crate::expand::Expanded;
use crate::llb::Files;

/// Number of a stage. Images that `--from` names are stages, too; they follow those of the file.
pub(super) type StageId = usize;

/// An instruction, and the stages that it reads.
#[derive(Debug, Clone)]
pub(super) struct Command {
    pub(super) instruction: Arc<Instruction>,
    /// One for `COPY`, or one for each mount of `RUN`; `None` where it reads no stage.
    pub(super) sources: Vec<Option<StageId>>,
    /// Whether the instruction is an `ONBUILD` trigger of the base image.
    pub(super) is_trigger: bool,
}

/// An argument of the stage, as the history of `RUN` shows it.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Argument {
    pub(super) name: String,
    pub(super) value: Option<String>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Stage {
    /// The image or stage that it starts from, with its variables replaced.
    pub(super) base_name: String,
    /// Name after `AS`; empty if there is none.
    pub(super) name: String,
    /// Name in the titles of steps: `stage-1` if the stage has none, and empty for a file with one stage.
    pub(super) label: String,
    /// Lines of `FROM`, or of the instruction that names an image.
    pub(super) lines: (u32, u32),
    /// The instruction `FROM`; `None` for an image that `--from` names.
    pub(super) from: Option<Arc<Instruction>>,
    /// Platform that the file or the image demands.
    pub(super) platform: Option<pb::Platform>,
    /// The platform of the base image and the wanted one; `None` if they fit.
    pub(super) wrong_platform: Option<(String, String)>,
    /// Stage that this one continues.
    pub(super) base: Option<StageId>,
    /// Whether the client replaces the stage by a context with the stage's name.
    pub(super) is_replaced: bool,
    pub(super) commands: Vec<Command>,
    pub(super) ignores_cache: bool,
    /// Whether the base image is known.
    pub(super) is_resolved: bool,
    /// Whether the triggers of the base image are among the commands.
    pub(super) has_triggers: bool,
    /// Whether all instructions are converted.
    pub(super) is_done: bool,

    /// Number of steps in the titles.
    pub(super) steps: usize,
    pub(super) steps_done: usize,

    pub(super) files: Files,
    pub(super) image: Image,
    /// Configuration of the base image, as JSON; empty for `scratch`.
    pub(super) base_config: Arc<[u8]>,
    pub(super) environment: Environment,
    pub(super) arguments: Vec<Argument>,
    /// Whether the stage itself has the instruction `CMD`.
    pub(super) has_cmd: bool,
}

impl Stage {
    /// Returns the folder in which commands run.
    pub(super) fn directory(&self) -> &str {
        match self.image.config.working_dir.as_str() {
            "" => "/",
            directory => directory,
        }
    }

    /// Returns whether a line of the file belongs to the stage.
    pub(super) fn has_line(&self, line: i32) -> bool {
        let last = self.commands.iter().rfind(|command| !command.is_trigger);
        let end = last.map_or(self.lines.1, |command| command.instruction.lines.1);
        u32::try_from(line).is_ok_and(|line| (self.lines.0..=end).contains(&line))
    }

    /// Takes over the state of the stage before.
    pub(super) fn inherit(&mut self, base: &Self) {
        self.files = base.files;
        self.platform.clone_from(&base.platform);
        self.image = base.image.clone();
        // The triggers of a stage run in the stage that continues it, and not in later ones.
        self.image.config.on_build = None;
        self.base_config = Arc::clone(&base.base_config);
        self.environment.clone_from(&base.environment);
        self.arguments.clone_from(&base.arguments);
    }

    /// Returns the title of the next step, such as `[build 2/5] RUN make`.
    pub(super) fn title(&mut self, text: &str, is_trigger: bool, has_platform: bool) -> String {
        if self.steps == 0 {
            return text.to_owned();
        }
        self.steps_done += 1;
        let mut prefix = String::new();
        if has_platform && let Some(own) = &self.platform {
            prefix.push_str(&platform::name(own));
            prefix.push_str(&self.cross_target(own));
            prefix.push(' ');
        }
        if !self.label.is_empty() {
            prefix.push_str(&self.label);
            prefix.push(' ');
        }
        let width = self.steps.to_string().len();
        let trigger = if is_trigger { "ONBUILD " } else { "" };
        format!(
            "[{prefix}{:width$}/{}] {trigger}{text}",
            self.steps_done, self.steps
        )
    }

    /// Returns the platform that a cross compiler in this stage builds for, such as `->arm64`. The stage knows
    /// it if it has declared the arguments.
    fn cross_target(&self, own: &pb::Platform) -> String {
        let get = |name: &str| self.environment.get(name).unwrap_or_default().to_owned();
        let target = match self.environment.get("TARGETPLATFORM") {
            Some(name) => platform::parse(name).ok(),
            None => {
                let or = |value: String, own: &str| match value.is_empty() {
                    true => own.to_owned(),
                    false => value,
                };
                Some(platform::normal(pb::Platform {
                    os: or(get("TARGETOS"), &own.os),
                    architecture: or(get("TARGETARCH"), &own.architecture),
                    variant: get("TARGETVARIANT"),
                    ..pb::Platform::default()
                }))
            }
        };
        match target {
            Some(target) if target.os != own.os => format!("->{}", platform::name(&target)),
            Some(target) if target.architecture != own.architecture => {
                let name = platform::name(&target);
                let (_, architecture) = name.split_once('/').unwrap_or_default();
                format!("->{architecture}")
            }
            _ => String::new(),
        }
    }
}

impl Converter<'_> {
    /// Returns an instruction for the titles of steps, with the first word in capitals and the variables
    /// replaced by `expand`. The classic builder replaces none, so its users expect no token in the log.
    pub(super) fn summary(
        &self,
        command: &Command,
        environment: &Environment,
        expand: impl Fn(&str, &BTreeMap<String, String>, char) -> Result<Expanded, Error>,
    ) -> String {
        let text = &command.instruction.original;
        if self.options.is_classic {
            return capitalized(text);
        }
        match expand(text, environment.values(), self.source.file.escape) {
            Ok(expanded) => capitalized(&expanded.text),
            Err(_) => capitalized(text),
        }
    }
}

fn capitalized(text: &str) -> String {
    match text.split_once(' ') {
        Some((word, rest)) => format!("{} {rest}", word.to_uppercase()),
        None => text.to_uppercase(),
    }
}

/// Returns whether an instruction is a step of its own.
pub(super) fn is_step(kind: &Kind) -> bool {
    matches!(
        kind,
        Kind::Run(_) | Kind::Copy(_) | Kind::Add(_) | Kind::Workdir(_)
    )
}

/// Returns all stages that the given ones need, with themselves.
pub(super) fn reachable(
    stages: &[Stage],
    start: impl IntoIterator<Item = StageId>,
) -> BTreeSet<StageId> {
    let mut found = BTreeSet::new();
    let mut open: Vec<_> = start.into_iter().collect();
    while let Some(id) = open.pop() {
        if !found.insert(id) {
            continue;
        }
        let stage = &stages[id];
        if stage.is_replaced {
            continue;
        }
        open.extend(stage.base);
        let sources = stage.commands.iter().flat_map(|command| &command.sources);
        open.extend(sources.flatten());
    }
    found
}
