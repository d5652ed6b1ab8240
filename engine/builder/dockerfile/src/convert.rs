//! Turns a Dockerfile into the build graph.
//!
//! 1. The options of the client become [`options::Options`].
//! 2. [`Converter::stages`] finds the stages and what they need of each other.
//! 3. [`base`] asks for the configurations of the images that the target needs.
//! 4. [`instruction`] converts the instructions of these stages.
//! 5. [`Converter::finish`] writes the graph.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::try_join_all;
use shoal_buildkit::pb;
use shoal_proto::time::Timestamp;

use crate::answer::{self, Answer, Outline, Question};
use crate::ast::{Dockerfile, Instruction, Kind, Pair};
use crate::lint::{self, Settings};
use crate::llb::Graph;
use crate::{Error, Host, Outcome, Request, Target, expand, parse};
use context::Context;
use environment::Environment;
use options::Options;
use sbom::Scanner;
use stage::{Command, Stage, StageId};

mod base;
mod checks;
pub(crate) mod context;
mod copy;
mod environment;
mod instruction;
mod mount;
pub(crate) mod options;
mod outline;
mod path;
pub(crate) mod platform;
pub(crate) mod remote;
mod run;
mod sbom;
mod settings;
mod stage;
#[cfg(test)]
mod tests;
mod unused;

/// Name of the empty base image.
const SCRATCH: &str = "scratch";

/// Converts a Dockerfile, or answers a question about it.
///
/// # Errors
/// Fails if the file or an option is invalid, or if `host` fails. The error names the lines.
pub async fn convert(request: Request, host: &dyn Host) -> Result<Outcome, Error> {
    let question = request.options.get("requestid");
    let question = question.map(|name| Question::parse(name)).transpose()?;
    let parsed = parse::parse(&request.file_name, &request.text);
    let file = match (&question, parsed) {
        (Some(Question::Describe), _) => return answer::describe().map(Outcome::Answer),
        (Some(Question::Lint), Err(error)) => {
            let answer = answer::lint(&[], Some(&error), &request);
            return answer.map(Outcome::Answer);
        }
        (_, file) => file?,
    };
    let options = Options::parse(&request.options)?;
    let source = Source {
        request: &request,
        file: &file,
        options: &options,
        settings: Settings::new(
            file.directives.get("check").map(String::as_str),
            options.check.as_deref(),
        )?,
        host,
    };
    match question {
        Some(question) => source.answer(question).await.map(Outcome::Answer),
        None => source.build().await,
    }
}

impl Source<'_> {
    async fn answer(&self, question: Question) -> Result<Answer, Error> {
        let mut converter = Converter::new(self, self.options.platforms.first());
        match question {
            Question::Describe => answer::describe(),
            Question::Targets => answer::targets(self.file, self.request),
            Question::Outline => {
                let target = converter.run().await?;
                answer::outline(&converter.outline(target)?, self.request)
            }
            Question::Lint => {
                // Without a target, the checks are for all stages.
                converter.has_all_stages = self.options.target.is_empty();
                let error = converter.run().await.err();
                let findings = converter.check();
                let error = error.or_else(|| lint::error(&findings, &self.settings));
                answer::lint(&findings, error.as_ref(), self.request)
            }
        }
    }

    async fn build(&self) -> Result<Outcome, Error> {
        let platforms = match self.options.platforms.as_slice() {
            [] => vec![None],
            platforms => platforms.iter().map(Some).collect(),
        };
        let builds = platforms.into_iter().map(|platform| async move {
            let mut converter = Converter::new(self, platform);
            let target = converter.run().await;
            // The findings do not depend on the platform, so one converter is enough.
            let findings = match platform == self.options.platforms.first() {
                true => converter.check(),
                false => Vec::new(),
            };
            let violation = lint::error(&findings, &self.settings);
            // Findings often explain an error, so the user gets them in any case.
            findings
                .into_iter()
                .for_each(|finding| self.host.warn(finding));
            let target = target?;
            if let Some(error) = violation {
                return Err(error);
            }
            if self.options.is_classic {
                converter.warn_of_unused_arguments();
            }
            let scanner = converter.scanner().await?;
            converter.finish(target, scanner)
        });
        try_join_all(builds).await.map(Outcome::Build)
    }
}

