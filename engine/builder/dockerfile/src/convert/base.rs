//! Base images: finds their configurations, and runs their `ONBUILD` triggers.

use std::sync::Arc;

use futures::future::try_join_all;
use shoal_buildkit::pb;
use shoal_image::reference::Reference;

use super::context::{self, NamedContext};
use super::stage::{Command, Stage, StageId};
use super::{Converter, SCRATCH, platform, remote};
use crate::ast::Kind;
use crate::config::Image;
use crate::ignore::Ignore;
use crate::llb::{Step, source};
use crate::{Error, ImageRequest, load, parse};

/// What a stage starts from.
#[derive(Debug)]
pub(super) enum Base {
    Scratch,
    Image {
        /// Step that gets the image, without its title if it is the first of a stage.
        step: Box<Step>,
        image: Box<Image>,
        config: Arc<[u8]>,
    },
    /// Files without a configuration.
    Files(Box<Step>),
    /// The result of another build, with its configuration.
    Build(Box<pb::Definition>, Option<Box<Image>>),
}

impl Converter<'_> {
    /// Finds what all needed stages start from. The triggers of an image can need further stages.
    pub(super) async fn resolve(&mut self, target: StageId) -> Result<(), Error> {
        loop {
            let needed = self.needed(target);
            let unresolved = needed.iter().copied().filter(|id| {
                let stage = &self.stages[*id];
                stage.base.is_none() && !stage.is_resolved
            });
            let unresolved: Vec<_> = unresolved.collect();
            let bases = unresolved.iter().map(|id| self.base_of(&self.stages[*id]));
            let bases = try_join_all(bases).await?;
            for (id, base) in unresolved.iter().zip(bases) {
                self.apply(*id, base);
            }

            let mut has_new_sources = false;
            for id in needed {
                has_new_sources |= self.add_triggers(id)?;
            }
            if !has_new_sources {
                return Ok(());
            }
        }
    }

    async fn base_of(&self, stage: &Stage) -> Result<Base, Error> {
        let base = self.find_base(stage).await;
        base.map_err(|error| error.at(stage.lines))
    }

    async fn find_base(&self, stage: &Stage) -> Result<Base, Error> {
        let platform = stage.platform.as_ref().unwrap_or(&self.target_platform);
        let name = match stage.is_replaced {
            true => &stage.name,
            false => &stage.base_name,
        };
        if let Some(context) = self.named_context(name, platform) {
            return self.open_context(&context, platform).await;
        }
        if stage.base_name == SCRATCH {
            return Ok(Base::Scratch);
        }

        // The 64 digits of an image's ID alone are no valid name.
        let id = format!("sha256:{}", stage.base_name);
        let base = if id.parse::<shoal_image::Digest>().is_ok() {
            &id
        } else {
            &stage.base_name
        };
        let reference = Reference::parse(base).map_err(|error| {
            let name = &stage.base_name;
            Error::new(format!("failed to parse stage name {name:?}: {error}"))
        })?;
        let name = reference.or_latest().to_string();
        let prefix = match self.options.is_multi_platform {
            true => format!("[{} internal]", platform::name(platform)),
            false => "[internal]".to_owned(),
        };
        let request = ImageRequest {
            log_name: format!("{prefix} load metadata for {name}"),
            name,
            platform: platform.clone(),
            ..ImageRequest::default()
        };
        self.image(request, stage.platform.is_none(), |reference| {
            format!("FROM {reference}")
        })
        .await
    }

    /// Asks for an image. `takes_any` accepts one for another platform if the client has named none.
    async fn image(
        &self,
        request: ImageRequest,
        takes_any: bool,
        title: impl FnOnce(&str) -> String,
    ) -> Result<Base, Error> {
        let mut platform = request.platform.clone();
        let info = self.host.image(request).await?;
        let image = Image::parse(&info.config)?;
        if takes_any
            && !self.is_platform_given
            && let Some(actual) = other_platform(&image, &platform)
        {
            platform = actual;
        }
        let title = title(&info.reference);
        let mode = &self.options.resolve_mode;
        let step = source::image(&info.reference, mode, platform, title);
        Ok(Base::Image {
            step: Box::new(step),
            image: Box::new(image),
            config: info.config.into(),
        })
    }

    async fn open_context(
        &self,
        context: &NamedContext,
        platform: &pb::Platform,
    ) -> Result<Base, Error> {
        let NamedContext { name, place } = context;
        let unsupported = || {
            Error::new(format!(
                "unsupported source {place:?} of the context {name:?}: use a folder, docker-image://NAME, \
                 oci-layout://DIR@DIGEST, a URL, or target:NAME in bake"
            ))
        };
        let (kind, value) = place.split_once(':').ok_or_else(unsupported)?;
        match kind {
            "docker-image" | "oci-layout" => {
                self.open_image(name, kind, value.trim_start_matches('/'), platform)
                    .await
            }
            "local" => self.open_folder(name, value).await,
            "input" => self.open_input(name, value),
            _ => {
                let title = format!("[context {name}] {place}");
                let step = remote::source(place, "context", title)?.ok_or_else(unsupported)?;
                Ok(Base::Files(Box::new(step)))
            }
        }
    }

    async fn open_image(
        &self,
        name: &str,
        kind: &str,
        image: &str,
        platform: &pb::Platform,
    ) -> Result<Base, Error> {
        if image == SCRATCH {
            return Ok(Base::Scratch);
        }
        let invalid = |error| {
            Error::new(format!(
                "invalid image {image:?} of the context {name:?}: {error}"
            ))
        };
        let mut request = ImageRequest {
            platform: platform.clone(),
            ..ImageRequest::default()
        };
        if kind == "docker-image" {
            let reference = Reference::parse(image).map_err(invalid)?;
            request.name = reference.or_latest().to_string();
            request.log_name = format!("[context {name}] load metadata for {image}");
            let title = |_: &str| format!("[context {name}] {image}");
            return self.image(request, true, title).await;
        }

        // The client's store has the name of the folder; the image itself only has a digest.
        let (store, digest) = image.rsplit_once('@').ok_or_else(|| {
            Error::new(format!(
                "the context {name:?} has no digest: oci-layout://{image}"
            ))
        })?;
        let context = name.split("::").next().unwrap_or(name);
        let reference = Reference::parse(&format!("{context}@{digest}")).map_err(invalid)?;
        request.name = reference.to_string();
        request.log_name = format!("[context {name}] load metadata for {reference}");
        request.store = store.to_owned();
        let title = |_: &str| format!("[context {name}] OCI load from client");
        let mut base = self.image(request, true, title).await?;
        if let Base::Image { step, .. } = &mut base {
            let attributes = [
                (
                    "oci.session",
                    context::session(self.source.request, store).to_owned(),
                ),
                ("oci.store", store.to_owned()),
            ];
            let platform = step.platform.take();
            **step = source::source(
                format!("oci-layout://{reference}"),
                attributes,
                step.name.clone(),
                &["source.ocilayout"],
            );
            step.platform = platform;
        }
        Ok(base)
    }

    /// Opens a folder of the client. Its `.dockerignore` applies.
    async fn open_folder(&self, name: &str, folder: &str) -> Result<Base, Error> {
        const IGNORE_FILE: &str = ".dockerignore";
        let request = self.source.request;
        let session = context::session(request, folder);
        let paths = [IGNORE_FILE.to_owned()];
        let ignore = source::files(
            folder,
            session,
            &format!("context:{name}-{IGNORE_FILE}"),
            &paths,
            format!("[context {name}] load {IGNORE_FILE}"),
        );
        let files = load::read(self.host, ignore.definition(), &paths).await?;

        let key = request.options.get(&format!("sharedkey:localdir:{name}"));
        let hint = match key {
            Some(key) => format!("context:{name}-{key}"),
            None => format!("context:{name}"),
        };
        let title = format!("[context {name}] load from client");
        let mut step = source::folder(folder, session, &hint, title);
        if let Some(Some(text)) = files.into_iter().next() {
            context::exclude(&mut step, &Ignore::parse(IGNORE_FILE, &text)?);
        }
        Ok(Base::Files(Box::new(step)))
    }

    /// Opens the result of another build, such as a linked target of bake.
    fn open_input(&self, name: &str, input: &str) -> Result<Base, Error> {
        let request = self.source.request;
        let definition = request.inputs.get(input).ok_or_else(|| {
            Error::new(format!(
                "invalid input {input:?} for the context {name:?}: the client has not given it"
            ))
        })?;
        let metadata = request.options.get(&format!("input-metadata:{input}"));
        let image = match metadata {
            Some(metadata) => image_of_input(name, metadata)?,
            None => None,
        };
        Ok(Base::Build(
            Box::new(definition.clone()),
            image.map(Box::new),
        ))
    }

    /// Starts a stage from its base.
    fn apply(&mut self, id: StageId, base: Base) {
        let target_platform = self.target_platform.clone();
        let has_platform = self.options.is_multi_platform;
        let stage = &mut self.stages[id];
        stage.is_resolved = true;
        let platform = stage.platform.get_or_insert(target_platform).clone();
        if let Base::Image { image, .. } = &base
            && let Some(actual) = other_platform(image, &platform)
        {
            stage.wrong_platform = Some((platform::name(&actual), platform::name(&platform)));
        }
        let empty = Image {
            architecture: platform.architecture,
            os: platform.os,
            variant: platform.variant,
            ..Image::default()
        };
        stage.image = empty;
        match base {
            Base::Scratch => "/".clone_into(&mut stage.image.config.working_dir),
            Base::Image {
                mut step,
                image,
                config,
            } => {
                stage.platform.clone_from(&step.platform);
                step.ranges = vec![crate::range(stage.lines.0, stage.lines.1)];
                if let Some(from) = &stage.from {
                    step.command.clone_from(&from.original);
                }
                if step.name.starts_with("FROM ") {
                    step.name = stage.title(&step.name, false, has_platform);
                }
                stage.image = *image;
                stage.image.created = None;
                stage.base_config = config;
                if !stage.image.is_empty() {
                    stage.files = Some(self.graph.add(*step));
                }
            }
            Base::Files(step) => {
                let files = self.graph.add(*step);
                self.context.add_folder(files.step);
                stage.files = Some(files);
            }
            Base::Build(definition, image) => {
                stage.files = self.graph.import(*definition);
                if let Some(image) = image {
                    stage.image = *image;
                    stage.image.created = None;
                }
            }
        }
    }

    /// Puts the `ONBUILD` triggers of the base in front of a stage's instructions. Returns whether they read
    /// stages that were not known before.
    fn add_triggers(&mut self, id: StageId) -> Result<bool, Error> {
        let stage = &mut self.stages[id];
        if stage.has_triggers || id >= self.own_stages || stage.is_replaced {
            return Ok(false);
        }
        stage.has_triggers = true;
        let lines = stage.lines;
        let mut triggers = Vec::new();
        for text in stage.image.config.on_build.take().unwrap_or_default() {
            triggers.push(parse::parse_trigger(&text).map_err(|error| error.at(lines))?);
        }
        if let Some(base) = stage.base {
            let commands = self.stages[base].commands.iter();
            triggers.extend(
                commands.filter_map(|command| match &command.instruction.kind {
                    Kind::OnBuild(trigger) => Some((**trigger).clone()),
                    _ => None,
                }),
            );
        }

        let mut commands = Vec::with_capacity(triggers.len());
        for mut trigger in triggers {
            trigger.lines = lines;
            let sources = self.sources(&trigger).map_err(|error| error.at(lines))?;
            commands.push(Command {
                instruction: Arc::new(trigger),
                sources,
                is_trigger: true,
            });
        }
        let has_sources = commands
            .iter()
            .any(|command| command.sources.iter().any(Option::is_some));
        let stage = &mut self.stages[id];
        stage.steps += commands.len();
        stage.commands.splice(0..0, commands);
        Ok(has_sources)
    }
}

