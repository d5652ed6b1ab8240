//! Converts the instructions of one stage.

use super::environment::Environment;
use super::stage::{Command, Stage, StageId};
use super::{Converter, settings};
use crate::ast::Kind;
use crate::{Error, expand};

/// The `PATH` of images that have none.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

impl Converter<'_> {
    pub(super) fn convert_stage(&mut self, id: StageId) -> Result<(), Error> {
        // Other instructions must not see a stage whose own ones are not converted.
        let mut stage = std::mem::take(&mut self.stages[id]);
        if id < self.own_stages && !stage.is_replaced {
            if let Some(base) = stage.base {
                stage.inherit(&self.stages[base]);
            }
            start(&mut stage);
            let commands = std::mem::take(&mut stage.commands);
            for command in &commands {
                self.instruction(&mut stage, command)
                    .map_err(|error| error.at(command.instruction.lines))?;
            }
            stage.commands = commands;
        }
        stage.is_done = true;
        self.stages[id] = stage;
        Ok(())
    }

    fn instruction(&mut self, stage: &mut Stage, command: &Command) -> Result<(), Error> {
        let instruction = &command.instruction;
        let text = match &instruction.kind {
            Kind::Run(run) => return self.run_step(stage, command, run),
            Kind::Copy(copy) => return self.copy_step(stage, command, copy, false),
            Kind::Add(copy) => return self.copy_step(stage, command, copy, true),
            Kind::Workdir(path) => return self.workdir(stage, command, path),
            Kind::From { .. } => return Ok(()),
            Kind::OnBuild(trigger) => {
                let triggers = stage.image.config.on_build.get_or_insert_default();
                triggers.push(trigger.original.clone());
                return Ok(());
            }
            Kind::Arg(pairs) => self.arguments(stage, command, pairs)?,
            Kind::Env { pairs, .. } => {
                let pairs = self.pairs(stage, pairs)?;
                settings::env(stage, &pairs)
            }
            Kind::Label { pairs, .. } => {
                let pairs = self.pairs(stage, pairs)?;
                settings::labels(stage, &pairs)
            }
            Kind::User(user) => {
                let user = self.text(stage, user)?;
                stage.image.config.user.clone_from(&user);
                format!("USER {user}")
            }
            Kind::Volume(volumes) => {
                let volumes = self.texts(stage, volumes)?;
                settings::volumes(stage, volumes)?
            }
            Kind::Expose(ports) => {
                let ports = self.words(stage, ports)?;
                settings::ports(stage, &ports)?
            }
            Kind::StopSignal(signal) => {
                let signal = self.text(stage, signal)?;
                settings::stop_signal(stage, signal)?
            }
            Kind::Shell(shell) => {
                stage.image.config.shell = Some(shell.clone());
                format!("SHELL [{}]", shell.join(" "))
            }
            Kind::Cmd(arguments) => {
                stage.has_cmd = true;
                settings::cmd(stage, arguments)
            }
            Kind::Entrypoint(arguments) => settings::entrypoint(stage, arguments),
            Kind::Healthcheck(check) => settings::healthcheck(stage, check)?,
            Kind::Maintainer(name) => {
                stage.image.author.clone_from(name);
                format!("MAINTAINER {name}")
            }
        };
        stage.image.record(text, false, self.created.as_deref());
        Ok(())
    }

    /// Replaces the variables of one argument, and removes its quotes.
    pub(super) fn text(&self, stage: &Stage, text: &str) -> Result<String, Error> {
        Ok(self.expand(stage, text)?.text)
    }

    pub(super) fn texts(&self, stage: &Stage, texts: &[String]) -> Result<Vec<String>, Error> {
        texts.iter().map(|text| self.text(stage, text)).collect()
    }

    /// Like [`Self::texts`], but a value with blanks becomes several words.
    fn words(&self, stage: &Stage, texts: &[String]) -> Result<Vec<String>, Error> {
        let mut words = Vec::new();
        for text in texts {
            words.extend(self.expand(stage, text)?.words);
        }
        Ok(words)
    }

    fn expand(&self, stage: &Stage, text: &str) -> Result<expand::Expanded, Error> {
        expand::expand(text, stage.environment.values(), self.source.file.escape)
    }
}

/// Takes over the variables of the base image.
fn start(stage: &mut Stage) {
    let variables = stage.image.config.env.get_or_insert_default();
    let own = Environment::from_entries(variables);
    if own.get("PATH").is_none() && stage.image.os != "windows" {
        variables.push(format!("PATH={DEFAULT_PATH}"));
    }
    let own = Environment::from_entries(variables);
    for entry in own.entries() {
        let (name, value) = entry.split_once('=').unwrap_or((&entry, ""));
        stage.environment.set(name, value);
    }
}
