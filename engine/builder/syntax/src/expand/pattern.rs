//! Patterns with `*` and `?` in `${x#pattern}`, `${x%pattern}` and `${x/pattern/text}`.

#[derive(Debug, Clone, Copy, PartialEq)]
enum Item {
    /// `*`
    Any,
    /// `?`
    One,
    Letter(char),
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Pattern(Vec<Item>);

impl Pattern {
    /// Parses a pattern. A backslash makes the next letter stand for itself.
    pub(super) fn new(text: &str) -> Result<Self, String> {
        let mut items = Vec::new();
        let mut letters = text.chars();
        while let Some(letter) = letters.next() {
            items.push(match letter {
                '*' => Item::Any,
                '?' => Item::One,
                '\\' => Item::Letter(letters.next().ok_or("pattern ends with a backslash")?),
                letter => Item::Letter(letter),
            });
        }
        Ok(Self(items))
    }

    /// Returns the lengths in bytes of all beginnings of `text` that match, shortest first.
    fn lengths(&self, text: &str) -> Vec<usize> {
        // `reached[i]`: whether the first `i` items match the text read so far.
        let mut reached = vec![false; self.0.len() + 1];
        reached[0] = true;
        self.skip_stars(&mut reached);

        let mut lengths = Vec::new();
        let ends = text
            .char_indices()
            .map(|(index, letter)| (index, Some(letter)));
        for (index, letter) in ends.chain([(text.len(), None)]) {
            if reached[self.0.len()] {
                lengths.push(index);
            }
            let Some(letter) = letter else { break };
            let mut next = vec![false; self.0.len() + 1];
            for (item, kind) in self.0.iter().enumerate().filter(|(item, _)| reached[*item]) {
                match kind {
                    Item::Any => next[item] = true,
                    Item::One => next[item + 1] = true,
                    Item::Letter(wanted) => next[item + 1] |= *wanted == letter,
                }
            }
            self.skip_stars(&mut next);
            reached = next;
            if !reached.contains(&true) {
                break;
            }
        }
        lengths
    }

    /// A star also matches nothing.
    fn skip_stars(&self, reached: &mut [bool]) {
        for (item, kind) in self.0.iter().enumerate() {
            if reached[item] && *kind == Item::Any {
                reached[item + 1] = true;
            }
        }
    }

    pub(super) fn without_begin<'a>(&self, text: &'a str, is_longest: bool) -> &'a str {
        let lengths = self.lengths(text);
        let length = if is_longest {
            lengths.last()
        } else {
            lengths.first()
        };
        &text[length.copied().unwrap_or_default()..]
    }

    pub(super) fn without_end<'a>(&self, text: &'a str, is_longest: bool) -> &'a str {
        let mut starts = text
            .char_indices()
            .map(|(index, _)| index)
            .chain([text.len()])
            .filter(|start| self.lengths(&text[*start..]).last() == Some(&(text.len() - start)));
        let start = if is_longest {
            starts.next()
        } else {
            starts.next_back()
        };
        &text[..start.unwrap_or(text.len())]
    }

    /// Replaces the first longest match, or all.
    pub(super) fn replace(&self, text: &str, replacement: &str, is_everywhere: bool) -> String {
        let mut result = String::new();
        let mut rest = text;
        while !rest.is_empty() {
            match self.lengths(rest).last() {
                Some(&length) if length > 0 => {
                    result.push_str(replacement);
                    rest = &rest[length..];
                    if !is_everywhere {
                        break;
                    }
                }
                _ => {
                    let letter = rest.chars().next().map_or(0, char::len_utf8);
                    result.push_str(&rest[..letter]);
                    rest = &rest[letter..];
                }
            }
        }
        result + rest
    }
}
