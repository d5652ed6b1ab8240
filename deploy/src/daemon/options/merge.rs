//! Combines the command line and the configuration file into one set of options. Errors have the
//! same texts as in dockerd.

use std::io::Read;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use nix::libc::O_NONBLOCK;
use serde_json::{Map, Value};
use shoal_proto::syntax::text::decode_exact;

use super::command_line::DaemonOptions;
use super::directive::{Directive, Effect, Kind, of_key};
use super::{members, value};

/// Key whose values from the file and the command line are combined. Every other key may be set in
/// the file or on the command line, but not in both.
const ADDED: &str = "runtimes";
/// Keys whose values may contain a password.
const PROXIES: [&str; 2] = ["http-proxy", "https-proxy"];

/// Sources of the options, kept for later reloads.
#[derive(Debug, Clone)]
pub(crate) struct Source {
    given: Map<String, Value>,
    /// Path of the configuration file.
    pub(crate) path: PathBuf,
    /// Whether the user named the configuration file. If not, the file may be missing.
    named: bool,
}

impl Source {
    pub(super) fn new(options: &DaemonOptions) -> Self {
        let default = if options.as_dockerd {
            "/etc/docker/daemon.json"
        } else {
            "/etc/shoal/daemon.json"
        };
        Self {
            given: options.given.clone(),
            path: options
                .config_file
                .clone()
                .unwrap_or_else(|| PathBuf::from(default)),
            named: options.config_file.is_some(),
        }
    }

    /// Reads the configuration file and combines it with the command line.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or if an option is unknown, set twice, invalid or not
    /// supported.
    pub(crate) fn merged(&self) -> anyhow::Result<Map<String, Value>> {
        let in_file = || {
            format!(
                "unable to configure the daemon with file {}",
                self.path.display()
            )
        };
        let file = read(&self.path, self.named)
            .and_then(known)
            .with_context(in_file)?;
        check_conflicts(&self.given, &file).with_context(in_file)?;
        check_all(&file).with_context(in_file)?;
        for (key, value) in &self.given {
            let flag = of_key(key)
                .and_then(|directive| directive.flag)
                .unwrap_or(key);
            check(key, value, &format!("--{flag}"))?;
        }
        let mut merged = file;
        for (key, value) in &self.given {
            match (merged.get_mut(key), value) {
                (Some(Value::Object(mine)), Value::Object(more)) => mine.extend(more.clone()),
                _ => {
                    merged.insert(key.clone(), value.clone());
                }
            }
        }
        Ok(merged)
    }

    /// Like [`Self::merged`], but keeps the unknown and unsupported options that a dockerd may have.
    pub(super) fn unchecked(&self) -> anyhow::Result<Map<String, Value>> {
        let file = read(&self.path, self.named).with_context(|| self.path.display().to_string())?;
        let mut options = flattened(file);
        options.extend(self.given.clone());
        Ok(options)
    }
}

fn read(path: &Path, named: bool) -> anyhow::Result<Map<String, Value>> {
    let text = match text(path) {
        Ok(text) => decode_exact(&text)?,
        Err(error) if !named && error.kind() == std::io::ErrorKind::NotFound => {
            return Ok(Map::new());
        }
        Err(error) => return Err(error).context("cannot read the file"),
    };
    if text.trim().is_empty() {
        return Ok(Map::new());
    }
    match serde_json::from_str(&text)? {
        Value::Object(map) => Ok(map),
        Value::Null => Ok(Map::new()),
        other => bail!("expected an object, found {}", value::go(&other)),
    }
}

/// Reads a regular file or a device such as `/dev/null`. Other files are refused, because reading a
/// named pipe without a writer would block forever.
fn text(path: &Path) -> std::io::Result<Vec<u8>> {
    let mut file = std::fs::OpenOptions::new()
        .read(true)
        .custom_flags(O_NONBLOCK)
        .open(path)?;
    let kind = file.metadata()?.file_type();
    if !kind.is_file() && !kind.is_char_device() {
        return Err(std::io::Error::other("not a regular file"));
    }
    let mut text = Vec::new();
    file.read_to_end(&mut text)?;
    Ok(text)
}

