//! How a result was made, in the form of SLSA's provenance with the fields that BuildKit adds. The history of
//! builds and the attestations of images have it.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use prost::Message;
use serde_json::{Map, Value, json};
use shoal_buildkit::pb;
use shoal_image::oci::platform::Platform;
use shoal_image::{Digest, StepLayers};
use shoal_proto::syntax::boolean;
use shoal_proto::time::Timestamp;

use super::steps::Steps;
use crate::cache::Outputs;
use crate::job::{Build, SourceVersions};
use crate::redact::without_credentials;
use crate::remote_cache::format::EMPTY_LAYER;
use crate::statement::{Statement, package_url};
use crate::{BuildError, Services, Tree};

/// Options of frontends that say nothing about the result, or that have a place of their own.
const NO_PARAMETERS: &[&str] = &[
    "cache-imports",
    "cgroup-parent",
    "context",
    "filename",
    "image-resolve-mode",
    "platform",
    "requestid",
];
const NO_PARAMETER_GROUPS: &[&str] = &[
    "attest:",
    "input-metadata:",
    "local-sessionid:",
    "sharedkey:",
    "vcs:",
];

/// Options with values that the mode `min` keeps to itself.
const PRIVATE_GROUPS: &[&str] = &["build-arg:", "label:"];

/// What the client wants of a provenance (`attest:provenance`).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Options {
    /// Whether the provenance has all arguments, the steps and the Dockerfile (`mode=max`).
    is_complete: bool,
    /// Whether it has the form of SLSA 1.0 instead of 0.2.
    is_version_1: bool,
    is_inline_only: bool,
    is_reproducible: bool,
    builder_id: String,
}

impl Options {
    /// Everything that a provenance can have, for the history of builds.
    pub(crate) fn complete() -> Self {
        Self {
            is_complete: true,
            ..Self::default()
        }
    }

    /// Reads the option. Returns `None` if the client does not want a provenance.
    pub(crate) fn parse(options: &BTreeMap<String, String>) -> Result<Option<Self>, BuildError> {
        let Some(text) = options.get("attest:provenance") else {
            return Ok(None);
        };
        let mut parsed = Self::complete();
        for field in text.split(',').filter(|field| !field.is_empty()) {
            let (name, value) = field.split_once('=').unwrap_or((field, "true"));
            let invalid = || {
                BuildError::invalid(format!(
                    "invalid value {value:?} of the option {name} of --provenance"
                ))
            };
            let flag = || boolean::parse(&value.to_lowercase()).ok_or_else(invalid);
            match name {
                "mode" => {
                    parsed.is_complete = match value {
                        "max" => true,
                        "min" => false,
                        _ => return Err(invalid()),
                    }
                }
                "version" => {
                    parsed.is_version_1 = match value {
                        "v1" => true,
                        "v0.2" => false,
                        _ => return Err(invalid()),
                    }
                }
                "inline-only" => parsed.is_inline_only = flag()?,
                "reproducible" => parsed.is_reproducible = flag()?,
                "builder-id" => value.clone_into(&mut parsed.builder_id),
                "disabled" if flag()? => return Ok(None),
                _ => {}
            }
        }
        Ok(Some(parsed))
    }

    /// Returns the type of the statement.
    pub(crate) fn predicate_type(&self) -> &'static str {
        if self.is_version_1 {
            "https://slsa.dev/provenance/v1"
        } else {
            "https://slsa.dev/provenance/v0.2"
        }
    }
}

/// The making of the result for one platform.
pub(crate) struct Made<'a> {
    pub(crate) services: &'a Services,
    pub(crate) build: &'a Build,
    /// Name of the platform, such as `linux/amd64`.
    pub(crate) platform: &'a str,
    pub(crate) definition: &'a pb::Definition,
    pub(crate) ended: Timestamp,
}

