//! Wildcards in paths: `*`, `?`, `[a-z]`, `**` and escapes.

/// Variant of the syntax.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// One name, as in Go's `filepath.Match`: `**` equals `*`.
    Name,
    /// A path that a copy includes or excludes: `**` matches folders.
    Path,
    /// Like `Path`, but `**a` matches any path that ends with `a`, and `]` in a class needs an escape.
    IgnoreFile,
}

#[derive(Debug, Clone, PartialEq)]
enum Item {
    Letter(char),
    /// `?`: one letter of a name.
    One,
    /// `*`: letters of a name.
    Star,
    /// `**` at the end or the begin: anything.
    Rest,
    /// `**/`: nothing, or folders up to a slash. The folders are the next item.
    Folders,
    InFolders,
    Class {
        is_negated: bool,
        ranges: Vec<(char, char)>,
    },
}

#[derive(Debug, Clone, PartialEq)]
pub struct Glob(Vec<Item>);

impl Glob {
    /// # Errors
    /// Fails if a class is malformed, or if nothing follows a backslash.
    pub fn new(pattern: &str, dialect: Dialect) -> Result<Self, &'static str> {
        // As in Docker's clients, `**a` matches every path that ends with `a`, and `**a*` only whole names.
        if dialect == Dialect::IgnoreFile
            && let Some(end) = pattern.strip_prefix("**")
            && !end.starts_with('/')
            && !end.contains(['*', '?', '[', '\\'])
        {
            let letters = end.chars().map(Item::Letter);
            return Ok(Self([Item::Rest].into_iter().chain(letters).collect()));
        }

        let mut items = Vec::new();
        let mut letters = pattern.chars().peekable();
        while let Some(letter) = letters.next() {
            match letter {
                '*' if dialect != Dialect::Name && letters.next_if_eq(&'*').is_some() => {
                    letters.next_if_eq(&'/');
                    if letters.peek().is_none() {
                        items.push(Item::Rest);
                    } else {
                        items.extend([Item::Folders, Item::InFolders]);
                    }
                }
                '*' => items.push(Item::Star),
                '?' => items.push(Item::One),
                '[' => items.push(class(&mut letters, dialect)?),
                '\\' => items.push(Item::Letter(letters.next().ok_or("it ends with \\")?)),
                letter => items.push(Item::Letter(letter)),
            }
        }
        Ok(Self(items))
    }

    /// Returns whether the pattern matches the whole path.
    #[must_use]
    pub fn matches(&self, path: &[u8]) -> bool {
        self.follow(path)[self.0.len()]
    }

    /// Returns whether the pattern can match files in a folder.
    #[must_use]
    pub fn leads_below(&self, folder: &[u8]) -> bool {
        self.follow(&[folder, b"/"].concat()).contains(&true)
    }

    /// Returns for each `i` whether the first `i` items match the path.
    fn follow(&self, path: &[u8]) -> Vec<bool> {
        let mut reached = vec![false; self.0.len() + 1];
        reached[0] = true;
        self.skip_empty(&mut reached);

        for letter in letters(path) {
            let mut next = vec![false; reached.len()];
            for (index, item) in self.0.iter().enumerate().filter(|(item, _)| reached[*item]) {
                let (stays, moves) = item.read(letter);
                next[index] |= stays;
                next[index + 1] |= moves;
            }
            reached = next;
            if !reached.contains(&true) {
                break;
            }
            self.skip_empty(&mut reached);
        }
        reached
    }

    /// Adds the positions behind items that can match an empty text.
    fn skip_empty(&self, reached: &mut [bool]) {
        for (index, item) in self.0.iter().enumerate() {
            match item {
                Item::Star | Item::Rest if reached[index] => reached[index + 1] = true,
                Item::Folders if reached[index] => reached[index + 1..=index + 2].fill(true),
                _ => {}
            }
        }
    }
}

impl Item {
    /// Returns whether the item still goes on after `letter`, and whether it ends with it.
    fn read(&self, letter: char) -> (bool, bool) {
        match self {
            Self::Letter(wanted) => (false, *wanted == letter),
            Self::One => (false, letter != '/'),
            Self::Star => (letter != '/', false),
            Self::Rest => (true, false),
            Self::Folders => (false, false),
            Self::InFolders => (true, letter == '/'),
            Self::Class { is_negated, ranges } => {
                let is_in = ranges
                    .iter()
                    .any(|(from, to)| (*from..=*to).contains(&letter));
                (false, is_in != *is_negated && letter != '/')
            }
        }
    }
}

/// Reads a class such as `[a-z_]` or `[^x]` behind its bracket.
fn class(
    letters: &mut std::iter::Peekable<std::str::Chars<'_>>,
    dialect: Dialect,
) -> Result<Item, &'static str> {
    const OPEN: &str = "a bracket is not closed";
    let is_strict = dialect == Dialect::IgnoreFile;
    let is_negated = letters.next_if_eq(&'^').is_some();
    let mut ranges = Vec::new();
    loop {
        let from = match letters.next().ok_or(OPEN)? {
            ']' if !ranges.is_empty() => break,
            ']' if is_strict => return Err("brackets hold nothing"),
            '\\' => letters.next().ok_or(OPEN)?,
            letter => letter,
        };
        let mut to = from;
        if letters.next_if_eq(&'-').is_some() {
            to = match letters.next().ok_or(OPEN)? {
                ']' if is_strict => return Err("a range in brackets has no end"),
                '\\' => letters.next().ok_or(OPEN)?,
                letter => letter,
            };
        }
        ranges.push((from, to));
    }
    Ok(Item::Class { is_negated, ranges })
}

/// Returns the letters of a file name. As in Go, each byte that is not UTF-8 counts as one letter.
fn letters(name: &[u8]) -> impl Iterator<Item = char> {
    name.utf8_chunks().flat_map(|chunk| {
        let invalid = std::iter::repeat_n(char::REPLACEMENT_CHARACTER, chunk.invalid().len());
        chunk.valid().chars().chain(invalid)
    })
}

/// Resolves `.`, `..` and repeated slashes in a path, as Go's `filepath.Clean` does.
#[must_use]
pub fn clean(path: &str) -> String {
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
        Glob::new(pattern, Dialect::Name)
            .unwrap()
            .matches(path.as_bytes())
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
        assert!(
            Glob::new("caf??", Dialect::Name)
                .unwrap()
                .matches(b"caf\xe2\x82")
        );
        for pattern in ["[", "[a", "a\\", "[]", "[a-"] {
            assert!(Glob::new(pattern, Dialect::Name).is_err(), "{pattern}");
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
