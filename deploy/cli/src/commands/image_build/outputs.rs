//! Turns `--output`, `--push`, `--load` and `--tag` into the exports of the build.

use std::collections::BTreeMap;

use anyhow::{anyhow, bail};
use shoal_build_client::request::Export;
use shoal_build_client::session::outputs::Target;
use shoal_cli_client::credentials::Registry;
use shoal_cli_client::image_name::Name;
use shoal_proto::syntax::boolean;

use crate::parse::csv;

use super::flags::BuildArgs;

/// Returns the exports. Without a flag, the image joins those of the daemon.
pub(super) fn exports(flags: &BuildArgs) -> anyhow::Result<Vec<Export>> {
    let mut exports = Vec::new();
    for text in &flags.output {
        exports.push(export(text)?);
    }
    let is_image = |export: &Export| export.kind == "moby";
    let needs_image = flags.push || flags.load || exports.is_empty();
    if needs_image && !exports.iter().any(is_image) {
        exports.push(image());
    }
    if to_stdout(&exports) > 1 {
        bail!("only one --output can go to standard output: add dest=FILE to the others");
    }
    // An output without effect, with which people only fill the cache.
    exports.retain(|export| export.kind != "cacheonly");

    for tag in &flags.tag {
        check_tag(tag)?;
    }
    let has_name = ["moby", "oci", "docker"];
    for export in &mut exports {
        if !has_name.contains(&export.kind.as_str()) {
            continue;
        }
        if !flags.tag.is_empty() {
            let names = flags.tag.join(",");
            export.attributes.insert("name".to_owned(), names);
        }
        for annotation in &flags.annotation {
            let (name, value) = annotation_of(annotation)?;
            export.attributes.insert(name, value);
        }
        if flags.push && is_image(export) {
            set(export, "push", "true");
        }
        let is_pushed = export.attributes.get("push").is_some_and(|on| on == "true");
        if is_pushed && !export.attributes.contains_key("name") {
            bail!("--push needs the image's name: add --tag REGISTRY/NAME");
        }
    }
    Ok(exports)
}

/// Returns the number of archives that go to standard output.
fn to_stdout(exports: &[Export]) -> usize {
    let targets = exports.iter().map(|export| &export.target);
    targets
        .filter(|target| **target == Some(Target::Stdout))
        .count()
}

fn set(export: &mut Export, name: &str, value: &str) {
    let value = value.to_owned();
    export.attributes.insert(name.to_owned(), value);
}

/// Returns the export into the images of the daemon.
fn image() -> Export {
    Export {
        kind: "moby".to_owned(),
        attributes: BTreeMap::new(),
        target: None,
    }
}

/// Finds wrong names before the build, at whose end the daemon needs them.
fn check_tag(name: &str) -> anyhow::Result<()> {
    let invalid = |why: &str| anyhow!("invalid --tag '{name}': {why}");
    if name.contains('@') {
        return Err(invalid("a digest is no tag"));
    }
    let name = Name::parse(name);
    let tag = name.version();
    let is_tag = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    if tag.len() > 128 || tag.starts_with(['.', '-']) || !tag.bytes().all(is_tag) {
        return Err(invalid("a tag has letters, digits and the signs _ . -"));
    }

    // The name of the registry can have upper case and a port.
    let repository = name.repository;
    let path = match repository.split_once('/') {
        Some((first, path)) if Registry::of_image(repository) == Registry::at(first) => path,
        _ => repository,
    };
    let is_path =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"_.-".contains(&byte);
    let is_part = |part: &str| {
        let is_sign = |letter: char| !letter.is_ascii_alphanumeric();
        !part.is_empty()
            && part.bytes().all(is_path)
            && !part.starts_with(is_sign)
            && !part.ends_with(is_sign)
    };
    match path.split('/').all(is_part) {
        true => Ok(()),
        false => Err(invalid(
            "a name has lower-case letters, digits and the signs _ . - /",
        )),
    }
}

