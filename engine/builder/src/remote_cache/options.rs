//! Reads which caches a client wants a build to use and to write.

use std::collections::BTreeMap;

use serde::Deserialize;
use shoal_buildkit::control::{CacheOptions, CacheOptionsEntry};
use shoal_image::reference::Reference;
use shoal_image::{Digest, LayerForm};
use shoal_proto::syntax::boolean;

use crate::BuildError;
use crate::export::compression;

/// Options of frontends with caches to read, as BuildKit's clients set them: an old one with names of images,
/// and one with JSON.
const OLD_IMPORTS: &str = "cache-from";
const IMPORTS: &str = "cache-imports";

/// Build argument that asks for a cache in the image.
const INLINE_ARGUMENT: &str = "build-arg:BUILDKIT_INLINE_CACHE";

/// An image or a cache in a registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryRef {
    pub name: Reference,
    /// Whether the registry may lack valid TLS.
    pub is_insecure: bool,
}

/// A cache to read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CacheSource {
    /// An image of this node that contains a cache, or otherwise an image or a cache in a registry.
    Registry(RegistryRef),
    /// A folder of the client.
    Client { folder: String, manifest: Digest },
    /// A name that no image can have, such as one with an empty variable as its tag. It costs only the cache.
    Invalid { name: String, reason: String },
}

/// Where to write a cache.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CacheTarget {
    /// Into the configuration of the built image.
    Inline,
    Registry(RegistryRef),
    /// Into a folder of the client.
    Client(String),
}

/// A cache to write.
#[derive(Debug, Clone)]
pub struct CacheExport {
    pub target: CacheTarget,
    /// Whether the results of all steps are written. Otherwise, only those whose layers the result of the build
    /// has.
    pub has_all_steps: bool,
    /// Form of the packed layers.
    pub layers: LayerForm,
    /// Whether the list is an image manifest. Otherwise, it is an index, which some registries refuse.
    pub is_image: bool,
    /// Whether an index has the media type of the OCI specification, and not that of Docker.
    pub is_oci: bool,
    /// Whether the build succeeds even if the cache cannot be written.
    pub ignores_errors: bool,
}

/// Options of one cache, with messages that name it.
struct Attributes<'a> {
    flag: &'static str,
    entry: &'a CacheOptionsEntry,
}

impl Attributes<'_> {
    fn invalid(&self, text: &str) -> BuildError {
        let kind = &self.entry.r#type;
        BuildError::invalid(format!("{} type={kind}: {text}", self.flag))
    }

    fn text(&self, name: &str) -> &str {
        self.entry.attrs.get(name).map_or("", String::as_str)
    }

    fn required(&self, name: &str) -> Result<&str, BuildError> {
        let text = self.text(name);
        if text.is_empty() {
            return Err(self.invalid(&format!("the option {name} is missing")));
        }
        Ok(text)
    }

    fn flag(&self, name: &str, default: bool) -> Result<bool, BuildError> {
        match self.entry.attrs.get(name).map(String::as_str) {
            None => Ok(default),
            Some(other) => boolean::parse(other).ok_or_else(|| {
                self.invalid(&format!("{name}={other}: the value must be true or false"))
            }),
        }
    }

    fn registry_ref(&self) -> Result<RegistryRef, BuildError> {
        let text = self.required("ref")?;
        let reference = Reference::parse(text);
        let reference = reference.map_err(|error| self.invalid(&format!("ref={text}: {error}")))?;
        Ok(RegistryRef {
            name: reference.or_latest(),
            is_insecure: self.flag("registry.insecure", false)?,
        })
    }

    /// Refuses options that do not exist, which would otherwise be spelling mistakes without an effect.
    fn check_names(&self, known: &[&str]) -> Result<(), BuildError> {
        let mut names = self.entry.attrs.keys();
        match names.find(|name| !known.contains(&name.as_str())) {
            Some(name) => {
                let known = known.join(", ");
                Err(self.invalid(&format!("there is no option {name}: use {known}")))
            }
            None => Ok(()),
        }
    }
}

fn source(entry: &CacheOptionsEntry) -> Result<CacheSource, BuildError> {
    let attributes = Attributes {
        flag: "--cache-from",
        entry,
    };
    match entry.r#type.as_str() {
        "registry" => {
            attributes.check_names(&["ref", "registry.insecure"])?;
            let is_insecure = attributes.flag("registry.insecure", false)?;
            Ok(image(attributes.text("ref"), is_insecure))
        }
        "local" => {
            attributes.check_names(&["src", "digest", "tag"])?;
            let digest = attributes.text("digest");
            if digest.is_empty() {
                return Err(attributes.invalid("the folder has no index.json with the cache"));
            }
            let invalid = |_| attributes.invalid(&format!("digest={digest} is no digest"));
            Ok(CacheSource::Client {
                folder: attributes.required("src")?.to_owned(),
                manifest: digest.parse().map_err(invalid)?,
            })
        }
        kind => Err(BuildError::unsupported(format!(
            "--cache-from type={kind} is not supported: use registry or local"
        ))),
    }
}

