//! Files in `tests/golden`: options of the client, a Dockerfile, and the graph and configuration that it becomes.
//! Most are equal to what BuildKit makes of the same file.
//!
//! `UPDATE_GOLDEN=1 cargo test -p shoal-dockerfile golden` writes the present results into the files.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use serde_json::Value;

use super::dump::dump;
use super::*;

const RESULT: &str = "\n=== result\n";

#[test]
fn golden_files_stay_as_they_are() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let is_update = std::env::var_os("UPDATE_GOLDEN").is_some();
    let mut wrong = String::new();
    let mut count = 0;
    for entry in fs::read_dir(&folder).unwrap() {
        let path = entry.unwrap().path();
        let text = fs::read_to_string(&path).unwrap();
        let (input, expected) = text.split_once(RESULT).unwrap_or((text.trim_end(), ""));
        let actual = result(input);
        count += 1;
        if is_update {
            fs::write(&path, format!("{input}{RESULT}{actual}")).unwrap();
        } else if actual != expected {
            writeln!(
                wrong,
                "{}:\n{}",
                path.display(),
                difference(expected, &actual)
            )
            .unwrap();
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
    assert!(count > 10, "only {count} files in {}", folder.display());
}

/// Returns the lines that only one of the texts has.
fn difference(expected: &str, actual: &str) -> String {
    let only = |sign: &str, one: &str, other: &str| {
        let lines = one
            .lines()
            .filter(|line| !other.lines().any(|known| known == *line));
        lines
            .map(|line| format!("{sign} {line}\n"))
            .collect::<String>()
    };
    only("-", expected, actual) + &only("+", actual, expected)
}

/// Converts a file. Lines such as `target=x` before `=== Dockerfile` are options.
pub(super) fn result(input: &str) -> String {
    let (options, file) = input.split_once("=== Dockerfile\n").unwrap();
    let options: Vec<_> = options
        .lines()
        .filter_map(|line| line.split_once('='))
        .collect();
    let targets = match run(request(&format!("{file}\n"), &options), &host()) {
        Ok(targets) => targets,
        Err(error) => return format!("error: {error}\n"),
    };
    let mut text = String::new();
    for target in &targets {
        if targets.len() > 1 {
            writeln!(
                text,
                "--- {}",
                crate::convert::platform::name(&target.platform)
            )
            .unwrap();
        }
        text.push_str(&dump(&target.definition));
        text.push_str(&config(&target.config));
    }
    text
}

/// Shows the history of an image, and its defaults.
fn config(json: &[u8]) -> String {
    let image: Value = serde_json::from_slice(json).unwrap();
    let mut text = String::new();
    for entry in image["history"].as_array().into_iter().flatten() {
        let created_by = entry["created_by"].as_str().unwrap_or("(base)");
        let layer = if entry["empty_layer"] == true {
            " "
        } else {
            "+"
        };
        writeln!(text, "{layer} {}", created_by.replace('\n', "\\n")).unwrap();
    }
    for (name, value) in image["config"].as_object().unwrap() {
        writeln!(text, "{name}: {value}").unwrap();
    }
    let base = ["architecture", "os", "rootfs", "history", "config"];
    for (name, value) in image.as_object().unwrap() {
        if !base.contains(&name.as_str()) {
            writeln!(text, "{name}: {value}").unwrap();
        }
    }
    text
}