/// Takes the push out of the exports. Returns the names that the client has to push itself after the build.
pub(super) fn take_pushes(exports: &mut [Export]) -> Vec<String> {
    let mut names = Vec::new();
    for export in exports {
        if export
            .attributes
            .remove("push")
            .is_some_and(|on| on == "true")
        {
            let own = export.attributes.get("name");
            names.extend(
                own.iter()
                    .flat_map(|names| names.split(','))
                    .map(str::to_owned),
            );
        }
    }
    names
}

/// Parses one `--output`.
fn export(text: &str) -> anyhow::Result<Export> {
    let invalid = |why: &str| anyhow!("invalid --output '{text}': {why}");
    if text == "-" {
        return archive("tar", BTreeMap::new(), Some("-"), text);
    }
    let fields = csv::pairs(text).map_err(|why| invalid(&why))?;
    if let [(_, None)] = fields.as_slice() {
        return Ok(Export {
            kind: "local".to_owned(),
            attributes: BTreeMap::new(),
            target: Some(Target::Folder(text.into())),
        });
    }

    let mut attributes = BTreeMap::new();
    for (name, value) in fields {
        let value = value.ok_or_else(|| invalid(&format!("'{name}' must be name=value")))?;
        attributes.insert(name, value);
    }
    // With some daemons, the client pushes, so the daemon never checks this value.
    if let Some(push) = attributes.get_mut("push") {
        let is_wanted = push.is_empty()
            || boolean::parse(push).ok_or_else(|| invalid("push must be true or false"))?;
        *push = is_wanted.to_string();
    }
    let kind = attributes.remove("type");
    let kind = kind.ok_or_else(|| invalid("the type is missing, such as type=local"))?;
    let place = attributes.remove("dest");
    match (kind.as_str(), &place) {
        ("local", None) => Err(invalid("dest=FOLDER is missing")),
        ("local", Some(folder)) => Ok(Export {
            kind,
            attributes,
            target: Some(Target::Folder(folder.into())),
        }),
        ("image" | "docker", None) => Ok(Export {
            attributes,
            ..image()
        }),
        ("registry", None) => {
            let mut export = Export {
                attributes,
                ..image()
            };
            set(&mut export, "push", "true");
            Ok(export)
        }
        ("image" | "registry", Some(_)) => Err(invalid("an image has no dest")),
        ("tar" | "oci" | "docker", _) => archive(&kind, attributes, place.as_deref(), text),
        ("cacheonly", _) => Ok(Export {
            kind,
            attributes,
            target: None,
        }),
        _ => Err(invalid(
            "expected the type local, tar, oci, docker, image, registry or cacheonly",
        )),
    }
}

/// Returns an export that is one stream of bytes, for a file or standard output.
fn archive(
    kind: &str,
    attributes: BTreeMap<String, String>,
    place: Option<&str>,
    text: &str,
) -> anyhow::Result<Export> {
    let target = match place {
        None | Some("-" | "") if shoal_render::terminal::stdout_is_terminal() => {
            bail!("invalid --output '{text}': an archive cannot go to the terminal; add dest=FILE")
        }
        None | Some("-" | "") => Target::Stdout,
        Some(path) => Target::File(path.into()),
    };
    Ok(Export {
        kind: kind.to_owned(),
        attributes,
        target: Some(target),
    })
}

/// Turns `[manifest|index|…[platform]:]name=value` into an attribute of an export.
fn annotation_of(text: &str) -> anyhow::Result<(String, String)> {
    const KINDS: [&str; 4] = [
        "index",
        "manifest",
        "index-descriptor",
        "manifest-descriptor",
    ];

    let (name, value) = text.split_once('=').unwrap_or((text, ""));
    let Some((place, rest)) = name.split_once(':') else {
        return Ok((format!("annotation.{name}"), value.to_owned()));
    };
    let (kind, platform) = match place.split_once('[') {
        Some((kind, platform)) => (kind, format!("[{platform}")),
        None => (place, String::new()),
    };
    if !KINDS.contains(&kind) {
        let kinds = KINDS.join(", ");
        bail!("invalid --annotation '{text}': expected one of {kinds} before ':'");
    }
    Ok((
        format!("annotation-{kind}{platform}.{rest}"),
        value.to_owned(),
    ))
}

