//! Options of outputs that are images, in the registry, in an archive or on this node.

use shoal_image::oci::platform::Platform;
use shoal_image::reference::Reference;
use shoal_image::{Annotations, BuiltImage, Compression, LayerForm, Packing};

use super::{BuildResult, ExportRequest, Target, flag};
use crate::BuildError;
use crate::statement::package_url;

/// What the client wants of an image.
#[derive(Debug, Default)]
pub(super) struct ImageOptions {
    pub(super) names: Vec<Reference>,
    /// The names as the client gave them, also without a tag.
    pub(super) given_names: String,
    /// Repository in which an image without a name gets the name `REPOSITORY@DIGEST`.
    pub(super) dangling_name: Option<Reference>,
    /// Whether the image also gets the name `NAME@DIGEST`.
    pub(super) is_canonical: bool,
    /// Whether `SOURCE_DATE_EPOCH` limits the times of files.
    pub(super) limits_times: bool,
    layers: LayerForm,
    has_oci_types: bool,
    annotations: Vec<Annotation>,
}

/// The document that an annotation belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Document {
    Manifest,
    ManifestDescriptor,
    Index,
    IndexDescriptor,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Annotation {
    document: Document,
    /// `None` stands for all platforms.
    platform: Option<Platform>,
    name: String,
    value: String,
}

/// The images of a result, and how to pack them.
#[derive(Debug, Default)]
pub(super) struct Images {
    pub(super) images: Vec<BuiltImage>,
    pub(super) packing: Packing,
    /// Whether the client wants something that only a packed image can have.
    pub(super) needs_packing: bool,
    pub(super) warnings: Vec<String>,
}

impl ImageOptions {
    pub(super) fn parse(request: &ExportRequest, result: &BuildResult) -> Result<Self, BuildError> {
        let attribute = |name: &str| request.attributes.get(name).map_or("", String::as_str);
        if !flag(request, "store", true)? {
            return Err(BuildError::unsupported(
                "store=false is not supported: a built image always stays on this node",
            ));
        }
        // Layers are always unpacked.
        flag(request, "unpack", true)?;
        let own = request.attributes.iter();
        let own = own.map(|(name, value)| (name.as_str(), value.clone()));
        let of_frontend = result.metadata.iter();
        let of_frontend = of_frontend
            .map(|(name, value)| (name.as_str(), String::from_utf8_lossy(value).into_owned()));
        let mut annotations = Vec::new();
        for (name, value) in of_frontend.chain(own) {
            annotations.extend(Annotation::parse(name, value)?);
        }
        let names = names(request)?;
        let given_names: Vec<_> = names.iter().map(Reference::to_string).collect();
        Ok(Self {
            names: names.into_iter().map(Reference::or_latest).collect(),
            given_names: given_names.join(","),
            dangling_name: dangling_name(attribute("dangling-name-prefix"))?,
            is_canonical: flag(request, "name-canonical", false)?,
            limits_times: flag(request, "rewrite-timestamp", true)?,
            layers: LayerForm {
                compression: compression(attribute("compression"), attribute("compression-level"))?,
                is_forced: flag(request, "force-compression", false)?,
            },
            has_oci_types: flag(request, "oci-mediatypes", true)?,
            annotations,
        })
    }

    pub(super) fn annotates_index(&self) -> bool {
        let documents = [Document::Index, Document::IndexDescriptor];
        documents
            .into_iter()
            .any(|document| !self.annotations_of(document, None).is_empty())
    }

