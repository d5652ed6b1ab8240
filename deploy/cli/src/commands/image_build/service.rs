//! The build of one service of a Compose project.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use shoal_build_client::StatusResponse;
use shoal_build_client::progress::{Display, Mode};
use shoal_build_client::session::secrets::Secret;
use shoal_cli_client::context::Context;
use shoal_compose::Project;
use shoal_compose::machine::label;
use shoal_compose::model::{Build, Pairs, Service};

use super::flags::{BuildArgs, ClassicFlags};
use crate::parse::{pair, size};

// The settings for all builds of a command. They win over the keys of the services.
#[derive(Debug, Clone, Default, Args)]
#[group(skip)]
pub(crate) struct Options {
    /// Set an argument of the Dockerfiles; without a value, take it from the environment
    #[arg(long, value_name = "NAME[=VALUE]")]
    pub(crate) build_arg: Vec<String>,
    /// Builder to use; Shoal's daemon is the only one
    #[arg(long, hide = true)]
    pub(crate) builder: Option<String>,
    /// Check the Dockerfiles instead of building
    #[arg(long)]
    pub(crate) check: bool,
    /// Memory limit of the steps
    #[arg(short, long, value_name = "BYTES", value_parser = size::bytes)]
    pub(crate) memory: Option<i64>,
    /// Run all steps, also unchanged ones
    #[arg(long)]
    pub(crate) no_cache: bool,
    /// Type of progress output: auto, plain, tty, rawjson or quiet [env: BUILDKIT_PROGRESS]
    #[arg(long, value_name = "TYPE")]
    pub(crate) progress: Option<Mode>,
    /// Attach the provenance
    #[arg(long, value_name = "BOOL|OPTIONS")]
    pub(crate) provenance: Option<String>,
    /// Pull the base images again, even if they are there
    #[arg(long)]
    pub(crate) pull: bool,
    /// Push the images of the services that have the key "image"
    #[arg(long)]
    pub(crate) push: bool,
    /// Print only errors
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// Attach a list of the installed software
    #[arg(long, value_name = "BOOL|OPTIONS")]
    pub(crate) sbom: Option<String>,
    /// Give an SSH agent or keys to the steps (default or NAME[=SOCKET|KEY[,KEY]])
    #[arg(long, value_name = "AGENT")]
    pub(crate) ssh: Vec<String>,
    /// The images only run on this daemon, so one of several `platforms` suffices.
    #[arg(skip)]
    pub(crate) is_local: bool,
}

impl Options {
    /// Returns a display that builds can share.
    pub(crate) fn display(&self) -> anyhow::Result<Display> {
        let flags = BuildArgs {
            quiet: self.quiet,
            progress: self.progress,
            ..BuildArgs::default()
        };
        flags.mode().map(Display::new)
    }
}

/// The parts of a service's build that the flags of `shoal build` cannot express.
pub(super) struct Member<'a> {
    service: &'a str,
    pub(super) display: &'a Display,
    /// The text of `dockerfile_inline`.
    pub(super) dockerfile: Option<&'a str>,
    pub(super) secrets: BTreeMap<String, Secret>,
    /// The files that the project declares as secrets, by their keys.
    pub(super) secret_files: &'a BTreeMap<String, PathBuf>,
}

impl Member<'_> {
    /// Adds the service to the names of steps, as buildx does: `[web 2/3] RUN make`.
    pub(super) fn name_steps(&self, mut message: StatusResponse) -> StatusResponse {
        for vertex in &mut message.vertexes {
            vertex.name = match vertex.name.strip_prefix('[') {
                Some(rest) => format!("[{} {rest}", self.service),
                None => format!("[{}] {}", self.service, vertex.name),
            };
        }
        message
    }
}

/// A service that has the key `build`.
#[derive(Clone, Copy)]
pub(crate) struct ServiceBuild<'a> {
    project: &'a Project,
    service: &'a Service,
    pub(crate) name: &'a str,
    pub(crate) build: &'a Build,
}

