//! Statements that a frontend or a generator has written into files.

use std::io;
use std::path::Path;

use serde::Deserialize;
use serde_json::value::RawValue;
use shoal_buildkit::gateway::{self, AttestationKind};
use shoal_engine_sys::fs::{Directory, FileKind};
use shoal_image::Attestation;

use crate::BuildError;
use crate::statement::Statement;
use crate::tree::read_file;

/// Maximum size in bytes of one statement.
const LARGEST_STATEMENT: u64 = 64 << 20;

/// A statement as in-toto writes it. The exporter adds what it is about.
#[derive(Deserialize)]
struct Written {
    #[serde(rename = "_type", default)]
    kind: String,
    #[serde(rename = "predicateType", default)]
    predicate_type: String,
    predicate: Box<RawValue>,
}

/// Reads the statements that an attestation consists of: one file with a predicate, or a folder of statements.
pub(super) fn read(
    root: &Directory,
    attestation: &gateway::Attestation,
) -> Result<Vec<Statement>, BuildError> {
    let path = attestation.path.trim_matches('/');
    let wanted = &attestation.in_toto_predicate_type;
    if attestation.kind == i32::from(AttestationKind::InToto) {
        let name = path.rsplit('/').next().unwrap_or(path);
        let predicate = json(&read_file(root, Path::new(path), LARGEST_STATEMENT), path)?;
        return Ok(vec![statement(wanted.clone(), predicate, name)]);
    }

    let folder = match path {
        "" => root.try_clone(),
        path => root.open_dir(Path::new(path)),
    };
    let folder = folder.map_err(|error| unreadable(path, &error))?;
    let entries = folder.entries().map_err(|error| unreadable(path, &error))?;
    let mut names: Vec<_> = entries.into_iter().map(|entry| entry.name).collect();
    names.sort_unstable();
    let mut statements = Vec::new();
    for name in names {
        let shown = name.to_string_lossy();
        let metadata = folder
            .stat(&name)
            .map_err(|error| unreadable(&shown, &error))?;
        if metadata.is_none_or(|metadata| metadata.kind != FileKind::File) {
            continue;
        }
        let written: Written = json(
            &read_file(&folder, Path::new(&name), LARGEST_STATEMENT),
            &shown,
        )?;
        let fits = wanted.is_empty() || written.predicate_type == *wanted;
        if !written.kind.starts_with("https://in-toto.io/Statement/") || !fits {
            return Err(BuildError::invalid(format!(
                "the file {shown} of the attestation is no statement of the type {wanted}"
            )));
        }
        statements.push(statement(written.predicate_type, written.predicate, &shown));
    }
    Ok(statements)
}

fn statement(predicate_type: String, predicate: Box<RawValue>, name: &str) -> Statement {
    Statement {
        attestation: Attestation {
            predicate_type,
            predicate,
            layers: None,
        },
        file_name: name.to_owned(),
        is_inline_only: false,
    }
}

fn json<T: for<'a> Deserialize<'a>>(
    content: &io::Result<Vec<u8>>,
    name: &str,
) -> Result<T, BuildError> {
    let bytes = content.as_ref().map_err(|error| unreadable(name, error))?;
    serde_json::from_slice(bytes).map_err(|error| {
        BuildError::invalid(format!(
            "the file {name:?} of an attestation is invalid: {error}"
        ))
    })
}

fn unreadable(name: &str, error: &io::Error) -> BuildError {
    BuildError::invalid(format!(
        "cannot read the file {name:?} of an attestation: {error}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_has_one_statement_in_each_file() {
        let root = tempfile::tempdir().unwrap();
        let text = r#"{"_type":"https://in-toto.io/Statement/v0.1","predicateType":"a","predicate":{"b":1}}"#;
        std::fs::write(root.path().join("one.json"), text).unwrap();
        let read = |wanted: &str| {
            let attestation = gateway::Attestation {
                kind: AttestationKind::Bundle.into(),
                in_toto_predicate_type: wanted.to_owned(),
                ..gateway::Attestation::default()
            };
            super::read(&Directory::open(root.path()).unwrap(), &attestation)
        };
        let statements = read("a").unwrap();
        assert_eq!(statements.len(), 1);
        assert_eq!(statements[0].file_name, "one.json");
        assert_eq!(statements[0].attestation.predicate.get(), r#"{"b":1}"#);
        assert!(read("c").unwrap_err().to_string().contains("one.json"));
        std::fs::write(root.path().join("two.json"), "{").unwrap();
        assert!(read("a").unwrap_err().to_string().contains("two.json"));
    }
}