fn target(entry: &CacheOptionsEntry) -> Result<CacheExport, BuildError> {
    const COMMON: [&str; 7] = [
        "mode",
        "compression",
        "compression-level",
        "force-compression",
        "oci-mediatypes",
        "image-manifest",
        "ignore-error",
    ];
    let attributes = Attributes {
        flag: "--cache-to",
        entry,
    };
    let (target, own): (_, &[&str]) = match entry.r#type.as_str() {
        "inline" => (CacheTarget::Inline, &[]),
        "registry" => {
            let registry_ref = attributes.registry_ref()?;
            if registry_ref.name.digest().is_some() {
                return Err(
                    attributes.invalid("ref must be a tag, because the digest is not known")
                );
            }
            let own = &["ref", "registry.insecure"];
            (CacheTarget::Registry(registry_ref), own)
        }
        "local" => {
            let folder = attributes.required("dest")?;
            (CacheTarget::Client(folder.to_owned()), &["dest", "tag"])
        }
        kind => {
            return Err(BuildError::unsupported(format!(
                "--cache-to type={kind} is not supported: use registry, local or inline"
            )));
        }
    };
    attributes.check_names(&[own, &COMMON].concat())?;
    let (kind, level) = (
        attributes.text("compression"),
        attributes.text("compression-level"),
    );
    let compression = compression(kind, level);
    let layers = LayerForm {
        compression: compression.map_err(|error| error.context("--cache-to"))?,
        is_forced: attributes.flag("force-compression", false)?,
    };
    let has_all_steps = match attributes.text("mode") {
        "" | "min" => false,
        "max" => true,
        other => return Err(attributes.invalid(&format!("mode={other}: use min or max"))),
    };
    let is_oci = attributes.flag("oci-mediatypes", true)?;
    let is_image = attributes.flag("image-manifest", is_oci)?;
    if is_image && !is_oci {
        let text = "image-manifest=true needs oci-mediatypes=true";
        return Err(attributes.invalid(text));
    }
    Ok(CacheExport {
        target,
        has_all_steps,
        layers,
        is_image,
        is_oci,
        ignores_errors: attributes.flag("ignore-error", false)?,
    })
}

