//! Reports the result of a build: the image's ID, files with facts about it, and answers about the Dockerfile.

use std::collections::BTreeMap;
use std::io::Write as _;

use anyhow::{Context as _, anyhow, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::{Map, Value};
use shoal_build_client::session::outputs::OutputFile;
use shoal_cli_client::look::Look as _;
use shoal_proto::syntax::boolean;
use shoal_render::exit::silent;
use shoal_render::output;

use crate::parse::csv;

use super::flags::BuildArgs;

/// A question about the Dockerfile (`--call`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Question {
    /// Name at the frontend, without `frontend.`.
    name: String,
    is_json: bool,
    ignores_status: bool,
}

impl Question {
    /// Reads `--call` and `--check`. Returns `None` for a usual build.
    pub(super) fn parse(flags: &BuildArgs) -> anyhow::Result<Option<Self>> {
        let text = match (&flags.call, flags.check) {
            (Some(_), true) => bail!("--check stands for --call=check: use one of them"),
            (Some(text), false) => text,
            (None, true) => "check",
            (None, false) => return Ok(None),
        };
        let invalid = || {
            anyhow!(
                "invalid --call '{text}': expected build, check, outline or targets, and then perhaps \
                 format=json or ignorestatus=true"
            )
        };
        let mut question = Self {
            name: String::new(),
            is_json: false,
            ignores_status: false,
        };
        for (name, value) in csv::pairs(text).map_err(|_| invalid())? {
            match (name.as_str(), value.as_deref()) {
                ("build", None) => return Ok(None),
                ("check", None) => question.name = "lint".to_owned(),
                ("lint" | "outline" | "targets" | "subrequests.describe", None) => {
                    question.name = name;
                }
                ("format", Some("json")) => question.is_json = true,
                ("format", Some("text")) => question.is_json = false,
                ("ignorestatus", Some(value)) => {
                    question.ignores_status = boolean::parse(value).ok_or_else(invalid)?;
                }
                _ => return Err(invalid()),
            }
        }
        if question.name.is_empty() {
            return Err(invalid());
        }
        Ok(Some(question))
    }

    /// Returns the frontend's options for the question.
    pub(super) fn options(&self) -> [(String, String); 2] {
        let id = format!("frontend.{}", self.name);
        let capability = "moby.buildkit.frontend.subrequests+forward";
        [
            ("requestid".to_owned(), id),
            ("frontend.caps".to_owned(), capability.to_owned()),
        ]
    }

    /// Prints the answer. Findings of a check result in the exit code 1.
    pub(super) fn print(&self, answer: &BTreeMap<String, Bytes>) -> anyhow::Result<()> {
        let text = |name: &str| answer.get(name).map(|text| String::from_utf8_lossy(text));
        let result: Value = match answer.get("result.json") {
            Some(result) => serde_json::from_slice(result).context("the answer is not JSON")?,
            None => Value::Null,
        };
        let has_failed = !result.at("buildError").is_null();
        if self.is_json {
            output::exact_line(text("result.json").unwrap_or_default())?;
        } else {
            let shown = text("result.txt").unwrap_or_default();
            match (
                self.name.as_str(),
                result.items("warnings").len(),
                has_failed,
            ) {
                // BuildKit's own text does not have the error.
                ("lint", 0, true) if shown.trim().is_empty() => {
                    output::note(format!("ERROR: {}", result.text("buildError.message")));
                }
                ("lint", 0, true) => output::note(shown.trim()),
                ("lint", 0, false) => output::line("Check complete, no warnings found.")?,
                ("lint", 1, _) => {
                    output::text(format!(
                        "Check complete, 1 warning has been found!\n{shown}"
                    ))?;
                }
                ("lint", count, _) => output::text(format!(
                    "Check complete, {count} warnings have been found!\n{shown}"
                ))?,
                _ => output::text(shown)?,
            }
        }
        let code = text("result.statuscode").and_then(|code| code.trim().parse().ok());
        match code.unwrap_or(i32::from(has_failed)) {
            0 => Ok(()),
            _ if self.ignores_status => Ok(()),
            code => Err(silent(code)),
        }
    }
}

/// Returns the ID of the built image. Empty if the build made none.
pub(super) fn image_id(response: &BTreeMap<String, String>) -> &str {
    let names = [shoal_buildkit::IMAGE_ID, shoal_buildkit::IMAGE_DIGEST];
    let mut ids = names.iter().filter_map(|name| response.get(*name));
    ids.next().map_or("", String::as_str)
}

