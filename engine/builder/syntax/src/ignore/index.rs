//! [`Index`], which finds the last line of an ignore file that matches a path. Nearly all lines of real files are names
//! and endings. They lie in maps, so that a long file costs hardly more per path than a short one.

use std::collections::HashMap;

use crate::glob::{Dialect, Glob};

/// Letters with a meaning in patterns.
const SPECIAL: [char; 4] = ['*', '?', '[', '\\'];

/// The patterns of all rules. A later rule replaces an earlier one with the same pattern.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Index {
    /// `docs/old`: the path itself.
    paths: HashMap<String, usize>,
    /// `**/target`: a name in any folder.
    names: HashMap<String, usize>,
    /// `*.log`: the end of a name in the context itself.
    top_ends: HashMap<String, usize>,
    /// `**/*.log`: the end of a name in any folder.
    ends: HashMap<String, usize>,
    /// All others, in their order.
    others: Vec<Other>,
}

#[derive(Debug, Clone, PartialEq)]
struct Other {
    rule: usize,
    /// The pattern before its first special letter, with which each match begins.
    beginning: String,
    glob: Glob,
}

impl Index {
    /// Adds the pattern of the rule number `rule`. The numbers must increase.
    ///
    /// # Errors
    /// Fails if the pattern is malformed.
    pub(super) fn add(&mut self, rule: usize, pattern: &str) -> Result<(), &'static str> {
        let is_plain = |text: &str| !text.contains(SPECIAL);
        let is_name = |text: &str| is_plain(text) && !text.contains('/');
        let (map, key) = if is_plain(pattern) {
            (&mut self.paths, pattern)
        } else if let Some(name) = pattern.strip_prefix("**/").filter(|name| is_name(name)) {
            (&mut self.names, name)
        } else if let Some(end) = pattern.strip_prefix("**/*").filter(|end| is_name(end)) {
            (&mut self.ends, end)
        } else if let Some(end) = pattern.strip_prefix('*').filter(|end| is_name(end)) {
            (&mut self.top_ends, end)
        } else {
            let end = pattern.find(SPECIAL).unwrap_or(pattern.len());
            self.others.push(Other {
                rule,
                beginning: pattern[..end].to_owned(),
                glob: Glob::new(pattern, Dialect::IgnoreFile)?,
            });
            return Ok(());
        };
        map.insert(key.to_owned(), rule);
        Ok(())
    }

    /// Returns the number of the last rule that matches the path or a folder above it.
    pub(super) fn last(&self, path: &str) -> Option<usize> {
        let mut last = None;
        let mut start = 0;
        while start <= path.len() {
            let end = path[start..]
                .find('/')
                .map_or(path.len(), |end| start + end);
            let name = &path[start..end];
            last = last
                .max(self.paths.get(&path[..end]).copied())
                .max(self.names.get(name).copied())
                .max(longest(&self.ends, name));
            if start == 0 {
                last = last.max(longest(&self.top_ends, name));
            }
            start = end + 1;
        }

        let later = self.others.iter().rev();
        let mut later = later.take_while(|other| Some(other.rule) > last);
        let found = later.find(|other| path.starts_with(&other.beginning) && other.matches(path));
        found.map(|other| other.rule).or(last)
    }
}

/// Returns the last rule with an end of `name`.
fn longest(ends: &HashMap<String, usize>, name: &str) -> Option<usize> {
    if ends.is_empty() {
        return None;
    }
    let starts = name.char_indices().map(|(start, _)| start);
    let ends = starts
        .chain([name.len()])
        .map(|start| ends.get(&name[start..]));
    ends.flatten().max().copied()
}

impl Other {
    /// Returns whether the pattern matches the path or a folder above it.
    fn matches(&self, path: &str) -> bool {
        let folders = path.match_indices('/').map(|(index, _)| &path[..index]);
        folders
            .chain([path])
            .any(|path| self.glob.matches(path.as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(crate::quick())]

        #[test]
        fn the_maps_find_what_the_patterns_match(
            patterns in prop::collection::vec(r"(\*\*/)?\*?[ab./]{0,3}[ab]", 1..6),
            path in "[ab.]{1,3}(/[ab.]{1,3}){0,2}",
        ) {
            let mut index = Index::default();
            let mut expected = None;
            for (rule, pattern) in patterns.iter().enumerate() {
                index.add(rule, pattern).unwrap();
                let other = Other {
                    rule,
                    beginning: String::new(),
                    glob: Glob::new(pattern, Dialect::IgnoreFile).unwrap(),
                };
                expected = other.matches(&path).then_some(rule).or(expected);
            }
            prop_assert_eq!(index.last(&path), expected, "{:?} {}", patterns, path);
        }
    }
}