impl Made<'_> {
    pub(super) fn statement(&self, options: &Options) -> Result<Statement, BuildError> {
        let file_name = "provenance.json".to_owned();
        let predicate = self.predicate(options);
        Ok(Statement {
            is_inline_only: options.is_inline_only,
            ..Statement::new(options.predicate_type(), &predicate, file_name)?
        })
    }

    /// Returns which layers of the image each step has. `outputs` are the results of the steps. A mode without steps has
    /// none.
    pub(super) fn layers(
        &self,
        options: &Options,
        image: &Tree,
        outputs: &HashMap<Digest, Outputs>,
    ) -> Option<StepLayers> {
        let image = image.layers().filter(|_| options.is_complete)?;
        let steps = Steps::new(self.definition);
        let mut counts = BTreeMap::new();
        for (digest, name) in steps.names() {
            let outputs = digest.parse().ok().and_then(|digest| outputs.get(&digest));
            for (number, tree) in outputs
                .into_iter()
                .flat_map(|outputs| outputs.iter().enumerate())
            {
                let layers = tree.layers().unwrap_or_default();
                // Images leave out layers without files.
                let filled = layers
                    .iter()
                    .filter(|layer| **layer != *EMPTY_LAYER)
                    .count();
                if filled > 0 && image.starts_with(&layers) {
                    counts.insert(format!("{name}:{number}"), filled);
                }
            }
        }
        Some(StepLayers {
            place: if options.is_version_1 {
                "/runDetails/metadata/buildkit_metadata"
            } else {
                "/metadata/https:~1~1mobyproject.org~1buildkit@v1#metadata"
            },
            counts,
        })
    }

    /// Returns the content of the statement.
    pub(crate) fn predicate(&self, options: &Options) -> Value {
        let sources = sources(self.definition);
        let locals: BTreeSet<_> = sources
            .iter()
            .filter_map(|source| source.identifier.strip_prefix("local://"))
            .collect();
        // Images that never were in a registry have only the digest of their configuration.
        let digest_here = |name: &str| {
            let platform = Platform::parse(self.platform);
            let image = self.services.images.resolve_for(name, &platform);
            image.ok().map(|image| image.id.to_string())
        };
        let materials: Vec<_> = sources
            .iter()
            .filter_map(|source| {
                material(
                    source,
                    self.platform,
                    &digest_here,
                    &self.build.job.versions,
                )
            })
            .collect();
        let is_known = |material: &Value| material.get("digest").is_some();
        let facts = Facts {
            // Nobody can check the files of a local folder later.
            has_all_materials: materials.iter().all(is_known) && locals.is_empty(),
            parameters: parameters(self.build, self.definition, &locals, options.is_complete),
            materials,
            steps: options.is_complete.then(|| Steps::new(self.definition)),
        };
        if options.is_version_1 {
            self.version_1(options, facts)
        } else {
            self.version_0(options, facts)
        }
    }

    fn version_0(&self, options: &Options, facts: Facts) -> Value {
        let mut predicate = json!({
            "builder": { "id": options.builder_id },
            "buildType": "https://mobyproject.org/buildkit@v1",
            "materials": facts.materials,
            "invocation": {
                "configSource": config_source(&self.build.request.options, "entryPoint"),
                "parameters": facts.parameters.value,
                "environment": { "platform": host() },
            },
            "metadata": {
                "buildInvocationID": self.build.job.id,
                "buildStartedOn": self.build.started.to_string(),
                "buildFinishedOn": self.ended.to_string(),
                "completeness": {
                    "parameters": facts.parameters.is_complete,
                    "environment": true,
                    "materials": facts.has_all_materials,
                },
                "reproducible": options.is_reproducible,
                "https://mobyproject.org/buildkit@v1#metadata": self.details(&facts),
            },
        });
        if let Some(steps) = facts.steps {
            predicate["buildConfig"] = steps.config();
        }
        predicate
    }

    fn version_1(&self, options: &Options, facts: Facts) -> Value {
        let mut internal = json!({ "builderPlatform": host() });
        if let Some(steps) = &facts.steps {
            internal["buildConfig"] = steps.config();
        }
        let mut metadata = json!({
            "invocationId": self.build.job.id,
            "startedOn": self.build.started.to_string(),
            "finishedOn": self.ended.to_string(),
            "buildkit_metadata": self.details(&facts),
            "buildkit_completeness": {
                "request": facts.parameters.is_complete,
                "resolvedDependencies": facts.has_all_materials,
            },
        });
        if options.is_reproducible {
            metadata["buildkit_reproducible"] = json!(true);
        }
        json!({
            "buildDefinition": {
                "buildType":
                    "https://github.com/moby/buildkit/blob/master/docs/attestations/slsa-definitions.md",
                "resolvedDependencies": facts.materials,
                "externalParameters": {
                    "configSource": config_source(&self.build.request.options, "path"),
                    "request": facts.parameters.value,
                },
                "internalParameters": internal,
            },
            "runDetails": { "builder": { "id": options.builder_id }, "metadata": metadata },
        })
    }

    /// Returns the repository and the lines of the file that the result comes from.
    fn details(&self, facts: &Facts) -> Value {
        let mut details = json!({});
        let Some(steps) = &facts.steps else {
            return details;
        };
        let repository = version_control(&self.build.request.options);
        if !repository.is_empty() {
            details["vcs"] = Value::Object(repository);
        }
        details["source"] = steps.source();
        details
    }
}