/// Returns the options in the file. As in dockerd, an object under an unknown key, such as
/// `proxies`, is a group of options.
fn flattened(file: Map<String, Value>) -> Map<String, Value> {
    let mut flat = Map::new();
    for (key, value) in file {
        let key = spelling(key);
        match value {
            Value::Object(inner) if of_key(&key).is_none() => {
                let inner = inner.into_iter();
                flat.extend(inner.map(|(key, value)| (spelling(key), value)));
            }
            mut value => {
                if let Value::Object(members) = &mut value {
                    members.retain(|_, member| !member.is_null());
                }
                members::respell(&key, &mut value);
                flat.insert(key, value);
            }
        }
    }
    flat
}

fn known(file: Map<String, Value>) -> anyhow::Result<Map<String, Value>> {
    let flat = flattened(file);
    let unknown: Vec<&str> = flat
        .keys()
        .map(String::as_str)
        .filter(|key| of_key(key).is_none())
        .collect();
    if !unknown.is_empty() {
        bail!(
            "the following directives don't match any configuration option: {}",
            unknown.join(", ")
        );
    }
    Ok(flat)
}

/// Returns the usual spelling of a key. As in dockerd, letters may have any case.
fn spelling(key: String) -> String {
    let lower = key.to_ascii_lowercase();
    if of_key(&lower).is_some() { lower } else { key }
}

fn check_conflicts(given: &Map<String, Value>, file: &Map<String, Value>) -> anyhow::Result<()> {
    let both = given
        .iter()
        .filter(|(key, _)| key.as_str() != ADDED)
        .filter_map(|(key, flag)| {
            let file = file.get(key)?;
            let shown = |value: &Value| {
                let text = value::go(value);
                if PROXIES.contains(&key.as_str()) {
                    mask_credentials(&text)
                } else {
                    text
                }
            };
            Some(format!(
                "{key}: (from flag: {}, from file: {})",
                shown(flag),
                shown(file)
            ))
        });
    let both: Vec<_> = both.collect();
    if !both.is_empty() {
        bail!(
            "the following directives are specified both as a flag and in the configuration \
             file: {}",
            both.join(", ")
        );
    }
    Ok(())
}

/// Checks the options of a file. The error names all wrong ones.
fn check_all(file: &Map<String, Value>) -> anyhow::Result<()> {
    let errors = file
        .iter()
        .filter_map(|(key, value)| check(key, value, key).err());
    let errors = Vec::from_iter(errors.map(|error| error.to_string()));
    if !errors.is_empty() {
        bail!("{}", errors.join("; "));
    }
    Ok(())
}

/// Checks whether the option may have this value. `name` is the flag or key that the user wrote.
fn check(key: &str, value: &Value, name: &str) -> anyhow::Result<()> {
    let Some(Directive { kind, effect, .. }) = of_key(key) else {
        return Ok(());
    };
    if *kind != Kind::Any && !value.is_null() {
        value::check(*kind, value).map_err(|expected| {
            anyhow::anyhow!(
                "invalid value for {name}: expected {expected}, found {}",
                value::go(value)
            )
        })?;
    }
    match effect {
        _ if Directive::is_off(value) => Ok(()),
        Effect::Refused(why) => bail!("{name} is not supported: {why}"),
        Effect::Only(values, why) if !value.as_str().is_some_and(|text| values.contains(&text)) => {
            bail!(
                "{name} can only be {}, not {}: {why}",
                values.join(" or "),
                value::go(value)
            )
        }
        _ => Ok(()),
    }
}

/// Replaces the user name and the password in a URL by `xxxxx`, as dockerd does.
pub(super) fn mask_credentials(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else {
        return url.to_owned();
    };
    let (authority, path) = rest
        .split_once('/')
        .map_or((rest, None), |(authority, path)| (authority, Some(path)));
    let Some((_, host)) = authority.rsplit_once('@') else {
        return url.to_owned();
    };
    let path = path.map(|path| format!("/{path}")).unwrap_or_default();
    format!("{scheme}://xxxxx:xxxxx@{host}{path}")
}

/// Returns the options that are set but have no effect, each with the reason.
pub(crate) fn idle(merged: &Map<String, Value>) -> Vec<(&'static str, &'static str)> {
    let idle = merged
        .keys()
        .filter_map(|key| of_key(key))
        .filter_map(|directive| match directive.effect {
            Effect::Idle(why) => Some((directive.key, why)),
            _ => None,
        });
    idle.collect()
}