/// What the conversions for all platforms share.
struct Source<'a> {
    request: &'a Request,
    file: &'a Dockerfile,
    options: &'a Options,
    settings: Settings,
    host: &'a dyn Host,
}

/// The conversion for one platform.
struct Converter<'a> {
    source: &'a Source<'a>,
    host: &'a dyn Host,
    options: &'a Options,
    target_platform: pb::Platform,
    /// Whether the client has named the platform.
    is_platform_given: bool,
    /// Whether stages that the target does not need are converted, too.
    has_all_stages: bool,
    /// Arguments before the first `FROM`, and those that every file has.
    globals: Environment,
    /// Arguments that the converted stages have declared, also by triggers of their base images.
    declared: BTreeSet<String>,
    epoch: Option<Timestamp>,
    /// `epoch` as the history of images has it.
    created: Option<String>,
    stages: Vec<Stage>,
    /// Number of stages in the file. Later ones are images that `--from` names.
    own_stages: usize,
    graph: Graph,
    context: Context,
    outline: Outline,
}

impl<'a> Converter<'a> {
    fn new(source: &'a Source<'a>, platform: Option<&pb::Platform>) -> Self {
        let host_platform = platform::normal(source.request.host_platform.clone());
        Self {
            source,
            host: source.host,
            options: source.options,
            target_platform: platform.cloned().unwrap_or(host_platform),
            is_platform_given: platform.is_some(),
            has_all_stages: false,
            globals: Environment::default(),
            declared: BTreeSet::new(),
            epoch: source.options.epoch,
            created: None,
            stages: Vec::new(),
            own_stages: 0,
            graph: Graph::default(),
            context: Context::default(),
            outline: Outline::default(),
        }
    }

    /// Converts all needed stages. Returns the stage to build.
    async fn run(&mut self) -> Result<StageId, Error> {
        self.globals()?;
        self.stages()?;
        let target = self.target()?;
        self.connect()?;

        self.context = Context::open(self.source, &mut self.graph)?;
        self.resolve(target).await?;
        for id in self.needed(target) {
            self.convert_stage(id)?;
        }
        Ok(target)
    }

    /// Returns the stages to convert. Their numbers are in the order of the file.
    fn needed(&self, target: StageId) -> BTreeSet<StageId> {
        let start = match self.has_all_stages {
            true => 0..self.own_stages,
            false => target..target + 1,
        };
        stage::reachable(&self.stages, start)
    }

    /// Returns the arguments that every file has.
    fn predefined(&self) -> Environment {
        let stages = self.source.file.instructions.iter();
        let mut names = stages.filter_map(|instruction| match &instruction.kind {
            Kind::From { name, .. } => Some(name.as_deref().unwrap_or_default()),
            _ => None,
        });
        let target = match self.options.target.as_str() {
            "" => names.next_back().unwrap_or_default(),
            target => target,
        };
        environment::predefined(
            &platform::normal(self.source.request.host_platform.clone()),
            &self.target_platform,
            target,
            &self.options.arguments,
        )
    }

    /// Collects the arguments that `FROM` can use.
    fn globals(&mut self) -> Result<(), Error> {
        self.globals = self.predefined();
        let instructions = self.source.file.instructions.iter();
        for instruction in instructions.take_while(|it| !matches!(it.kind, Kind::From { .. })) {
            let Kind::Arg(pairs) = &instruction.kind else {
                continue;
            };
            for pair in pairs {
                let value = self.global(pair);
                if let Some(value) = value.map_err(|error| error.at(instruction.lines))? {
                    self.globals.set(&pair.name, &value);
                }
            }
        }

        if self.epoch.is_none()
            && let Some(text) = self.globals.get("SOURCE_DATE_EPOCH")
        {
            self.epoch = options::epoch(text)?;
        }
        self.created = self.epoch.map(rfc3339);
        Ok(())
    }