    /// Adds annotations and statements to the images, which are in the order of the targets. `with_inline` tells
    /// whether the images get statements that are only for images that leave this node.
    ///
    /// # Errors
    /// Fails if an annotation has no place.
    pub(super) fn describe(
        &self,
        mut images: Vec<BuiltImage>,
        targets: &[Target],
        with_inline: bool,
    ) -> Result<Images, BuildError> {
        // An image with an index has room for them in any case.
        let mut statements = targets.iter().flat_map(|target| &target.statements);
        let with_inline = with_inline || statements.any(|statement| !statement.is_inline_only);
        for (image, target) in images.iter_mut().zip(targets) {
            let of = |document| self.annotations_of(document, Some(&target.platform));
            image.annotations = of(Document::Manifest);
            image.descriptor_annotations = of(Document::ManifestDescriptor);
            let platform = target.platform.to_string();
            let names = self.names.iter();
            image.subjects = names
                .map(|name| package_url(&name.to_string(), &platform))
                .collect();
            let statements = target.statements.iter();
            let statements =
                statements.filter(|statement| with_inline || !statement.is_inline_only);
            image.attestations = statements
                .map(|statement| statement.attestation.clone())
                .collect();
        }
        let has_statements = images.iter().any(|image| !image.attestations.is_empty());
        let mut packing = Packing {
            layers: self.layers,
            has_docker_types: !self.has_oci_types,
            index: self.annotations_of(Document::Index, None),
            top: self.annotations_of(Document::IndexDescriptor, None),
            repositories: Vec::new(),
        };
        let has_index = images.len() > 1 || has_statements;
        if self.annotates_index() && !has_index {
            return Err(BuildError::invalid(
                "an image for a single platform has no index to annotate: annotate its manifest, or add \
                 --provenance=true",
            ));
        }
        let is_zstd = matches!(self.layers.compression, Some(Compression::Zstd(_)));
        let needs_oci = has_statements || is_zstd || !self.annotations.is_empty();
        let mut warnings = Vec::new();
        if packing.has_docker_types && needs_oci {
            packing.has_docker_types = false;
            warnings.push(
                "oci-mediatypes=false has no effect: attestations, annotations and zstd need the media types of OCI"
                    .to_owned(),
            );
        }
        let has_form = self.layers.compression.is_some() || packing.has_docker_types;
        Ok(Images {
            images,
            needs_packing: has_form || has_statements || !self.annotations.is_empty(),
            packing,
            warnings,
        })
    }

    fn annotations_of(&self, document: Document, platform: Option<&Platform>) -> Annotations {
        let annotations = self.annotations.iter().filter(|annotation| {
            let wanted = annotation.platform.as_ref();
            let fits = wanted.is_none_or(|wanted| platform.is_some_and(|own| wanted.fits(own)));
            annotation.document == document && fits
        });
        annotations
            .map(|annotation| (annotation.name.clone(), annotation.value.clone()))
            .collect()
    }
}

impl Annotation {
    /// Reads an attribute such as `annotation-manifest[linux/amd64].NAME`. Returns `None` for other attributes.
    fn parse(attribute: &str, value: String) -> Result<Option<Self>, BuildError> {
        let Some(rest) = attribute.strip_prefix("annotation") else {
            return Ok(None);
        };
        let invalid = || {
            BuildError::invalid(format!(
                "invalid annotation {attribute:?}: it has the form annotation-TYPE[PLATFORM].NAME, and the types are \
                 manifest, manifest-descriptor, index and index-descriptor"
            ))
        };
        let (place, name) = match rest.split_once("].") {
            Some((place, name)) if place.contains('[') => (place, name),
            _ => rest.split_once('.').ok_or_else(invalid)?,
        };
        let (document, platform) = match place.split_once('[') {
            Some((document, platform)) => (document, Some(Platform::parse(platform))),
            None => (place, None),
        };
        let document = match document {
            "" | "-manifest" => Document::Manifest,
            "-manifest-descriptor" => Document::ManifestDescriptor,
            "-index" => Document::Index,
            "-index-descriptor" => Document::IndexDescriptor,
            _ => return Err(invalid()),
        };
        if name.is_empty() {
            return Err(invalid());
        }
        Ok(Some(Self {
            document,
            platform,
            name: name.to_owned(),
            value,
        }))
    }
}

pub(crate) fn compression(kind: &str, level: &str) -> Result<Option<Compression>, BuildError> {
    let level = match level {
        "" => None,
        text => Some(text.parse::<i32>().map_err(|_| {
            BuildError::invalid(format!(
                "invalid compression level {text:?}: it must be a number"
            ))
        })?),
    };
    let (compression, levels) = match kind {
        "" if level.is_none() => return Ok(None),
        "" | "gzip" => (Compression::Gzip(level), 0..=9),
        "zstd" => (Compression::Zstd(level), 1..=22),
        "uncompressed" => (Compression::None, 0..=22),
        other => {
            return Err(BuildError::unsupported(format!(
                "the compression {other:?} is not supported: choose gzip, zstd or uncompressed"
            )));
        }
    };
    match level.filter(|level| !levels.contains(level)) {
        Some(level) => Err(BuildError::invalid(format!(
            "the compression level {level} is out of range: it can be {} to {}",
            levels.start(),
            levels.end()
        ))),
        None => Ok(Some(compression)),
    }
}

