//! Lines, and the statements that continued lines make.

pub(super) struct Lines<'a> {
    all: Vec<&'a str>,
    next: usize,
}

/// An instruction's lines in one.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Statement {
    /// Number of the first line, from 1.
    pub(super) first: u32,
    pub(super) text: String,
    /// Comment lines directly above, without `#`.
    pub(super) comments: Vec<String>,
    /// Whether an empty line interrupts the continued lines.
    pub(super) has_empty_line: bool,
}

impl<'a> Lines<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        let text = text.strip_suffix('\n').unwrap_or(text);
        Self {
            all: text.split('\n').collect(),
            next: 0,
        }
    }

    /// Number of the line that was read last.
    pub(super) fn last(&self) -> u32 {
        u32::try_from(self.next).unwrap_or(u32::MAX)
    }

    /// Returns the next line as it is, with the carriage return that Windows writes.
    pub(super) fn raw(&mut self) -> Option<&'a str> {
        let line = self.all.get(self.next)?;
        self.next += 1;
        Some(line)
    }

    /// Joins lines up to the end of an instruction. Skips comments and empty lines.
    pub(super) fn statement(&mut self, escape: char) -> Option<Statement> {
        let mut comments = Vec::new();
        let first = loop {
            let line = self.raw()?.trim();
            if let Some(comment) = line.strip_prefix('#') {
                comments.push(comment.trim().to_owned());
            } else if line.is_empty() {
                comments.clear();
            } else {
                break line;
            }
        };

        let mut statement = Statement {
            first: self.last(),
            comments,
            ..Statement::default()
        };
        let (begin, mut is_continued) = continued(first, escape);
        statement.text.push_str(begin);
        while is_continued {
            let Some(line) = self.raw() else { break };
            let line = line.strip_suffix('\r').unwrap_or(line);
            let trimmed = line.trim_start();
            if trimmed.is_empty() {
                statement.has_empty_line = true;
            } else if !trimmed.starts_with('#') {
                let (part, continues) = continued(line, escape);
                statement.text.push_str(part);
                is_continued = continues;
            }
        }
        Some(statement)
    }
}

/// Splits off the escape character that continues a line. Two of them continue nothing.
fn continued(line: &str, escape: char) -> (&str, bool) {
    match line.trim_end_matches([' ', '\t']).strip_suffix(escape) {
        Some(begin) if !begin.ends_with(escape) => (begin, true),
        _ => (line, false),
    }
}