/// What both versions of the form say.
struct Facts {
    materials: Vec<Value>,
    has_all_materials: bool,
    parameters: Parameters,
    /// Only in the mode `max`.
    steps: Option<Steps>,
}

struct Parameters {
    value: Value,
    is_complete: bool,
}

/// Returns the platform of the machine that builds.
fn host() -> String {
    Platform::host().to_string()
}

/// Describes the request of the client. Secrets have names, but no values.
fn parameters(
    build: &Build,
    definition: &pb::Definition,
    locals: &BTreeSet<&str>,
    with_all: bool,
) -> Parameters {
    let locals: Vec<_> = locals.iter().map(|name| json!({ "name": name })).collect();
    let mut value = json!({ "frontend": build.bridge.frontend(), "locals": locals });
    let mut arguments = arguments(&build.request.options);
    let count = arguments.len();
    if with_all {
        for (kind, names) in secrets(definition) {
            value[kind] = json!(names);
        }
    } else {
        let is_private = |name: &str| PRIVATE_GROUPS.iter().any(|group| name.starts_with(group));
        arguments.retain(|name, _| !is_private(name));
    }
    let is_complete = arguments.len() == count;
    if !arguments.is_empty() {
        value["args"] = Value::Object(arguments);
    }
    Parameters { value, is_complete }
}

/// Returns the secrets and the SSH agents that steps use.
fn secrets(definition: &pb::Definition) -> BTreeMap<&'static str, Vec<Value>> {
    let mut found: BTreeMap<_, BTreeMap<String, bool>> = BTreeMap::new();
    let mut add = |kind, id: &str, optional: bool| {
        let known = found.entry(kind).or_default();
        let is_optional = known.entry(id.to_owned()).or_insert(true);
        *is_optional &= optional;
    };
    let operations = definition.def.iter();
    for operation in operations.filter_map(|bytes| pb::Op::decode(bytes.clone()).ok()) {
        let Some(pb::op::Op::Exec(exec)) = operation.op else {
            continue;
        };
        for mount in &exec.mounts {
            if let Some(secret) = &mount.secret_opt {
                add("secrets", &secret.id, secret.optional);
            }
            if let Some(agent) = &mount.ssh_opt {
                let id = Some(agent.id.as_str()).filter(|id| !id.is_empty());
                add("ssh", id.unwrap_or("default"), agent.optional);
            }
        }
        for secret in &exec.secretenv {
            add("secrets", &secret.id, secret.optional);
        }
    }
    let describe = |(id, is_optional): (String, bool)| {
        if is_optional {
            json!({ "id": id, "optional": true })
        } else {
            json!({ "id": id })
        }
    };
    let found = found.into_iter();
    found
        .map(|(kind, names)| (kind, names.into_iter().map(describe).collect()))
        .collect()
}