impl<'a> ServiceBuild<'a> {
    /// Also finds a disabled service, because its image may be the base of another one.
    pub(crate) fn find(project: &'a Project, name: &'a str) -> Option<Self> {
        let service = project.services.get(name).or(project.disabled.get(name))?;
        let build = service.build.as_ref()?;
        Some(Self {
            project,
            service,
            name,
            build,
        })
    }

    pub(crate) fn image(self) -> String {
        self.project.image_of(self.name)
    }

    /// Returns an error at the position of a key below `build`.
    pub(crate) fn error(self, key: &str, message: &str) -> anyhow::Error {
        let path = ["services", self.name, "build", key];
        self.project.diagnostic(&path, message).into()
    }

    pub(crate) async fn run(
        self,
        context: &Context,
        options: &Options,
        display: &Display,
    ) -> anyhow::Result<()> {
        if !matches!(self.build.isolation.as_deref(), None | Some("default")) {
            return Err(self.error("isolation", "the key applies only to Windows containers"));
        }

        let member = Member {
            service: self.name,
            display,
            dockerfile: self.build.dockerfile_inline.as_deref(),
            secrets: self.secrets()?,
            secret_files: &self.project.secret_files,
        };
        Box::pin(self.flags(options).run_as(context, Some(member))).await
    }

    fn flags(self, options: &Options) -> BuildArgs {
        let build = self.build;
        let mut labels = build.labels.clone();
        labels.insert(label::PROJECT.to_owned(), self.project.name.clone());
        labels.insert(label::SERVICE.to_owned(), self.name.to_owned());

        let mut allow = build.entitlements.clone();
        allow.extend(build.privileged.then(|| "security.insecure".to_owned()));

        let mut classic = ClassicFlags::default();
        classic.memory = options.memory;

        let hosts = build.extra_hosts.iter().map(|host| pair::split(host));
        let ulimits = build.ulimits.iter();
        let ulimits = ulimits.map(|(name, limit)| format!("{name}={}:{}", limit.soft, limit.hard));

        BuildArgs {
            add_host: hosts.collect(),
            allow,
            build_arg: self.arguments(options),
            build_context: self.contexts(),
            builder: options.builder.clone(),
            cache_from: build.cache_from.clone(),
            cache_to: build.cache_to.clone(),
            check: options.check,
            classic,
            context: build.context.clone(),
            file: self.dockerfile(),
            label: joined(&labels),
            network: build.network.clone(),
            no_cache: build.no_cache || options.no_cache,
            platform: self.platforms(options),
            provenance: options.provenance.clone().or(build.provenance.clone()),
            // No registry has the image that another service has just built.
            pull: (build.pull || options.pull) && build.bases().next().is_none(),
            push: options.push && self.service.image.is_some(),
            sbom: options.sbom.clone().or(build.sbom.clone()),
            shm_size: build.shm_size,
            ssh: [joined(&build.ssh), options.ssh.clone()].concat(),
            tag: [vec![self.image()], build.tags.clone()].concat(),
            target: build.target.clone(),
            ulimit: ulimits.collect(),
            ..BuildArgs::default()
        }
    }

    fn arguments(self, options: &Options) -> Vec<String> {
        let mut arguments = joined(&self.build.args);
        for flag in &options.build_arg {
            arguments.push(match self.project.environment.get(flag) {
                Some(value) => format!("{flag}={value}"),
                None => flag.clone(),
            });
        }
        arguments
    }

    fn contexts(self) -> Vec<String> {
        let mut contexts = self.build.additional_contexts.clone();
        for place in contexts.values_mut() {
            if let Some(base) = place.strip_prefix("service:") {
                *place = format!("docker-image://{}", self.project.image_of(base));
            }
        }
        joined(&contexts)
    }

    /// Returns the value of `--file`, which is relative to the context only if that is a URL.
    fn dockerfile(self) -> Option<String> {
        let file = self.build.dockerfile.as_ref()?;
        let folder = Path::new(&self.build.context);
        Some(match folder.is_absolute() {
            true => folder.join(file).to_string_lossy().into_owned(),
            false => file.clone(),
        })
    }

