//! The note with which a client describes a revision.

use serde::{Deserialize, Serialize};

use crate::error::Failure;

/// The author of the changes that no user has asked for. Only the names of users have no colon.
pub const MANAGERS: &str = "node:manager";

/// Each service keeps the notes of its last revisions in the store.
pub const LONGEST_MESSAGE: usize = 500;
const LONGEST_CLAIM: usize = 150;

/// Both texts are single lines, and may be empty.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Note {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// The person behind a caller that is no user, as the client tells. Nobody has checked it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub claim: String,
}

impl Note {
    pub fn new(message: &str, claim: &str) -> Result<Self, Failure> {
        let length = message.chars().count();
        if length > LONGEST_MESSAGE {
            return Err(Failure::invalid(format!(
                "the message has {length} characters, but at most {LONGEST_MESSAGE} are allowed"
            )));
        }
        Ok(Self {
            message: one_line(message),
            claim: one_line(claim).chars().take(LONGEST_CLAIM).collect(),
        })
    }

    pub const fn is_empty(&self) -> bool {
        self.message.is_empty() && self.claim.is_empty()
    }
}

/// Joins the words of a text, and drops its control characters.
pub fn one_line(text: &str) -> String {
    let words = text.split(|letter: char| letter.is_control() || letter.is_whitespace());
    Vec::from_iter(words.filter(|word| !word.is_empty())).join(" ")
}

/// Returns an author for people. `name` is the caller as the audit knows it.
pub fn shown_author(name: &str, claim: &str) -> String {
    match (name, claim) {
        (MANAGERS, _) => "automatic".to_owned(),
        (name, "") => name.to_owned(),
        (_, claim) => format!("{claim} (claimed)"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_has_bounded_lines() {
        let note = Note::new("Fix\r\n\n\u{1b}[2J it ", &"ä".repeat(999)).unwrap();
        assert_eq!(note.message, "Fix [2J it");
        assert_eq!(note.claim.chars().count(), LONGEST_CLAIM);
        assert!(Note::new(&"ä".repeat(LONGEST_MESSAGE), "").is_ok());
        assert!(Note::new(&"a".repeat(LONGEST_MESSAGE + 1), "").is_err());
    }
}