/// Returns the caches that the options of a frontend name.
///
/// # Errors
/// Fails if an option is invalid, or the kind of a cache is not supported.
pub fn sources_of_frontend(
    options: &BTreeMap<String, String>,
) -> Result<Vec<CacheSource>, BuildError> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Entry {
        r#type: String,
        #[serde(default)]
        attrs: BTreeMap<String, String>,
    }

    let old = options.get(OLD_IMPORTS).map_or("", String::as_str);
    let old = old.split(',').map(str::trim);
    let old = old.filter(|name| !name.is_empty());
    let mut sources: Vec<_> = old.map(|name| image(name, false)).collect();
    if let Some(text) = options.get(IMPORTS) {
        let entries: Vec<Entry> = serde_json::from_str(text).map_err(|error| {
            BuildError::invalid(format!("invalid frontend option {IMPORTS}: {error}"))
        })?;
        for Entry { r#type, attrs } in entries {
            sources.push(source(&CacheOptionsEntry { r#type, attrs })?);
        }
    }
    Ok(sources)
}

/// Reads the name of an image that contains a cache.
fn image(name: &str, is_insecure: bool) -> CacheSource {
    match Reference::parse(name) {
        Ok(reference) => CacheSource::Registry(RegistryRef {
            name: reference.or_latest(),
            is_insecure,
        }),
        Err(error) => CacheSource::Invalid {
            name: name.to_owned(),
            reason: error.to_string(),
        },
    }
}

/// Returns the caches that a build reads.
///
/// # Errors
/// Fails if an option is invalid, or the kind of a cache is not supported.
pub fn sources(options: &CacheOptions) -> Result<Vec<CacheSource>, BuildError> {
    let old = options.import_refs_deprecated.iter();
    let old = old.map(|name| Ok(image(name, false)));
    old.chain(options.imports.iter().map(source)).collect()
}

/// Returns the caches that a build writes. `frontend` are the options of its frontend.
///
/// # Errors
/// Fails if an option is invalid, or the kind of a cache is not supported.
pub fn exports(
    options: &CacheOptions,
    frontend: &BTreeMap<String, String>,
) -> Result<Vec<CacheExport>, BuildError> {
    let mut exports = options
        .exports
        .iter()
        .map(target)
        .collect::<Result<Vec<_>, _>>()?;
    if exports.is_empty() && !options.export_ref_deprecated.is_empty() {
        let mut attrs = options.export_attrs_deprecated.clone();
        let reference = options.export_ref_deprecated.clone();
        attrs.insert("ref".to_owned(), reference);
        let r#type = "registry".to_owned();
        exports.push(target(&CacheOptionsEntry { r#type, attrs })?);
    }
    let wants_inline = frontend.get(INLINE_ARGUMENT).is_some_and(boolean::is_true);
    let has_inline = exports
        .iter()
        .any(|export| export.target == CacheTarget::Inline);
    if wants_inline && !has_inline {
        exports.push(target(&CacheOptionsEntry {
            r#type: "inline".to_owned(),
            attrs: BTreeMap::new(),
        })?);
    }
    Ok(exports)
}

#[cfg(test)]
mod tests {
    use shoal_image::Compression;

    use super::*;

    fn entry(text: &str) -> CacheOptionsEntry {
        let mut attrs: BTreeMap<_, _> = text
            .split(',')
            .filter_map(|part| part.split_once('='))
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        CacheOptionsEntry {
            r#type: attrs.remove("type").unwrap_or_default(),
            attrs,
        }
    }

    fn written(text: &str) -> Result<CacheExport, BuildError> {
        let options = CacheOptions {
            exports: vec![entry(text)],
            ..CacheOptions::default()
        };
        Ok(exports(&options, &BTreeMap::new())?.remove(0))
    }

    fn read(text: &str) -> Result<CacheSource, BuildError> {
        let options = CacheOptions {
            imports: vec![entry(text)],
            ..CacheOptions::default()
        };
        Ok(sources(&options)?.remove(0))
    }

    fn registry_ref(name: &str) -> RegistryRef {
        RegistryRef {
            name: Reference::parse(name).unwrap().or_latest(),
            is_insecure: false,
        }
    }

    #[test]
    fn options_have_buildkits_names_and_defaults() {
        let cache = written("type=registry,ref=reg.test/app:cache,mode=max").unwrap();
        let target = CacheTarget::Registry(registry_ref("reg.test/app:cache"));
        assert_eq!(cache.target, target);
        assert!(cache.has_all_steps && cache.is_image && cache.is_oci && !cache.ignores_errors);
        let old = "type=local,dest=/x,oci-mediatypes=false,compression=uncompressed,ignore-error=1";
        let cache = written(old).unwrap();
        assert_eq!(cache.target, CacheTarget::Client("/x".to_owned()));
        assert!(!cache.has_all_steps && !cache.is_image && !cache.is_oci && cache.ignores_errors);
        assert_eq!(cache.layers.compression, Some(Compression::None));

        let source = read("type=registry,ref=app").unwrap();
        assert_eq!(source, CacheSource::Registry(registry_ref("app")));
        let source = read("type=registry,ref=app,registry.insecure=true").unwrap();
        assert!(matches!(source, CacheSource::Registry(registry_ref) if registry_ref.is_insecure));
        let source = read("type=registry,ref=app:feature/x").unwrap();
        assert!(matches!(source, CacheSource::Invalid { .. }));
        let manifest = Digest::of(b"x");
        let source = read(&format!("type=local,src=/x,tag=a,digest={manifest}")).unwrap();
        let folder = "/x".to_owned();
        assert_eq!(source, CacheSource::Client { folder, manifest });
    }

    #[test]
    fn a_wrong_option_is_named() {
        for (text, word) in [
            ("type=registry", "ref is missing"),
            ("type=registry,ref=App", "ref=App"),
            ("type=registry,ref=app,mod=max", "no option mod"),
            ("type=registry,ref=app,mode=all", "mode=all"),
            (
                "type=registry,ref=app,ignore-error=maybe",
                "ignore-error=maybe",
            ),
            ("type=registry,ref=app,compression=estargz", "estargz"),
            ("type=registry,ref=app,compression-level=fast", "fast"),
            (
                "type=registry,ref=app,image-manifest=true,oci-mediatypes=false",
                "needs oci-mediatypes=true",
            ),
            ("type=local", "dest is missing"),
            ("type=s3", "type=s3"),
        ] {
            let refused = written(text).unwrap_err();
            assert!(refused.failure.message.contains(word), "{refused}");
        }
        for (text, word) in [
            ("type=registry,src=/x", "no option src"),
            ("type=local,src=/x", "index.json"),
            ("type=local,src=/x,digest=1", "digest=1"),
            ("type=gha", "type=gha"),
        ] {
            let refused = read(text).unwrap_err();
            assert!(refused.failure.message.contains(word), "{refused}");
        }
    }

    #[test]
    fn older_fields_and_options_count() {
        let options = CacheOptions {
            export_ref_deprecated: "app:cache".to_owned(),
            export_attrs_deprecated: [("mode".to_owned(), "max".to_owned())].into(),
            import_refs_deprecated: vec!["app".to_owned()],
            ..CacheOptions::default()
        };
        let argument = [(INLINE_ARGUMENT.to_owned(), "1".to_owned())].into();
        let exports = exports(&options, &argument).unwrap();
        let target = CacheTarget::Registry(registry_ref("app:cache"));
        assert!(exports[0].target == target && exports[0].has_all_steps);
        assert_eq!(exports[1].target, CacheTarget::Inline);
        let image = CacheSource::Registry(registry_ref("app"));
        assert_eq!(sources(&options).unwrap(), *std::slice::from_ref(&image));

        let json = r#"[{"Type":"registry","Attrs":{"ref":"b"}}]"#;
        let frontend = [
            (IMPORTS.to_owned(), json.to_owned()),
            (OLD_IMPORTS.to_owned(), "app".to_owned()),
        ];
        let sources = sources_of_frontend(&frontend.into()).unwrap();
        assert_eq!(sources, [image, CacheSource::Registry(registry_ref("b"))]);
    }
}
