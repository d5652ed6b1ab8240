//! [`Selection`], the lists of patterns that include files in a copy or exclude them.

use shoal_syntax::glob::{Dialect, Glob, clean};

use crate::BuildError;

/// Returns whether a path contains wildcards.
pub(crate) fn has_wildcard(path: &str) -> bool {
    let mut bytes = path.bytes();
    while let Some(byte) = bytes.next() {
        match byte {
            b'*' | b'?' | b'[' => return true,
            b'\\' => drop(bytes.next()),
            _ => {}
        }
    }
    false
}

/// Parses a pattern for one name.
///
/// # Errors
/// Fails if a class is not closed, or if nothing follows a backslash.
pub(crate) fn name_glob(text: &str) -> Result<Glob, BuildError> {
    parse_glob(text, Dialect::Name)
}

fn parse_glob(text: &str, dialect: Dialect) -> Result<Glob, BuildError> {
    Glob::new(text, dialect)
        .map_err(|_| BuildError::invalid(format!("syntax error in the pattern {text:?}")))
}

/// A list of patterns, of which the last that matches a path decides. `!` in front of a pattern takes back what
/// earlier ones have matched.
#[derive(Debug, Clone, Default)]
pub(crate) struct Patterns(Vec<Rule>);

#[derive(Debug, Clone)]
struct Rule {
    glob: Glob,
    is_exception: bool,
}

/// Which patterns of a list match a folder. They also match everything in it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Matched(Vec<bool>);

/// What is copied of a folder.
#[derive(Debug, Clone, Default)]
pub(crate) struct Selection {
    include: Patterns,
    exclude: Patterns,
}

/// What a [`Selection`] says of a path.
#[derive(Debug, Clone, Default)]
pub(crate) struct Selected {
    /// Whether the path itself is copied.
    pub(crate) is_copied: bool,
    /// Whether files in the folder can be copied.
    pub(crate) has_more: bool,
    include: Matched,
    exclude: Matched,
}

impl Selection {
    /// # Errors
    /// Fails if a pattern is malformed.
    pub(crate) fn new(include: &[String], exclude: &[String]) -> Result<Self, BuildError> {
        Ok(Self {
            include: Patterns::parse(include)?,
            exclude: Patterns::parse(exclude)?,
        })
    }

    pub(crate) fn takes_all(&self) -> bool {
        self.include.0.is_empty() && self.exclude.0.is_empty()
    }

    pub(crate) fn has_includes(&self) -> bool {
        !self.include.0.is_empty()
    }

    /// Decides about a path. `above` is the result for its folder.
    pub(crate) fn select(&self, path: &[u8], above: &Selected) -> Selected {
        if self.takes_all() {
            return Selected {
                is_copied: true,
                has_more: true,
                ..Selected::default()
            };
        }
        let (is_included, include) = self.include.select(path, &above.include);
        let (is_excluded, exclude) = self.exclude.select(path, &above.exclude);
        let is_included = is_included || !self.has_includes();
        Selected {
            is_copied: is_included && !is_excluded,
            has_more: (is_included || self.include.lead_below(path, false))
                && (!is_excluded || self.exclude.lead_below(path, true)),
            include,
            exclude,
        }
    }
}

impl Patterns {
    /// # Errors
    /// Fails if a pattern is malformed.
    pub(crate) fn parse(patterns: &[String]) -> Result<Self, BuildError> {
        let mut rules = Vec::with_capacity(patterns.len());
        for pattern in patterns {
            let text = pattern.trim();
            let (text, is_exception) = match text.strip_prefix('!') {
                Some("") => {
                    let text = format!("illegal exclusion pattern: {pattern:?}");
                    return Err(BuildError::invalid(text));
                }
                Some(text) => (text, true),
                None => (text, false),
            };
            if text.is_empty() {
                continue;
            }
            let cleaned = clean(text);
            rules.push(Rule {
                glob: parse_glob(cleaned.trim_start_matches('/'), Dialect::Path)?,
                is_exception,
            });
        }
        Ok(Self(rules))
    }