    /// Returns the value of an argument before the first `FROM`.
    fn global(&self, pair: &Pair) -> Result<Option<String>, Error> {
        if let Some(value) = self.options.arguments.get(&pair.name) {
            return Ok(Some(value.clone()));
        }
        let value = pair.value.as_deref().map(|value| self.expand_global(value));
        value.transpose()
    }

    fn expand_global(&self, text: &str) -> Result<String, Error> {
        let expanded = expand::expand(text, self.globals.values(), self.source.file.escape)?;
        Ok(expanded.text)
    }

    /// Finds the stages of the file.
    fn stages(&mut self) -> Result<(), Error> {
        for instruction in &self.source.file.instructions {
            if let Kind::From {
                image,
                name,
                platform,
            } = &instruction.kind
            {
                let stage = self
                    .stage(image, name.as_deref(), platform.as_deref())
                    .map_err(|error| error.at(instruction.lines))?;
                self.stages.push(Stage {
                    lines: instruction.lines,
                    from: Some(Arc::new(instruction.clone())),
                    ..stage
                });
            } else if let Some(stage) = self.stages.last_mut() {
                stage.commands.push(Command {
                    instruction: Arc::new(instruction.clone()),
                    sources: Vec::new(),
                    is_trigger: false,
                });
            }
        }
        self.own_stages = self.stages.len();
        if self.stages.is_empty() {
            return Err(Error::new("dockerfile contains no stages to build"));
        }

        for stage in &mut self.stages {
            let commands = stage.commands.iter();
            let steps = commands.filter(|command| stage::is_step(&command.instruction.kind));
            let has_image = stage.base.is_none() && stage.base_name != SCRATCH;
            stage.steps = steps.count() + usize::from(has_image);
        }
        Ok(())
    }

    fn stage(
        &self,
        image: &str,
        name: Option<&str>,
        platform: Option<&str>,
    ) -> Result<Stage, Error> {
        let base_name = self.expand_global(image)?;
        if base_name.is_empty() {
            return Err(Error::new(format!(
                "base name ({image}) should not be blank: no ARG before the first FROM gives it a value"
            )));
        }
        let platform = match platform {
            None => None,
            Some(text) => {
                let name = self.expand_global(text)?;
                if name.is_empty() {
                    return Err(Error::new(format!(
                        "empty platform value from expression {text}"
                    )));
                }
                Some(platform::parse(&name)?)
            }
        };

        let name = name.unwrap_or_default();
        let number = self.stages.len();
        let is_replaced = !name.is_empty()
            && self
                .named_context(name, platform.as_ref().unwrap_or(&self.target_platform))
                .is_some();
        Ok(Stage {
            base: match is_replaced {
                true => None,
                false => self.find_stage(&base_name),
            },
            base_name,
            name: name.to_owned(),
            label: match name {
                "" => format!("stage-{number}"),
                name => name.to_owned(),
            },
            platform,
            is_replaced,
            ignores_cache: self.options.ignores_cache(name),
            ..Stage::default()
        })
    }

    /// Returns the last stage with a name.
    fn find_stage(&self, name: &str) -> Option<StageId> {
        let stages = self.stages.iter();
        let own = |stage: &Stage| !stage.name.is_empty() && stage.name.eq_ignore_ascii_case(name);
        stages
            .enumerate()
            .rev()
            .find(|(_, stage)| own(stage))
            .map(|(id, _)| id)
    }

    fn target(&self) -> Result<StageId, Error> {
        let wanted = self.options.target.as_str();
        if wanted.is_empty() {
            return Ok(self.own_stages - 1);
        }
        let by_number = || {
            wanted
                .parse()
                .ok()
                .filter(|number| *number < self.own_stages)
        };
        self.find_stage(wanted).or_else(by_number).ok_or_else(|| {
            let names = self.stages.iter().map(|stage| stage.name.as_str());
            let names: Vec<_> = names.filter(|name| !name.is_empty()).collect();
            Error::new(match names.as_slice() {
                [] => format!("target stage {wanted:?} could not be found: no stage has a name"),
                names => format!(
                    "target stage {wanted:?} could not be found: the stages are {}",
                    names.join(", ")
                ),
            })
        })
    }