#[cfg(test)]
mod tests {
    use super::super::tests::flags;
    use super::*;

    fn shown(text: &str) -> Vec<String> {
        let exports = exports(&flags(text)).unwrap();
        let show = |export: &Export| {
            let attributes = export.attributes.iter();
            let attributes: Vec<_> = attributes
                .map(|(name, value)| format!("{name}={value}"))
                .collect();
            let target = match &export.target {
                None => "daemon".to_owned(),
                Some(Target::Stdout) => "stdout".to_owned(),
                Some(Target::File(path)) => path.display().to_string(),
                Some(Target::Folder(path)) => format!("{}/", path.display()),
            };
            format!("{} {target} {}", export.kind, attributes.join(" "))
                .trim_end()
                .to_owned()
        };
        exports.iter().map(show).collect()
    }

    #[test]
    fn outputs_are_understood_as_by_buildx() {
        for (text, expected) in [
            (".", &["moby daemon"][..]),
            ("-t a -t b:1 .", &["moby daemon name=a,b:1"]),
            (
                "-t Reg:5000/a/b_c:V1 .",
                &["moby daemon name=Reg:5000/a/b_c:V1"],
            ),
            ("-t a --push .", &["moby daemon name=a push=true"]),
            ("-o out .", &["local out/"]),
            ("-o out --load .", &["local out/", "moby daemon"]),
            ("-o type=tar,dest=x.tar .", &["tar x.tar"]),
            (
                "-t a -o type=oci,dest=x,compression=zstd .",
                &["oci x compression=zstd name=a"],
            ),
            ("-o type=docker .", &["moby daemon"]),
            (
                "-o type=docker --load --push -t a .",
                &["moby daemon name=a push=true"],
            ),
            ("-o type=registry -t a .", &["moby daemon name=a push=true"]),
            (
                "-o type=image,push=1 -t a .",
                &["moby daemon name=a push=true"],
            ),
            ("-o type=cacheonly .", &[]),
            (
                "--annotation a=b --annotation index:c=d .",
                &["moby daemon annotation-index.c=d annotation.a=b"],
            ),
        ] {
            assert_eq!(shown(text), expected, "{text}");
        }
    }

    #[test]
    fn standard_output_has_room_for_one_archive() {
        // On a terminal, the first archive is refused already.
        assert!(exports(&flags("-o - -o type=oci .")).is_err());
        let archive = Export {
            target: Some(Target::Stdout),
            ..image()
        };
        assert_eq!(to_stdout(&[image(), archive]), 1);
    }

    #[test]
    fn some_daemons_leave_the_push_to_the_client() {
        let mut exports = exports(&flags("-t a -t b --push -o out .")).unwrap();
        assert_eq!(take_pushes(&mut exports), ["a", "b"]);
        assert!(take_pushes(&mut exports).is_empty());
    }

    #[test]
    fn wrong_outputs_name_the_reason() {
        for (text, reason) in [
            ("-o type=local .", "dest=FOLDER"),
            ("-o type=image,push=yes -t a .", "true or false"),
            ("-o type=floppy,dest=x .", "expected the type"),
            ("-o dest=x .", "the type is missing"),
            ("-o type=image,dest=x .", "no dest"),
            ("--push .", "--tag"),
            ("-t a,b .", "lower-case"),
            ("-t Web .", "lower-case"),
            ("-t reg.test/a//b .", "lower-case"),
            ("-t web:-1 .", "tag has"),
            ("-t web@sha256:00 .", "digest"),
            ("--annotation page:a=b .", "manifest"),
        ] {
            let error = exports(&flags(text)).unwrap_err().to_string();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}
