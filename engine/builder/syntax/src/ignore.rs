//! `.dockerignore`: which files of the context a build does not see.
//!
//! ## Design notes
//! The last line that matches a path, or a folder above it, decides. An exception therefore works below an
//! ignored folder, too.

mod index;

use std::collections::BTreeSet;
use std::ops::Bound;

use crate::glob::clean;
use crate::{Error, range, text};
use index::Index;

/// The lines of an ignore file.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Ignore {
    file_name: String,
    rules: Vec<Rule>,
    index: Index,
    /// Patterns of the exceptions.
    shown: BTreeSet<String>,
    /// Whether an exception has wildcards, so that it can show files anywhere.
    has_open_exception: bool,
}

#[derive(Debug, Clone, PartialEq)]
struct Rule {
    /// Line of the file, from 1.
    line: u32,
    /// The line as the file has it.
    text: String,
    /// Relative to the context, without `!`.
    pattern: String,
    is_exception: bool,
}

/// The line that hides a path.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[error("{file_name} excludes it in line {line}: {text}")]
pub struct Hidden {
    pub file_name: String,
    pub line: u32,
    pub text: String,
}

impl Ignore {
    /// Reads an ignore file.
    ///
    /// # Errors
    /// Fails if a line is malformed, or if the file is no text.
    pub fn parse(file_name: &str, text: &[u8]) -> Result<Self, Error> {
        let text = text::decode(file_name, text)?;
        let mut ignore = Self {
            file_name: file_name.to_owned(),
            ..Self::default()
        };
        for (line, number) in text.lines().zip(1..) {
            // As in dockerd, a comment begins with the line. A name can begin with `#` behind a blank.
            if line.starts_with('#') || line.trim().is_empty() {
                continue;
            }
            let rule = Rule::parse(line.trim(), number);
            let added = rule.and_then(|rule| ignore.add(rule));
            added.map_err(|reason| Error {
                message: format!("{file_name}: line {number}: {reason}"),
                ranges: vec![range(number, number)],
            })?;
        }
        Ok(ignore)
    }

    fn add(&mut self, rule: Rule) -> Result<(), String> {
        let pattern = &rule.pattern;
        let added = self.index.add(self.rules.len(), pattern);
        added.map_err(|reason| format!("syntax error in pattern {pattern:?}: {reason}"))?;
        if rule.is_exception {
            self.has_open_exception |= pattern.contains(['*', '?', '[']);
            self.shown.insert(pattern.clone());
        }
        self.rules.push(rule);
        Ok(())
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Returns whether the build does not see `path`, which is relative to the context.
    #[must_use]
    pub fn hides(&self, path: &str) -> bool {
        self.rule(path).is_some()
    }

    /// Returns the line that hides `path` with everything below, for messages. Returns `None` for a folder
    /// that an exception may show in part.
    #[must_use]
    pub fn hidden_by(&self, path: &str) -> Option<Hidden> {
        let rule = self.rule(path)?;
        let folder = format!("{}/", clean(path).trim_start_matches('/'));
        let is_context = folder == "./" || folder == "/";
        let from_folder = (Bound::Included(folder.as_str()), Bound::Unbounded);
        let next = self.shown.range::<str, _>(from_folder).next();
        let is_partly_shown = next.is_some_and(|shown| shown.starts_with(&folder));
        if is_context || self.has_open_exception || is_partly_shown {
            return None;
        }

        Some(Hidden {
            file_name: self.file_name.clone(),
            line: rule.line,
            text: rule.text.clone(),
        })
    }

    /// Returns the patterns in the form that clients expect in `exclude-patterns`.
    #[must_use]
    pub fn patterns(&self) -> Vec<String> {
        let pattern = |rule: &Rule| {
            let sign = if rule.is_exception { "!" } else { "" };
            format!("{sign}{}", rule.pattern)
        };
        self.rules.iter().map(pattern).collect()
    }

    fn rule(&self, path: &str) -> Option<&Rule> {
        let path = clean(path);
        let path = path.trim_start_matches('/');
        let last = self.rules.get(self.index.last(path)?)?;
        (!last.is_exception).then_some(last)
    }
}

impl Rule {
    fn parse(text: &str, line: u32) -> Result<Self, String> {
        let is_exception = text.starts_with('!');
        let pattern = text.strip_prefix('!').unwrap_or(text).trim();
        if pattern.is_empty() {
            return Err("illegal exclusion pattern: \"!\" needs a path behind it".to_owned());
        }

        let clean = clean(pattern);
        let pattern = match clean.strip_prefix('/') {
            Some(relative) if !relative.is_empty() => relative,
            _ => &clean,
        };
        Ok(Self {
            line,
            text: text.to_owned(),
            pattern: pattern.to_owned(),
            is_exception,
        })
    }
}

#[cfg(test)]
mod tests;