    /// Finds the stages that instructions copy from.
    fn connect(&mut self) -> Result<(), Error> {
        for id in 0..self.own_stages {
            let mut commands = std::mem::take(&mut self.stages[id].commands);
            for command in &mut commands {
                let instruction = Arc::clone(&command.instruction);
                command.sources = self
                    .sources(&instruction)
                    .map_err(|error| error.at(instruction.lines))?;
            }
            self.stages[id].commands = commands;
        }
        if let [only] = self.stages.as_mut_slice() {
            only.label.clear();
        }
        Ok(())
    }

    fn sources(&mut self, instruction: &Instruction) -> Result<Vec<Option<StageId>>, Error> {
        let names: Vec<Option<String>> = match &instruction.kind {
            Kind::Copy(copy) => vec![copy.from.clone()],
            Kind::Run(run) => run.mounts.iter().map(mount::source_name).collect(),
            _ => return Ok(Vec::new()),
        };
        let mut sources = Vec::with_capacity(names.len());
        for name in names {
            let source = match name {
                Some(name) => Some(self.source(&name, instruction.lines)?),
                None => None,
            };
            sources.push(source);
        }
        Ok(sources)
    }

    /// Finds what `--from` names: a stage by name or number, or an image.
    fn source(&mut self, name: &str, lines: (u32, u32)) -> Result<StageId, Error> {
        if name.contains('$') {
            return Err(Error::new(format!(
                "variable expansion is not supported for --from={name}: name a stage instead, which begins with \
                 FROM {name} AS ..."
            )));
        }
        if let Some(id) = self.find_stage(name) {
            return Ok(id);
        }
        if let Ok(number) = name.parse::<usize>() {
            if number >= self.own_stages {
                return Err(Error::new(format!(
                    "invalid stage index {number}: the file has {} stages, counted from 0",
                    self.own_stages
                )));
            }
            return Ok(number);
        }
        let images = self.stages.iter().skip(self.own_stages);
        let known = images.clone().position(|stage| stage.base_name == name);
        if let Some(position) = known {
            return Ok(self.own_stages + position);
        }
        self.stages.push(Stage {
            base_name: name.to_owned(),
            lines,
            ..Stage::default()
        });
        Ok(self.stages.len() - 1)
    }

    fn finish(mut self, target: StageId, scanner: Option<Scanner>) -> Result<Target, Error> {
        // Everything of the target is exported.
        self.context.use_path(self.stages[target].files, "/");
        let scanned = match &scanner {
            Some(_) => self.scanned(target),
            None => Vec::new(),
        };
        for (_, files) in &scanned {
            self.context.use_path(*files, "/");
        }
        self.context.limit_folders(&mut self.graph);

        let request = self.source.request;
        let source = pb::SourceInfo {
            filename: request.file_name.clone(),
            data: request.text.clone().into(),
            definition: request.origin.clone(),
            language: "Dockerfile".to_owned(),
        };
        let damaged = |error| Error::new(format!("an input of the build is damaged: {error}"));
        let files = self.stages[target].files;
        let definition = self.graph.definition(files, &source).map_err(damaged)?;
        let sbom = scanner.map(|scanner| self.sbom(scanner, files, scanned, &source));
        let sbom = sbom.transpose().map_err(damaged)?;

        let stage = &mut self.stages[target];
        let image = &mut stage.image;
        let labels = image.config.labels.get_or_insert_default();
        labels.extend(self.options.labels.clone());
        if self.is_platform_given {
            let platform = &self.target_platform;
            image.os.clone_from(&platform.os);
            image.architecture.clone_from(&platform.architecture);
            image.variant.clone_from(&platform.variant);
        }
        image.created = self.created;
        Ok(Target {
            platform: self.target_platform,
            definition,
            config: image.to_json()?,
            base_config: stage.base_config.to_vec(),
            sbom,
        })
    }
}

/// Formats a time. Timestamps have no text for 1970 itself, the usual value of `SOURCE_DATE_EPOCH`.
fn rfc3339(time: Timestamp) -> String {
    match time.is_zero() {
        true => "1970-01-01T00:00:00Z".to_owned(),
        false => time.to_string(),
    }
}
