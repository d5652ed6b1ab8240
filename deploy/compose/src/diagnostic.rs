//! Errors and warnings, with their positions in the files.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

pub(crate) type Result<T, E = Diagnostic> = std::result::Result<T, E>;

/// A place in a file. Lines and columns count from 1.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub file: Arc<Path>,
    pub line: usize,
    pub column: usize,
}

impl Position {
    pub(crate) fn start(file: &Arc<Path>) -> Self {
        Self {
            file: Arc::clone(file),
            line: 1,
            column: 1,
        }
    }

    /// Moves the position past a text.
    pub(crate) fn advance(&mut self, text: &str) {
        for character in text.chars() {
            if character == '\n' {
                self.line += 1;
                self.column = 0;
            }
            self.column += 1;
        }
    }
}

/// An error or a warning. It prints as `FILE:LINE:COLUMN: MESSAGE`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Diagnostic {
    /// `None` if the cause is in no file, as with a wrong flag.
    pub position: Option<Position>,
    pub message: String,
    is_no_file: bool,
}

impl Diagnostic {
    /// Returns a diagnostic without a position. [`Project::diagnostic`](crate::Project::diagnostic)
    /// returns one with the position of a key.
    pub fn new(message: impl Into<String>) -> Self {
        Self::at(None, message)
    }

    pub(crate) fn at(position: Option<&Position>, message: impl Into<String>) -> Self {
        Self {
            position: position.cloned(),
            message: message.into(),
            is_no_file: false,
        }
    }

    pub(crate) fn no_file(folder: &Path) -> Self {
        let message = format!(
            "there is no compose.yaml in {} or above it",
            folder.display()
        );
        Self {
            is_no_file: true,
            ..Self::new(message)
        }
    }

    /// Returns whether loading failed because the caller named no file and none was found.
    pub fn is_no_file(&self) -> bool {
        self.is_no_file
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.file.display(), self.line, self.column)
    }
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(position) = &self.position {
            write!(f, "{position}: ")?;
        }
        f.write_str(&self.message)
    }
}

impl std::error::Error for Diagnostic {}

/// Returns `; did you mean "NAME"?` with the nearest of `names`, or nothing if none is near.
pub(crate) fn suggestion<'a>(wrong: &str, names: impl Iterator<Item = &'a str>) -> String {
    // The comparison takes quadratic time, and the beginning of a long name is enough.
    let wrong: String = wrong.to_lowercase().chars().take(64).collect();
    names
        .map(|name| (strsim::jaro_winkler(&wrong, name), name))
        .filter(|(similarity, _)| *similarity > 0.75)
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .map_or_else(String::new, |(_, name)| format!("; did you mean {name:?}?"))
}
