//! Patterns of an ignore file: `*`, `?`, `[a-z]`, `**` and escapes.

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
pub(super) struct Glob(Vec<Item>);

impl Glob {
    pub(super) fn new(pattern: &str) -> Result<Self, &'static str> {
        // As in Docker's clients, `**a` matches every path that ends with `a`, and `**a*` only whole names.
        if let Some(end) = pattern.strip_prefix("**")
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
                '*' if letters.next_if_eq(&'*').is_some() => {
                    letters.next_if_eq(&'/');
                    if letters.peek().is_none() {
                        items.push(Item::Rest);
                    } else {
                        items.extend([Item::Folders, Item::InFolders]);
                    }
                }
                '*' => items.push(Item::Star),
                '?' => items.push(Item::One),
                '[' => items.push(class(&mut letters)?),
                '\\' => items.push(Item::Letter(letters.next().ok_or("it ends with \\")?)),
                letter => items.push(Item::Letter(letter)),
            }
        }
        Ok(Self(items))
    }

    pub(super) fn matches(&self, path: &str) -> bool {
        // `reached[i]`: whether the first `i` items match the letters read so far.
        let mut reached = vec![false; self.0.len() + 1];
        self.reach(&mut reached, 0);
        for letter in path.chars() {
            let mut next = vec![false; self.0.len() + 1];
            let mut is_possible = false;
            for (index, item) in self.0.iter().enumerate().filter(|(item, _)| reached[*item]) {
                let (stays, moves) = item.read(letter);
                if stays {
                    self.reach(&mut next, index);
                }
                if moves {
                    self.reach(&mut next, index + 1);
                }
                is_possible |= stays || moves;
            }
            if !is_possible {
                return false;
            }
            reached = next;
        }
        reached[self.0.len()]
    }

    /// Marks a state, and those behind items that match nothing.
    fn reach(&self, states: &mut [bool], index: usize) {
        if std::mem::replace(&mut states[index], true) {
            return;
        }
        match self.0.get(index) {
            Some(Item::Star | Item::Rest) => self.reach(states, index + 1),
            Some(Item::Folders) => {
                self.reach(states, index + 1);
                self.reach(states, index + 2);
            }
            _ => {}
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
fn class(letters: &mut std::iter::Peekable<std::str::Chars<'_>>) -> Result<Item, &'static str> {
    const OPEN: &str = "a bracket is not closed";
    let is_negated = letters.next_if_eq(&'^').is_some();
    let mut ranges = Vec::new();
    loop {
        let from = match letters.next().ok_or(OPEN)? {
            ']' if !ranges.is_empty() => break,
            ']' => return Err("brackets hold nothing"),
            '\\' => letters.next().ok_or(OPEN)?,
            letter => letter,
        };
        let mut to = from;
        if letters.next_if_eq(&'-').is_some() {
            to = match letters.next().ok_or(OPEN)? {
                ']' => return Err("a range in brackets has no end"),
                '\\' => letters.next().ok_or(OPEN)?,
                letter => letter,
            };
        }
        ranges.push((from, to));
    }
    Ok(Item::Class { is_negated, ranges })
}
