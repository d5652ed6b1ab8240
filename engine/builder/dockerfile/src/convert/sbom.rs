//! The list of the software in an image (SBOM): its option, and the files that it covers.
//!
//! The builder makes the list itself. With `generator=IMAGE`, that image runs as the last step, in the same way
//! as in BuildKit.

use shoal_buildkit::pb;
use shoal_image::reference::Reference;
use shoal_proto::syntax::boolean;

use super::stage::StageId;
use super::{Converter, context, platform};
use crate::config::Image;
use crate::llb::{Files, NONE, Step, source};
use crate::{Error, ImageRequest, Sbom, ScannedFiles};

const OPTION: &str = "attest:sbom";
const SCAN_CONTEXT: &str = "BUILDKIT_SBOM_SCAN_CONTEXT";
const SCAN_STAGE: &str = "BUILDKIT_SBOM_SCAN_STAGE";

/// Arguments of BuildKit that choose what an SBOM covers. Commands do not see them.
pub(super) const SCAN_ARGUMENTS: [&str; 2] = [SCAN_CONTEXT, SCAN_STAGE];

/// Folders in the container of a generator.
const IMAGE_FILES: &str = "/run/src/core/sbom";
const OTHER_FILES: &str = "/run/src/extras";
const OUTPUT: &str = "/run/out";

/// Makes the list.
#[derive(Debug)]
pub(super) enum Scanner {
    Builder,
    Image {
        name: String,
        source: Box<Step>,
        meta: Box<pb::Meta>,
    },
}

