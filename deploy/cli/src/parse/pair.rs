//! Parsers for flags and files with `key=value` entries.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::{Map, Value};
use shoal_proto::extension::repeated;
use shoal_proto::syntax::text::decode;

/// Splits `key=value`. A key without `=` has an empty value.
pub(crate) fn split(text: &str) -> (String, String) {
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    (key.to_owned(), value.to_owned())
}

/// Converts `key=value` flags into a JSON object.
pub(crate) fn map(pairs: &[String]) -> Map<String, Value> {
    pairs
        .iter()
        .map(|pair| split(pair))
        .map(|(key, value)| (key, Value::String(value)))
        .collect()
}

/// Converts `key=value` flags into labels or options.
pub(crate) fn labels(pairs: &[String]) -> BTreeMap<String, String> {
    pairs.iter().map(|pair| split(pair)).collect()
}

/// Returns a warning for each label that these flags give more than once.
pub(crate) fn repeated_labels(pairs: &[String]) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let keys = pairs.iter().map(|pair| split(pair).0);
    let twice = BTreeSet::from_iter(keys.filter(|key| !seen.insert(key.clone())));
    twice.iter().map(|key| repeated(key)).collect()
}

/// Checks that a flag has the form `key=value` with a nonempty key.
pub(crate) fn check(text: &str) -> Result<String, String> {
    match text.split_once('=') {
        Some((key, _)) if !key.trim().is_empty() => Ok(text.to_owned()),
        _ => Err(format!("'{text}' must be key=value")),
    }
}

/// Combines the environment variables of files and flags. An entry `NAME` without a value takes the
/// value from this process's environment. If the variable is unset there, the entry removes the image's
/// variable; in a file, it has no effect.
pub(crate) fn environment(
    flags: &[String],
    files: &[std::path::PathBuf],
) -> anyhow::Result<Vec<String>> {
    let value_of = |entry: &String| {
        let value = std::env::var_os(entry)?;
        Some(format!("{entry}={}", value.to_string_lossy()))
    };
    let mut resolved = Vec::new();
    for file in files {
        let invalid = |why: String| anyhow::anyhow!("invalid env file ({}): {why}", file.display());
        for line in lines_of(file)? {
            let (name, has_value) = match line.split_once('=') {
                Some((name, _)) => (name, true),
                None => (line.as_str(), false),
            };
            if name.is_empty() {
                return Err(invalid(format!("no variable name on line '{line}'")));
            }
            if name.contains(char::is_whitespace) {
                return Err(invalid(format!("variable '{name}' contains whitespaces")));
            }
            if has_value {
                resolved.push(line);
            } else {
                resolved.extend(value_of(&line));
            }
        }
    }
    for flag in flags {
        let value = if flag.contains('=') {
            None
        } else {
            value_of(flag)
        };
        resolved.push(value.unwrap_or_else(|| flag.clone()));
    }
    if let Some(bad) = resolved.iter().find(|entry| entry.starts_with('=')) {
        anyhow::bail!("invalid environment variable: {bad}");
    }

    Ok(last_wins(resolved))
}

/// Merges entries with the same key: the last value wins and takes the position of the first entry.
fn last_wins(entries: Vec<String>) -> Vec<String> {
    let mut order: Vec<String> = Vec::new();
    let mut values: BTreeMap<String, String> = BTreeMap::new();
    for entry in entries {
        let (key, _) = split(&entry);
        if values.insert(key.clone(), entry).is_none() {
            order.push(key);
        }
    }
    order
        .into_iter()
        .filter_map(|key| values.remove(&key))
        .collect()
}

/// Returns the lines of a file that are neither empty nor comments.
pub(crate) fn lines_of(file: &Path) -> anyhow::Result<Vec<String>> {
    let bytes = std::fs::read(file)
        .map_err(|error| anyhow::anyhow!("cannot open {}: {error}", file.display()))?;
    let text = decode(&bytes).map_err(|error| anyhow::anyhow!("{}: {error}", file.display()))?;
    // Another encoding would silently change the values.
    if let Some(line) = text.lines().position(|line| line.contains('\u{fffd}')) {
        anyhow::bail!(
            "{}: invalid utf8 bytes at line {}",
            file.display(),
            line + 1
        );
    }
    let keep = |line: &&str| !line.is_empty() && !line.starts_with('#');
    Ok(text
        .split('\n')
        .map(|line| line.strip_suffix('\r').unwrap_or(line).trim_start())
        .filter(keep)
        .map(str::to_owned)
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_value_of_a_variable_wins() {
        let flags: Vec<String> = ["A=1", "B=2", "A=3", "SHOAL_TEST_UNSET_VARIABLE"]
            .map(str::to_owned)
            .to_vec();
        assert_eq!(
            environment(&flags, &[]).unwrap(),
            ["A=3", "B=2", "SHOAL_TEST_UNSET_VARIABLE"]
        );
        assert!(environment(&["=x".to_owned()], &[]).is_err());
    }

    #[test]
    fn files_have_comments_and_come_before_flags() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("env");
        std::fs::write(&file, "# comment\n\nA=file\nB=file\n").unwrap();
        assert_eq!(
            environment(&["A=flag".to_owned()], &[file]).unwrap(),
            ["A=flag", "B=file"]
        );
    }

    #[test]
    fn files_are_read_as_people_save_them() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("env");
        let read = |bytes: &[u8]| {
            std::fs::write(&file, bytes).unwrap();
            environment(&[], std::slice::from_ref(&file)).map_err(|error| error.to_string())
        };
        assert_eq!(
            read(b"\xef\xbb\xbfA=1\r\nB=2 \r\n").unwrap(),
            ["A=1", "B=2 "]
        );
        assert_eq!(read(b"A=1\r\nB=2\r").unwrap(), ["A=1", "B=2"]);
        assert_eq!(read(b"\xff\xfeA\0=\x001\0").unwrap(), ["A=1"]);
        for (bytes, reason) in [
            (
                &b"export A=1"[..],
                "variable 'export A' contains whitespaces",
            ),
            (b"=1", "no variable name on line '=1'"),
            (b"A=1\nB=K\xfcche", "invalid utf8 bytes at line 2"),
        ] {
            assert!(read(bytes).unwrap_err().contains(reason), "{reason}");
        }
    }
}