    /// Returns whether a rule can match files in a folder. `are_exceptions` selects the kind of rules.
    fn lead_below(&self, folder: &[u8], are_exceptions: bool) -> bool {
        let mut rules = self.0.iter();
        rules.any(|rule| rule.is_exception == are_exceptions && rule.glob.leads_below(folder))
    }

    /// Returns whether the list selects a path, and what to pass for the files in it. `above` is the result for
    /// the folder of the path.
    fn select(&self, path: &[u8], above: &Matched) -> (bool, Matched) {
        let mut is_selected = false;
        let mut matched = Vec::with_capacity(self.0.len());
        for (number, rule) in self.0.iter().enumerate() {
            let is_match = above.0.get(number) == Some(&true) || rule.glob.matches(path);
            if is_match {
                is_selected = !rule.is_exception;
            }
            matched.push(is_match);
        }
        (is_selected, Matched(matched))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(patterns: &[&str], path: &str) -> bool {
        let patterns: Vec<_> = patterns.iter().map(|text| (*text).to_owned()).collect();
        let patterns = Patterns::parse(&patterns).unwrap();
        let mut above = Matched::default();
        let mut is_selected = false;
        let ends = path.match_indices('/').map(|(end, _)| end);
        for end in ends.chain([path.len()]) {
            (is_selected, above) = patterns.select(&path.as_bytes()[..end], &above);
        }
        is_selected
    }

    #[test]
    fn lists_match_as_dockerignore() {
        for (patterns, path, expected) in [
            (&["**"][..], "a/b", true),
            (&["*"], "a/b", true),
            (&["a"], "a/b/c", true),
            (&["a/"], "a/b", true),
            (&["/a"], "a", true),
            (&["b"], "a/b", false),
            (&["**/b"], "b", true),
            (&["**/b"], "a/x/b", true),
            (&["**/b"], "a/xb", false),
            (&["x**y"], "xy", true),
            (&["x**y"], "xa/y", true),
            (&["x**y"], "xay", false),
            (&["a/**/b"], "a/b", true),
            (&["a/**/b"], "a/x/y/b", true),
            (&["a/**"], "a", false),
            (&["a/**"], "a/x/y", true),
            (&["**/*.log"], "x/y.log", true),
            (&["*.log"], "x/y.log", false),
            (&["*", "!x"], "x/deep/file", false),
            (&["*", "!x/deep"], "x/other", true),
            (&["*", "!x/deep"], "x/deep", false),
            (&["*", "!x", "x/secret"], "x/secret/file", true),
            (&["./a/../b"], "b", true),
            (&["  a  "], "a", true),
            (&[""], "a", false),
        ] {
            assert_eq!(selected(patterns, path), expected, "{patterns:?} {path}");
        }
        assert!(Patterns::parse(&["!".to_owned()]).is_err());
        assert!(Patterns::parse(&["[".to_owned()]).is_err());
    }

    #[test]
    fn only_folders_with_selected_files_are_entered() {
        let texts = |texts: &[&str]| {
            texts
                .iter()
                .map(|text| (*text).to_owned())
                .collect::<Vec<_>>()
        };
        for (include, exclude, path, is_copied, has_more) in [
            (&[][..], &[][..], "a", true, true),
            (&["a/b/c"], &[], "a", false, true),
            (&["a/b/c"], &[], "x", false, false),
            (&["*/src/*.go"], &[], "x", false, true),
            (&["**/c"], &[], "x", false, true),
            (&["a"], &[], "a", true, true),
            (&[], &["a"], "a", false, false),
            (&[], &["a", "!a/b"], "a", false, true),
            (&[], &["a", "!b"], "a", false, false),
        ] {
            let selection = Selection::new(&texts(include), &texts(exclude)).unwrap();
            let found = selection.select(path.as_bytes(), &Selected::default());
            let found = (found.is_copied, found.has_more);
            assert_eq!(
                found,
                (is_copied, has_more),
                "{include:?} {exclude:?} {path}"
            );
        }
    }
}
