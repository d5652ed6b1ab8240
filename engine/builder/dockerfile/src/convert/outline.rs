//! Collects what a target can use, for `docker build --call=outline`.

use std::collections::{BTreeMap, BTreeSet};

use super::Converter;
use super::mount::Mount;
use super::stage::StageId;
use crate::answer::{Outline, Parameter, description};
use crate::ast::{Instruction, Kind};
use crate::{Error, expand};

impl Converter<'_> {
    pub(super) fn outline_argument(
        &mut self,
        instruction: &Instruction,
        name: &str,
        value: String,
    ) {
        self.outline.arguments.push(Parameter {
            name: name.to_owned(),
            description: description(&instruction.comments, name),
            value,
            required: false,
            location: instruction.lines,
        });
    }

    pub(super) fn outline_secret(&mut self, instruction: &Instruction, mount: &Mount) {
        let secret = client_parameter(instruction, mount.secret_id(), mount);
        self.outline.secrets.push(secret);
    }

    pub(super) fn outline_agent(&mut self, instruction: &Instruction, mount: &Mount) {
        let id = match mount.id.as_str() {
            "" => "default",
            id => id,
        };
        self.outline
            .agents
            .push(client_parameter(instruction, id, mount));
    }

    /// Returns what the target can use, in the order of the file.
    pub(super) fn outline(&self, target: StageId) -> Result<Outline, Error> {
        let mut outline = self.outline.clone();
        if let Some(from) = &self.stages[target].from
            && let Kind::From {
                name: Some(name), ..
            } = &from.kind
        {
            outline.name.clone_from(name);
            outline.description = description(&from.comments, name);
        }
        outline.arguments.extend(self.used_globals(target)?);
        for parameters in [
            &mut outline.arguments,
            &mut outline.secrets,
            &mut outline.agents,
        ] {
            parameters.sort_by_key(|parameter| parameter.location);
            let mut known = BTreeSet::new();
            parameters.retain(|parameter| known.insert(parameter.name.clone()));
        }
        Ok(outline)
    }

    /// Returns the arguments before the first `FROM` that the needed stages use, also through other arguments.
    fn used_globals(&self, target: StageId) -> Result<Vec<Parameter>, Error> {
        let escape = self.source.file.escape;
        let used = |text: &str| {
            let expanded = expand::expand(text, self.globals.values(), escape);
            expanded.map(|expanded| expanded.used)
        };

        let mut names = BTreeSet::new();
        for id in self.needed(target) {
            let stage = &self.stages[id];
            if let Some(from) = &stage.from
                && let Kind::From {
                    image, platform, ..
                } = &from.kind
            {
                names.extend(used(image)?);
                names.extend(used(platform.as_deref().unwrap_or_default())?);
            }
            names.extend(stage.arguments.iter().map(|argument| argument.name.clone()));
        }

        let mut globals = BTreeMap::new();
        let instructions = self.source.file.instructions.iter();
        for instruction in instructions.take_while(|it| !matches!(it.kind, Kind::From { .. })) {
            if let Kind::Arg(pairs) = &instruction.kind {
                globals.extend(
                    pairs
                        .iter()
                        .map(|pair| (pair.name.as_str(), (instruction, pair))),
                );
            }
        }

        let mut found = Vec::new();
        let mut open: Vec<String> = names.iter().cloned().collect();
        while let Some(name) = open.pop() {
            let Some((instruction, pair)) = globals.remove(name.as_str()) else {
                continue;
            };
            open.extend(used(pair.value.as_deref().unwrap_or_default())?);
            found.push(Parameter {
                description: description(&instruction.comments, &name),
                value: self.globals.get(&name).unwrap_or_default().to_owned(),
                name,
                required: false,
                location: instruction.lines,
            });
        }
        Ok(found)
    }
}

/// Something that the client has to give.
fn client_parameter(instruction: &Instruction, name: &str, mount: &Mount) -> Parameter {
    Parameter {
        name: name.to_owned(),
        description: String::new(),
        value: String::new(),
        required: mount.is_required,
        location: instruction.lines,
    }
}
