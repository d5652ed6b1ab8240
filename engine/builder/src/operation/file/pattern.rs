//! Wildcards in paths, as Go's `filepath.Match` and the patterns of `.dockerignore` have them.

use std::iter::Peekable;
use std::str::Chars;

use crate::BuildError;

/// A pattern without `**`, which matches one name. `*` matches any text, `?` one letter that is no slash, and
/// `[a-z]` a class. A backslash takes the meaning from the next letter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Glob(Vec<Token>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Token {
    Letter(char),
    /// `?`
    One,
    /// `*`
    Many,
    /// `**/`, no text or any text that ends with a slash. [`Token::InFolders`] follows.
    Folders,
    InFolders,
    /// `**` at the end.
    Rest,
    Class {
        is_negated: bool,
        ranges: Vec<(char, char)>,
    },
}

impl Token {
    /// Returns whether a token for a single letter matches.
    fn has(&self, letter: char) -> bool {
        match self {
            Self::Letter(own) => *own == letter,
            Self::One => letter != '/',
            Self::Class { is_negated, ranges } => {
                let is_inside = ranges
                    .iter()
                    .any(|(first, last)| (*first..=*last).contains(&letter));
                letter != '/' && is_inside != *is_negated
            }
            Self::Many | Self::Folders | Self::InFolders | Self::Rest => false,
        }
    }
}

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

impl Glob {
    /// # Errors
    /// Fails if a class is not closed, or if nothing follows a backslash.
    pub(crate) fn parse(text: &str) -> Result<Self, BuildError> {
        Self::parse_with(text, false)
    }

    fn parse_with(text: &str, has_folders: bool) -> Result<Self, BuildError> {
        let invalid = || BuildError::invalid(format!("syntax error in the pattern {text:?}"));
        let mut tokens = Vec::new();
        let mut rest = text.chars().peekable();
        while let Some(letter) = rest.next() {
            let token = match letter {
                '*' if has_folders && rest.peek() == Some(&'*') => {
                    rest.next();
                    rest.next_if_eq(&'/');
                    if rest.peek().is_none() {
                        Token::Rest
                    } else {
                        tokens.push(Token::Folders);
                        Token::InFolders
                    }
                }
                '*' => Token::Many,
                '?' => Token::One,
                '[' => class(&mut rest).ok_or_else(invalid)?,
                '\\' => Token::Letter(rest.next().ok_or_else(invalid)?),
                other => Token::Letter(other),
            };
            tokens.push(token);
        }
        Ok(Self(tokens))
    }

    /// Returns whether the pattern matches the whole text.
    pub(crate) fn matches(&self, text: &[u8]) -> bool {
        self.follow(text)[self.0.len()]
    }

    /// Returns whether the pattern can match files in a folder.
    fn leads_below(&self, folder: &[u8]) -> bool {
        self.follow(&[folder, b"/"].concat()).contains(&true)
    }

    /// Returns the positions in the pattern that a text leads to.
    fn follow(&self, text: &[u8]) -> Vec<bool> {
        let mut states = vec![false; self.0.len() + 1];
        states[0] = true;
        self.skip(&mut states);
        for letter in letters(text) {
            let mut next = vec![false; states.len()];
            for (position, token) in self.0.iter().enumerate() {
                if !states[position] {
                    continue;
                }
                match token {
                    Token::Many => next[position] |= letter != '/',
                    Token::Rest => next[position] = true,
                    Token::InFolders => {
                        next[position] = true;
                        next[position + 1] |= letter == '/';
                    }
                    token => next[position + 1] |= token.has(letter),
                }
            }
            states = next;
            self.skip(&mut states);
        }
        states
    }

    /// Adds the positions behind tokens that can match no text.
    fn skip(&self, states: &mut [bool]) {
        for (position, token) in self.0.iter().enumerate() {
            if !states[position] {
                continue;
            }
            match token {
                Token::Many | Token::Rest => states[position + 1] = true,
                Token::Folders => {
                    states[position + 1] = true;
                    states[position + 2] = true;
                }
                _ => {}
            }
        }
    }
}