/// Returns the options after a reload, and the keys of the options that changed but need a restart.
/// Only options that can change at run time get their new values.
pub(crate) fn reloaded(
    old: &Map<String, Value>,
    new: &Map<String, Value>,
) -> (Map<String, Value>, Vec<String>) {
    let mut result = Map::new();
    let mut late = Vec::new();
    let mut keys: Vec<&String> = old.keys().chain(new.keys()).collect();
    keys.sort();
    keys.dedup();
    for key in keys {
        let reloads = of_key(key).is_some_and(|directive| directive.effect == Effect::Reload);
        if !reloads && old.get(key) != new.get(key) {
            late.push(key.clone());
        }
        let source = if reloads { new } else { old };
        result.extend(source.get(key).map(|value| (key.clone(), value.clone())));
    }
    (result, late)
}

#[cfg(test)]
mod tests {
    use shoal_syntax::ast;

    use super::*;

    /// The bytes of `compose.yaml`.
    struct Content(Vec<u8>);

    impl shoal_compose::Files for Content {
        fn read(&self, path: &Path) -> std::io::Result<Vec<u8>> {
            match path.ends_with("compose.yaml") {
                true => Ok(self.0.clone()),
                false => Err(std::io::ErrorKind::NotFound.into()),
            }
        }
    }

    fn of_compose_file(bytes: Vec<u8>) -> Result<String, String> {
        let options = shoal_compose::Options {
            working_directory: "/app".into(),
            files: vec!["compose.yaml".into()],
            ..shoal_compose::Options::default()
        };
        let project = shoal_compose::load(&options, &Content(bytes));
        let project = project.map_err(|error| error.to_string())?;
        Ok(project.services["a"].image.clone().unwrap())
    }

    fn of_daemon_file(bytes: Vec<u8>) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        let options = read(file.path(), true).map_err(|error| error.to_string())?;
        Ok(options["data-root"].as_str().unwrap().to_owned())
    }

    fn of_dockerfile(bytes: Vec<u8>) -> Result<String, String> {
        let file = shoal_syntax::parse::parse("Dockerfile", bytes);
        match &file.map_err(|error| error.message)?.instructions[0].kind {
            ast::Kind::From { image, .. } => Ok(image.clone()),
            other => panic!("{other:?}"),
        }
    }

    fn little(text: &str) -> Vec<u8> {
        text.encode_utf16().flat_map(u16::to_le_bytes).collect()
    }

    fn big(text: &str) -> Vec<u8> {
        text.encode_utf16().flat_map(u16::to_be_bytes).collect()
    }

    #[test]
    fn compose_files_dockerfiles_and_the_daemons_file_are_decoded_alike() {
        type Encode = fn(&str) -> Vec<u8>;
        let utf8: Encode = |text| text.into();
        let latin1: Encode = |text| text.chars().map(|one| one.try_into().unwrap()).collect();
        let cases: [(&str, Encode, &str, Result<&str, &str>); 10] = [
            ("", utf8, "é🐟", Ok("é🐟")),
            ("\u{feff}", utf8, "é🐟", Ok("é🐟")),
            ("\u{feff}", little, "é🐟", Ok("é🐟")),
            ("\u{feff}", big, "é🐟", Ok("é🐟")),
            ("", latin1, "café", Err("an invalid byte")),
            ("", utf8, "\u{fffd}", Ok("\u{fffd}")),
            ("", little, "a", Err("a NUL")),
            ("", big, "a", Err("a NUL")),
            ("", utf8, "a\0b", Err("a NUL")),
            ("\u{feff}", little, "a\0b", Err("a NUL")),
        ];

        for (mark, encode, value, expected) in cases {
            let file = |form: &str| encode(&format!("{mark}{}\r\n", form.replace('%', value)));
            for found in [
                of_compose_file(file(r#"services: {a: {image: "%"}}"#)),
                of_daemon_file(file(r#"{"data-root": "%"}"#)),
                of_dockerfile(file("FROM %")),
            ] {
                match expected {
                    Ok(text) => assert_eq!(found.unwrap(), text),
                    Err(cause) => {
                        let refusal = found.unwrap_err();
                        let message = format!("the file contains {cause}; save it as UTF-8");
                        assert!(refusal.ends_with(&message), "{refusal}");
                    }
                }
            }
        }
    }
}