/// Writes what the build has told into a JSON file.
pub(super) fn write_metadata(
    output_file: &OutputFile,
    build: &str,
    response: &BTreeMap<String, String>,
    provenance: BTreeMap<String, Value>,
) -> anyhow::Result<()> {
    let mut facts: Map<String, Value> = response
        .iter()
        .map(|(name, value)| (name.clone(), fact(value)))
        .collect();
    // Programs expect the names of the builder and of its node before the build.
    let build = format!("default/default/{build}");
    facts.insert("buildx.build.ref".to_owned(), build.into());
    for (platform, mut provenance) in provenance {
        let mut name = "buildx.build.provenance".to_owned();
        if !platform.is_empty() {
            name = format!("{name}/{platform}");
        }
        // As buildx does, leave out the graph of the build, which can be large.
        if let Some(provenance) = provenance.as_object_mut() {
            provenance.retain(|name, _| !["buildConfig", "metadata"].contains(&name.as_str()));
        }
        facts.insert(name, provenance);
    }
    let text = serde_json::to_string_pretty(&facts)?;
    write(output_file, &text)
}

/// Returns a fact as JSON. The daemon sends objects as Base64.
fn fact(value: &str) -> Value {
    let object = STANDARD.decode(value).ok();
    let object = object.and_then(|object| serde_json::from_slice::<Map<_, _>>(&object).ok());
    object.map_or_else(|| Value::from(value), Value::Object)
}

pub(super) fn write(output_file: &OutputFile, text: &str) -> anyhow::Result<()> {
    output_file
        .create()
        .and_then(|mut file| file.write_all(text.as_bytes()))
        .with_context(|| format!("cannot write {}", output_file.path().display()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::tests::flags;
    use super::*;

    fn question(text: &str) -> anyhow::Result<Option<Question>> {
        Question::parse(&flags(text))
    }

    #[test]
    fn questions_have_short_names() {
        for (text, name, is_json) in [
            ("--check .", "lint", false),
            ("--call=check,format=json .", "lint", true),
            ("--call outline .", "outline", false),
        ] {
            let question = question(text).unwrap().unwrap();
            assert_eq!(
                (question.name.as_str(), question.is_json),
                (name, is_json),
                "{text}"
            );
        }
        assert_eq!(question("--call build .").unwrap(), None);
        assert_eq!(question(".").unwrap(), None);
        for text in [
            "--call what .",
            "--call format=json .",
            "--check --call check .",
        ] {
            assert!(question(text).is_err(), "{text}");
        }
    }

    #[test]
    fn findings_result_in_an_exit_code() {
        let answer = |code: &'static str| {
            BTreeMap::from([
                ("result.json".to_owned(), Bytes::from(r#"{"targets":[]}"#)),
                ("result.txt".to_owned(), Bytes::new()),
                ("result.statuscode".to_owned(), Bytes::from(code)),
            ])
        };
        let question = question("--call targets .").unwrap().unwrap();
        assert!(question.print(&answer("0")).is_ok());
        assert!(question.print(&answer("1")).is_err());
        let ignoring = Question {
            ignores_status: true,
            ..question
        };
        assert!(ignoring.print(&answer("1")).is_ok());
    }

    #[test]
    fn facts_are_written_with_the_provenance() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("facts");
        let response = BTreeMap::from([("image.name".to_owned(), "web".to_owned())]);
        let provenance = json!({"buildType": "a", "metadata": {}});
        let provenance = BTreeMap::from([("linux/amd64".to_owned(), provenance)]);
        write_metadata(&OutputFile::new(&path, &[]), "1", &response, provenance).unwrap();
        let facts: Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
        let expected = json!({
            "buildx.build.provenance/linux/amd64": {"buildType": "a"},
            "buildx.build.ref": "default/default/1",
            "image.name": "web",
        });
        assert_eq!(facts, expected);
    }

    #[test]
    fn facts_are_readable() {
        let object = STANDARD.encode(r#"{"size":1}"#);
        assert_eq!(fact(&object), json!({"size": 1}));
        assert_eq!(fact("sha256:00"), json!("sha256:00"));
        // Valid Base64 that is no object.
        assert_eq!(fact("true"), json!("true"));
    }

    #[test]
    fn the_configuration_is_the_id_of_an_image() {
        let mut response = BTreeMap::from([("containerimage.digest".to_owned(), "a".to_owned())]);
        assert_eq!(image_id(&response), "a");
        response.insert("containerimage.config.digest".to_owned(), "b".to_owned());
        assert_eq!(image_id(&response), "b");
    }
}