/// Returns the letters of a file name. As in Go, each byte that is not UTF-8 counts as one letter.
fn letters(name: &[u8]) -> impl Iterator<Item = char> {
    name.utf8_chunks().flat_map(|chunk| {
        let invalid = std::iter::repeat_n(char::REPLACEMENT_CHARACTER, chunk.invalid().len());
        chunk.valid().chars().chain(invalid)
    })
}

/// Parses a class behind its opening bracket.
fn class(rest: &mut Peekable<Chars<'_>>) -> Option<Token> {
    let is_negated = rest.next_if_eq(&'^').is_some();
    let mut ranges = Vec::new();
    while ranges.is_empty() || rest.next_if_eq(&']').is_none() {
        let first = class_letter(rest)?;
        let last = match rest.next_if_eq(&'-') {
            Some(_) => class_letter(rest)?,
            None => first,
        };
        ranges.push((first, last));
    }
    Some(Token::Class { is_negated, ranges })
}

fn class_letter(rest: &mut Peekable<Chars<'_>>) -> Option<char> {
    match rest.next()? {
        '\\' => rest.next(),
        letter => Some(letter),
    }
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
                glob: Glob::parse_with(cleaned.trim_start_matches('/'), true)?,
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

/// Resolves `.`, `..` and repeated slashes in a path, as Go's `filepath.Clean` does.
pub(crate) fn clean(path: &str) -> String {
    let is_absolute = path.starts_with('/');
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." if parts.last().is_some_and(|last| *last != "..") => drop(parts.pop()),
            ".." if is_absolute => {}
            part => parts.push(part),
        }
    }
    match (is_absolute, parts.join("/")) {
        (true, path) => format!("/{path}"),
        (false, path) if path.is_empty() => ".".to_owned(),
        (false, path) => path,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &str, path: &str) -> bool {
        Glob::parse(pattern).unwrap().matches(path.as_bytes())
    }

    #[test]
    fn names_match_as_in_go() {
        for (pattern, path, expected) in [
            ("*.txt", "a.txt", true),
            ("*.txt", ".txt", true),
            ("*.txt", "a/b.txt", false),
            ("a?c", "abc", true),
            ("a?c", "a/c", false),
            ("gr?n", "grün", true),
            ("gr??n", "grün", false),
            ("[äü]ber", "über", true),
            ("[^ü]ber", "über", false),
            ("[а-я]", "ж", true),
            ("[[]id]", "[id]", true),
            ("[a-c]x", "bx", true),
            ("[^a-c]x", "bx", false),
            ("[^a-c]x", "dx", true),
            ("[\\]]", "]", true),
            ("[]a]", "a", true),
            ("\\*", "*", true),
            ("\\*", "a", false),
            ("yarn.loc[k]", "yarn.lock", true),
            ("a*b*c", "axxbyyc", true),
            ("a*b*c", "axxbyy", false),
            ("", "", true),
            ("*", "", true),
        ] {
            assert_eq!(matches(pattern, path), expected, "{pattern} {path}");
        }
        assert!(Glob::parse("caf??").unwrap().matches(b"caf\xe2\x82"));
        for pattern in ["[", "[a", "a\\", "[]", "[a-"] {
            assert!(Glob::parse(pattern).is_err(), "{pattern}");
        }
    }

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

    #[test]
    fn paths_are_cleaned_as_in_go() {
        for (path, expected) in [
            ("/a//b/./c/", "/a/b/c"),
            ("/../a", "/a"),
            ("a/../..", ".."),
            ("../a", "../a"),
            ("", "."),
            ("/", "/"),
        ] {
            assert_eq!(clean(path), expected, "{path}");
        }
    }
}