    fn platforms(self, options: &Options) -> Vec<String> {
        let listed = &self.build.platforms;
        match listed.is_empty() || (options.is_local && listed.len() > 1) {
            true => Vec::from_iter(self.service.platform.clone()),
            false => listed.clone(),
        }
    }

    fn secrets(self) -> anyhow::Result<BTreeMap<String, Secret>> {
        let mut secrets = BTreeMap::new();
        for used in &self.build.secrets {
            let source = &used.source;
            if used.uid.is_some() || used.gid.is_some() || used.mode.is_some() {
                let text = "uid, gid and mode have no effect: set them in 'RUN --mount'";
                shoal_render::output::note(format!("WARNING: {}", self.error("secrets", text)));
            }
            let Some(secret) = self.secret(source) else {
                let text = format!("the secret {source} needs a file, or a variable that is set");
                return Err(self.error("secrets", &text));
            };
            secrets.insert(used.target.as_ref().unwrap_or(source).clone(), secret);
        }
        Ok(secrets)
    }

    fn secret(self, key: &str) -> Option<Secret> {
        let secret = self.project.secrets.get(key)?;
        let content = match &secret.environment {
            Some(variable) => self.project.environment.get(variable),
            None => secret.content.as_ref(),
        };
        let file = secret.file.clone().map(Secret::File);
        file.or(content.cloned().map(Secret::Value))
    }
}

fn joined(pairs: &Pairs) -> Vec<String> {
    Vec::from_iter(pairs.iter().map(|(name, value)| format!("{name}={value}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "
services:
  base:
    image: registry.test/base
    build: {context: 'https://git.test/base.git', dockerfile: sub/Dockerfile}
  web:
    build:
      context: web
      args: {A: file}
      additional_contexts: {base: 'service:base'}
      platforms: [linux/amd64, linux/arm64]
      secrets: [{source: token, target: npm}]
      tags: ['web:1']
secrets:
  token: {environment: TOKEN}
";

    fn flags(service: &str, options: &Options) -> BuildArgs {
        let mut project = Project::from_text("shop", FILE).unwrap();
        project.environment.insert("A".into(), "variable".into());
        ServiceBuild::find(&project, service)
            .unwrap()
            .flags(options)
    }

    #[test]
    fn keys_and_options_become_flags() {
        let options = Options {
            build_arg: vec!["A".into()],
            pull: true,
            push: true,
            ..Options::default()
        };

        let web = flags("web", &options);
        assert_eq!(web.file.as_deref(), Some("/shop/web/Dockerfile"));
        assert_eq!(web.tag, ["shop-web", "web:1"]);
        assert_eq!(web.build_arg, ["A=file", "A=variable"]);
        assert_eq!(
            web.build_context,
            ["base=docker-image://registry.test/base"]
        );
        assert!(!web.pull && !web.push);

        let base = flags("base", &options);
        assert_eq!(base.file.as_deref(), Some("sub/Dockerfile"));
        assert!(base.pull && base.push);
    }

    #[test]
    fn an_image_for_this_daemon_has_only_its_platform() {
        let local = Options {
            is_local: true,
            ..Options::default()
        };
        assert!(flags("web", &local).platform.is_empty());
        assert_eq!(flags("web", &Options::default()).platform.len(), 2);
    }

    #[test]
    fn the_file_of_an_unused_secret_stays_known() {
        let text = "services: {web: {build: .}}\nsecrets: {key: {file: key.txt}}";
        let mut project = Project::from_text("shop", text).unwrap();
        project.prune();
        assert_eq!(project.secret_files["key"], Path::new("/shop/key.txt"));
    }

    #[test]
    fn a_secret_needs_its_variable() {
        let mut project = Project::from_text("shop", FILE).unwrap();
        let secrets = |project: &Project| ServiceBuild::find(project, "web").unwrap().secrets();
        let error = secrets(&project).unwrap_err().to_string();
        assert!(error.contains("the secret token needs"), "{error}");

        project.environment.insert("TOKEN".into(), "t".into());
        assert_eq!(secrets(&project).unwrap()["npm"], Secret::Value("t".into()));
    }
}
