//! Steps that get files from outside.

use std::collections::BTreeMap;

use shoal_buildkit::pb;

use super::Step;

/// Attributes of `local://` sources.
pub(crate) const FOLLOW_PATHS: &str = "local.followpaths";
pub(crate) const EXCLUDE_PATTERNS: &str = "local.excludepatterns";

/// A step without inputs.
pub(crate) fn source<const N: usize>(
    identifier: String,
    attributes: [(&str, String); N],
    title: impl Into<String>,
    capabilities: &[&'static str],
) -> Step {
    let attributes = attributes.into_iter();
    let attributes = attributes.filter(|(_, value)| !value.is_empty());
    let attrs: BTreeMap<_, _> = attributes
        .map(|(name, value)| (name.to_owned(), value))
        .collect();
    let operation = pb::op::Op::Source(pb::SourceOp { identifier, attrs });
    let mut step = Step::new(operation, title);
    step.capabilities.extend(capabilities);
    step
}

/// A folder of the client. `hint` is a part of the key under which the builder keeps the files for the next
/// transfer.
pub(crate) fn folder(name: &str, session: &str, hint: &str, title: impl Into<String>) -> Step {
    let attributes = [
        ("local.session", session.to_owned()),
        ("local.sharedkeyhint", hint.to_owned()),
    ];
    let capabilities = &[
        "source.local",
        "source.local.sessionid",
        "source.local.sharedkeyhint",
    ];
    source(format!("local://{name}"), attributes, title, capabilities)
}

/// A transfer of single files, for which no metadata is compared with earlier ones.
pub(crate) fn files(
    name: &str,
    session: &str,
    hint: &str,
    paths: &[String],
    title: impl Into<String>,
) -> Step {
    let mut step = folder(name, session, hint, title);
    step.capabilities
        .extend(["source.local.followpaths", "source.local.differ"]);
    if let pb::op::Op::Source(source) = &mut step.operation {
        let attributes = [
            (FOLLOW_PATHS, list(paths)),
            ("local.differ", "none".to_owned()),
        ];
        let attributes = attributes.into_iter();
        source
            .attrs
            .extend(attributes.map(|(name, value)| (name.to_owned(), value)));
    }
    step
}

/// An image of a registry or of the engine.
pub(crate) fn image(reference: &str, mode: &str, platform: pb::Platform, title: String) -> Step {
    // The mode `default` is not written, as in BuildKit, so that equal steps have equal digests.
    let mode = if mode == "default" { "" } else { mode };
    let attributes = [("image.resolvemode", mode.to_owned())];
    let identifier = format!("docker-image://{reference}");
    let mut step = source(identifier, attributes, title, &["source.image"]);
    step.platform = Some(platform);
    step
}

/// Returns a list in JSON, as attributes have it.
pub(crate) fn list(values: &[String]) -> String {
    serde_json::Value::from(values).to_string()
}