/// Returns the platform of an image if it is known and needs another machine than `wanted`.
fn other_platform(image: &Image, wanted: &pb::Platform) -> Option<pb::Platform> {
    let actual = pb::Platform {
        architecture: shoal_proto::syntax::platform::go_architecture(&image.architecture)
            .to_owned(),
        os: image.os.clone(),
        variant: image.variant.clone(),
        ..pb::Platform::default()
    };
    let is_known = !image.os.is_empty() && !image.architecture.is_empty();
    (is_known && !platform::is_same_machine(wanted, &actual)).then(|| platform::normal(actual))
}

/// Reads the configuration in the metadata of another build. Its values are base64, as Go writes bytes.
fn image_of_input(name: &str, metadata: &str) -> Result<Option<Image>, Error> {
    let invalid = |reason: String| {
        Error::new(format!(
            "failed to parse the metadata of the context {name:?}: {reason}"
        ))
    };
    let metadata: std::collections::BTreeMap<String, Option<String>> =
        serde_json::from_str(metadata).map_err(|error| invalid(error.to_string()))?;
    let Some(Some(config)) = metadata.get("containerimage.config") else {
        return Ok(None);
    };
    let config = base64::Engine::decode(&base64::engine::general_purpose::STANDARD, config)
        .map_err(|error| invalid(error.to_string()))?;
    Image::parse(&config).map(Some)
}