/// Names the Dockerfile, and the repository or archive that contains it. `file` is the field for the first.
fn config_source(options: &BTreeMap<String, String>, file: &str) -> Value {
    let mut source = json!({});
    if let Some(context) = options.get("context").filter(|context| !context.is_empty()) {
        source["uri"] = json!(without_credentials(context));
    }
    if let Some(name) = options.get("filename") {
        source[file] = json!(name);
    }
    source
}

/// Returns the sources of a graph, and those of the files that describe it.
fn sources(definition: &pb::Definition) -> Vec<pb::SourceOp> {
    let infos = definition.source.iter().flat_map(|source| &source.infos);
    let described = infos.filter_map(|info| info.definition.as_ref());
    let steps = described.chain([definition]).flat_map(|graph| &graph.def);
    let steps = steps.filter_map(|bytes| pb::Op::decode(bytes.clone()).ok());
    let mut sources: Vec<_> = steps
        .filter_map(|step| match step.op {
            Some(pb::op::Op::Source(source)) => Some(source),
            _ => None,
        })
        .collect();
    sources.sort_by(|one, other| one.identifier.cmp(&other.identifier));
    sources.dedup_by(|one, other| one.identifier == other.identifier);
    sources
}

/// Describes a source that others can get, too.
fn material(
    source: &pb::SourceOp,
    platform: &str,
    digest_here: &dyn Fn(&str) -> Option<String>,
    versions: &SourceVersions,
) -> Option<Value> {
    let (kind, name) = source.identifier.split_once("://")?;
    let attribute = |name: &str| source.attrs.get(name).filter(|value| !value.is_empty());
    let version = versions.get(&source.identifier);
    let checksum = |name: &str| version.as_ref().or(attribute(name));
    match kind {
        "docker-image" => {
            let (name, digest) = match name.split_once('@') {
                Some((name, digest)) => (name, Some(digest.to_owned())),
                None => (name, digest_here(name)),
            };
            Some(with_digest(package_url(name, platform), digest.as_deref()))
        }
        "oci-layout" => {
            let (name, digest) = name.split_once('@')?;
            let uri = package_url(name, platform).replacen("pkg:docker", "pkg:oci", 1);
            Some(with_digest(uri, Some(digest)))
        }
        "git" => {
            let fragment = name.find('#').map_or("", |start| &name[start..]);
            let uri = without_credentials(&match attribute("git.fullurl") {
                Some(url) => format!("{url}{fragment}"),
                None => format!("https://{name}"),
            });
            Some(with_digest(
                uri,
                checksum("git.checksum").map(String::as_str),
            ))
        }
        "http" | "https" => {
            let uri = without_credentials(&source.identifier);
            Some(with_digest(
                uri,
                checksum("http.checksum").map(String::as_str),
            ))
        }
        _ => None,
    }
}

fn with_digest(uri: String, digest: Option<&str>) -> Value {
    match digest {
        Some(digest) => {
            // Commits of git have no algorithm in front.
            let of_git = if digest.len() == 64 { "sha256" } else { "sha1" };
            let (algorithm, hex) = digest.split_once(':').unwrap_or((of_git, digest));
            json!({ "uri": uri, "digest": { algorithm: hex } })
        }
        None => json!({ "uri": uri }),
    }
}

fn arguments(options: &BTreeMap<String, String>) -> Map<String, Value> {
    let wanted = options.iter().filter(|(name, _)| {
        !NO_PARAMETERS.contains(&name.as_str())
            && !NO_PARAMETER_GROUPS
                .iter()
                .any(|group| name.starts_with(group))
    });
    wanted
        .map(|(name, value)| (name.clone(), Value::String(without_credentials(value))))
        .collect()
}