impl Converter<'_> {
    /// Returns what makes the list, or `None` if the client does not want one.
    pub(super) async fn scanner(&self) -> Result<Option<Scanner>, Error> {
        let Some(option) = self.source.request.options.get(OPTION) else {
            return Ok(None);
        };
        let fields = option.split(',').filter_map(|field| field.split_once('='));
        let mut env = Vec::new();
        let mut generator = "";
        for (name, value) in fields {
            match name {
                "generator" => generator = value,
                "disabled" if boolean::is_true(value) => return Ok(None),
                _ => env.push(format!("BUILDKIT_SCAN_{name}={value}")),
            }
        }
        if generator.is_empty() {
            return Ok(Some(Scanner::Builder));
        }
        let reference = Reference::parse(generator).map_err(|error| {
            Error::new(format!("invalid SBOM generator {generator:?}: {error}"))
        })?;
        let name = reference.or_latest().to_string();
        // The generator runs on this host, whatever the image is for.
        let host = platform::normal(self.source.request.host_platform.clone());
        let request = ImageRequest {
            name,
            platform: host.clone(),
            log_name: format!("[internal] load metadata for {generator}"),
            ..ImageRequest::default()
        };
        let info = self.host.image(request).await?;
        let config = Image::parse(&info.config)?.config;
        let args: Vec<_> = config
            .entrypoint
            .into_iter()
            .chain(config.cmd)
            .flatten()
            .collect();
        if args.is_empty() {
            return Err(Error::new(format!(
                "the SBOM generator {generator} has no command: its image needs ENTRYPOINT or CMD"
            )));
        }
        env.splice(0..0, config.env.unwrap_or_default());
        env.push(format!("BUILDKIT_SCAN_DESTINATION={OUTPUT}/"));
        env.push(format!("BUILDKIT_SCAN_SOURCE={IMAGE_FILES}"));
        let cwd = match config.working_dir.as_str() {
            "" => "/".to_owned(),
            folder => folder.to_owned(),
        };
        let meta = pb::Meta {
            args,
            env,
            cwd,
            user: config.user,
            remove_mount_stubs_recursive: true,
            ..pb::Meta::default()
        };
        let mode = &self.options.resolve_mode;
        let title = format!("docker-image://{}", info.reference);
        Ok(Some(Scanner::Image {
            name: generator.to_owned(),
            source: Box::new(source::image(&info.reference, mode, host, title)),
            meta: Box::new(meta),
        }))
    }

    /// Returns the stages and the context that the list covers besides the target.
    pub(super) fn scanned(&self, target: StageId) -> Vec<(String, Files)> {
        let mut scanned = Vec::new();
        let own = self.stages.iter().enumerate().take(self.own_stages);
        for (id, stage) in own.filter(|(id, stage)| *id != target && stage.is_done) {
            if self.is_scanned(id, SCAN_STAGE) {
                let name = match stage.name.as_str() {
                    "" => format!("stage-{id}"),
                    name => name.to_owned(),
                };
                scanned.push((name, stage.files));
            }
        }
        if self.is_scanned(target, SCAN_CONTEXT) {
            scanned.push((context::CONTEXT.to_owned(), self.context.files));
        }
        scanned
    }

    /// Returns whether an argument is true for a stage, or lists its name. The file must declare the argument.
    fn is_scanned(&self, id: StageId, argument: &str) -> bool {
        let stage = &self.stages[id];
        let mut own = stage.arguments.iter().rev();
        let own = own.find(|known| known.name == argument);
        let value = own.and_then(|known| known.value.as_deref());
        match value.or_else(|| self.globals.get(argument)) {
            Some(word) if boolean::is_true(word) => true,
            Some(names) => {
                !stage.name.is_empty() && names.split(',').any(|name| name.trim() == stage.name)
            }
            None => false,
        }
    }

    /// Returns the graphs that the list is made from.
    pub(super) fn sbom(
        &mut self,
        scanner: Scanner,
        files: Files,
        others: Vec<(String, Files)>,
        info: &pb::SourceInfo,
    ) -> Result<Sbom, prost::DecodeError> {
        let Scanner::Image { name, source, meta } = scanner else {
            let all = [("sbom".to_owned(), files)].into_iter().chain(others);
            let all = all.map(|(name, files)| {
                let definition = self.graph.definition(files, info)?;
                Ok(ScannedFiles { name, definition })
            });
            return all.collect::<Result<_, _>>().map(Sbom::Files);
        };

        let mut meta = *meta;
        let mount = |dest: String, readonly| pb::Mount {
            dest,
            readonly,
            output: if readonly { NONE } else { 0 },
            ..pb::Mount::default()
        };
        let root = self.graph.add(*source);
        let platform = platform::normal(self.source.request.host_platform.clone());
        let mut step = Step::new(
            pb::op::Op::Exec(pb::ExecOp::default()),
            format!(
                "[{}] generating sbom using {name}",
                platform::name(&self.target_platform)
            ),
        );
        let mut mounts = vec![pb::Mount {
            input: step.input(Some(root)),
            output: NONE,
            ..mount("/".to_owned(), false)
        }];
        // What the generator leaves here is the result.
        mounts.push(pb::Mount {
            input: NONE,
            ..mount(OUTPUT.to_owned(), false)
        });
        mounts.push(pb::Mount {
            input: NONE,
            mount_type: pb::MountType::Tmpfs.into(),
            tmpfs_opt: Some(pb::TmpfsOpt::default()),
            output: NONE,
            ..mount("/tmp".to_owned(), false)
        });
        if !others.is_empty() {
            meta.env
                .push(format!("BUILDKIT_SCAN_SOURCE_EXTRAS={OTHER_FILES}"));
        }
        let others = others.into_iter();
        let others = others.map(|(name, files)| (format!("{OTHER_FILES}/sbom-{name}"), files));
        for (dest, files) in [(IMAGE_FILES.to_owned(), files)].into_iter().chain(others) {
            mounts.push(pb::Mount {
                input: step.input(files),
                ..mount(dest, true)
            });
        }
        step.platform = Some(platform);
        step.capabilities.extend([
            "exec.meta.base",
            "exec.meta.setsdefaultpath",
            "exec.mount.bind",
            "exec.mount.tmpfs",
        ]);
        step.operation = pb::op::Op::Exec(pb::ExecOp {
            meta: Some(meta),
            mounts,
            ..pb::ExecOp::default()
        });
        let output = self.graph.add(step);
        self.graph
            .definition(Some(output), info)
            .map(Sbom::Generated)
    }
}