fn dangling_name(prefix: &str) -> Result<Option<Reference>, BuildError> {
    if prefix.is_empty() {
        return Ok(None);
    }
    let name = Reference::parse(prefix).map_err(|error| {
        BuildError::invalid(format!("invalid dangling-name-prefix {prefix:?}: {error}"))
    })?;
    Ok(Some(name))
}

/// Reads the names of the image.
pub(super) fn names(request: &ExportRequest) -> Result<Vec<Reference>, BuildError> {
    let names = request.attributes.get("name").map_or("", String::as_str);
    let names = names.split(',').map(str::trim);
    let names = names.filter(|name| !name.is_empty()).map(|name| {
        let invalid = |error| BuildError::invalid(format!("invalid name {name:?}: {error}"));
        let reference = Reference::parse(name).map_err(invalid)?;
        if reference.digest().is_some() {
            return Err(BuildError::invalid(format!(
                "cannot give the name {name:?} to an image: a digest is no tag"
            )));
        }
        Ok(reference)
    });
    names.collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn parse(attributes: &[(&str, &str)]) -> Result<ImageOptions, BuildError> {
        let attributes = attributes.iter();
        let request = ExportRequest {
            number: 0,
            kind: "image".to_owned(),
            attributes: attributes
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                .collect(),
        };
        ImageOptions::parse(&request, &BuildResult::default())
    }

    fn target(platform: &str) -> Target {
        Target {
            id: platform.to_owned(),
            platform: Platform::parse(platform),
            tree: crate::Tree::empty(),
            config: bytes::Bytes::new(),
            config_fields: serde_json::Map::new(),
            metadata: BTreeMap::new(),
            attested: Vec::new(),
            statements: Vec::new(),
        }
    }

    #[test]
    fn annotations_go_to_their_documents() {
        let options = parse(&[
            ("name", "app:1"),
            ("annotation.a", "1"),
            ("annotation-manifest[linux/arm64].org.example.b", "2"),
            ("annotation-manifest-descriptor.c", "3"),
            ("annotation-index.d", "4"),
            ("annotation-index-descriptor.e", "5"),
        ]);
        let given = parse(&[("name", "app,b:1")]).unwrap();
        assert_eq!(
            given.given_names,
            "docker.io/library/app,docker.io/library/b:1"
        );
        let targets = [target("linux/amd64"), target("linux/arm64")];
        let images = vec![BuiltImage::default(); 2];
        let described = options.unwrap().describe(images, &targets, true).unwrap();
        let texts = |annotations: &Annotations| {
            let pairs = annotations.iter();
            pairs
                .map(|(name, value)| format!("{name}={value}"))
                .collect::<Vec<_>>()
                .join(" ")
        };
        let [first, second] = &described.images[..] else {
            panic!("{described:?}");
        };
        assert_eq!(texts(&first.annotations), "a=1");
        assert_eq!(texts(&second.annotations), "a=1 org.example.b=2");
        assert_eq!(texts(&second.descriptor_annotations), "c=3");
        assert_eq!(texts(&described.packing.index), "d=4");
        assert_eq!(texts(&described.packing.top), "e=5");
        assert_eq!(second.subjects, ["pkg:docker/app@1?platform=linux%2Farm64"]);
        assert!(described.needs_packing);

        let single = parse(&[("annotation-index.d", "4")]).unwrap();
        let refused = single.describe(vec![BuiltImage::default()], &targets[..1], true);
        assert!(refused.unwrap_err().to_string().contains("--provenance"));
    }

    #[test]
    fn the_form_of_layers_is_checked() {
        let form = |attributes: &[(&str, &str)]| parse(attributes).unwrap().layers.compression;
        assert_eq!(form(&[]), None);
        assert_eq!(
            form(&[("compression", "uncompressed")]),
            Some(Compression::None)
        );
        let zstd = [("compression", "zstd"), ("compression-level", "9")];
        assert_eq!(form(&zstd), Some(Compression::Zstd(Some(9))));
        for (attributes, word) in [
            (&[("compression", "estargz")][..], "estargz"),
            (
                &[("compression", "gzip"), ("compression-level", "10")],
                "0 to 9",
            ),
            (&[("compression-level", "fast")], "fast"),
            (&[("force-compression", "maybe")], "force-compression"),
            (&[("store", "false")], "store=false"),
            (&[("name", "App")], "App"),
            (&[("annotation-layer.a", "b")], "annotation-layer.a"),
            (&[("annotation", "b")], "annotation"),
        ] {
            let refused = parse(attributes).unwrap_err();
            assert!(refused.failure.message.contains(word), "{refused}");
        }
    }
}