/// Returns what the client says of the repository that contains the Dockerfile.
fn version_control(options: &BTreeMap<String, String>) -> Map<String, Value> {
    let named = options
        .iter()
        .filter_map(|(name, value)| Some((name.strip_prefix("vcs:")?, value)));
    named
        .map(|(name, value)| (name.to_owned(), Value::String(without_credentials(value))))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(identifier: &str, attribute: Option<(&str, &str)>) -> pb::SourceOp {
        let attributes = attribute.into_iter();
        pb::SourceOp {
            identifier: identifier.to_owned(),
            attrs: attributes
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
        }
    }

    #[test]
    fn the_client_chooses_the_form() {
        let parse = |text: &str| {
            let options = [("attest:provenance".to_owned(), text.to_owned())].into();
            Options::parse(&options)
        };
        assert_eq!(Options::parse(&BTreeMap::new()).unwrap(), None);
        assert_eq!(parse("disabled=true").unwrap(), None);
        assert!(parse("").unwrap().unwrap().is_complete);
        let options = parse("mode=min,inline-only=true,builder-id=https://ci,version=v1");
        let options = options.unwrap().unwrap();
        assert!(!options.is_complete && options.is_inline_only);
        assert_eq!(options.builder_id, "https://ci");
        assert_eq!(options.predicate_type(), "https://slsa.dev/provenance/v1");
        for (text, word) in [
            ("mode=mix", "mix"),
            ("version=v9", "v9"),
            ("reproducible=x", "x"),
        ] {
            assert!(
                parse(text).unwrap_err().to_string().contains(word),
                "{text}"
            );
        }
    }

    #[test]
    fn secrets_are_names_only() {
        let exec = pb::ExecOp {
            mounts: vec![pb::Mount {
                secret_opt: Some(pb::SecretOpt {
                    id: "token".to_owned(),
                    optional: true,
                    ..pb::SecretOpt::default()
                }),
                ..pb::Mount::default()
            }],
            secretenv: vec![pb::SecretEnv {
                id: "key".to_owned(),
                ..pb::SecretEnv::default()
            }],
            ..pb::ExecOp::default()
        };
        let step = pb::Op {
            op: Some(pb::op::Op::Exec(exec)),
            ..pb::Op::default()
        };
        let definition = pb::Definition {
            def: vec![step.encode_to_vec().into()],
            ..pb::Definition::default()
        };
        let expected = json!({ "secrets": [{ "id": "key" }, { "id": "token", "optional": true }] });
        assert_eq!(json!(secrets(&definition)), expected);
    }

    #[test]
    fn materials_are_what_others_can_get() {
        let here = |name: &str| name.ends_with("/local").then(|| "sha256:cc".to_owned());
        let versions = SourceVersions::default();
        versions.set("git://example.com/lib#v1", "dd".to_owned());
        let describe = |source: pb::SourceOp| material(&source, "linux/arm/v7", &here, &versions);
        let url = Some(("git.fullurl", "git@example.com:lib"));
        assert_eq!(
            describe(source("git://example.com/lib#v1", url)),
            Some(json!({ "uri": "git@example.com:lib#v1", "digest": { "sha1": "dd" } }))
        );
        let image = "docker-image://docker.io/library/alpine:3@sha256:aa";
        assert_eq!(
            describe(source(image, None)),
            Some(json!({
                "uri": "pkg:docker/alpine@3?platform=linux%2Farm%2Fv7",
                "digest": { "sha256": "aa" },
            }))
        );
        let image = "docker-image://example.com:5000/team/app";
        assert_eq!(
            describe(source(image, None)),
            Some(
                json!({ "uri": "pkg:docker/example.com%3A5000/team/app?platform=linux%2Farm%2Fv7" })
            )
        );
        assert_eq!(
            describe(source("docker-image://docker.io/library/local", None)),
            Some(json!({
                "uri": "pkg:docker/local?platform=linux%2Farm%2Fv7",
                "digest": { "sha256": "cc" },
            }))
        );
        let commit = Some(("git.checksum", "bb"));
        assert_eq!(
            describe(source("git://me:token@example.com/app.git#main", commit)),
            Some(json!({
                "uri": "https://xxxxx@example.com/app.git#main",
                "digest": { "sha1": "bb" },
            }))
        );
        assert_eq!(
            describe(source(
                "oci-layout://docker.io/library/base@sha256:ee",
                None
            )),
            Some(json!({
                "uri": "pkg:oci/base?platform=linux%2Farm%2Fv7",
                "digest": { "sha256": "ee" },
            }))
        );
        assert_eq!(describe(source("local://context", None)), None);
    }
}
