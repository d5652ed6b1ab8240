//! Here-documents: `RUN <<EOF`.

use super::{lines::Lines, words};
use crate::ast::{Command, Heredoc, Instruction, Kind};
use crate::expand;

/// Reads the here-documents that the statement `text` begins.
pub(super) fn read(lines: &mut Lines, text: &str) -> Result<Vec<Heredoc>, String> {
    if !text.contains("<<") || !can_begin(text) {
        return Ok(Vec::new());
    }

    let mut heredocs = Vec::new();
    for word in join_marks(expand::shell_words(text).unwrap_or_default()) {
        if let Some(head) = head(&word) {
            heredocs.push(body(lines, head)?);
        }
    }
    Ok(heredocs)
}

/// Joins `<<` and the name after it, as in `cat << EOF`. In `$((1 << 2))`, the mark is an operator.
pub(super) fn join_marks(words: Vec<String>) -> Vec<String> {
    let mut joined: Vec<String> = Vec::new();
    // Number of open parentheses since `((`.
    let mut depth = 0_usize;
    for word in words {
        let is_mark = |last: &&mut String| {
            let mark = last.trim_start_matches(|letter: char| letter.is_ascii_digit());
            depth == 0 && matches!(mark, "<<" | "<<-")
        };
        if let Some(mark) = joined.last_mut().filter(is_mark) {
            mark.push_str(&word);
            continue;
        }
        let start = if depth > 0 { Some(0) } else { word.find("((") };
        if let Some(inside) = start.map(|start| &word[start..]) {
            depth =
                (depth + inside.matches('(').count()).saturating_sub(inside.matches(')').count());
        }
        joined.push(word);
    }
    joined
}

/// Explains an error in the lines below an instruction whose `<<` begins no here-document.
pub(super) fn missed(above: &Instruction) -> Option<String> {
    let Kind::Run(run) = &above.kind else {
        return None;
    };
    let has_mark = matches!(&run.command, Command::Shell(text) if text.contains("<<"));
    (has_mark && run.heredocs.is_empty()).then(|| {
        format!(
            " (the << in line {} begins no here-document: it needs a blank before it, and all quotes of the \
             instruction closed)",
            above.lines.0
        )
    })
}

/// Returns whether the instruction can have here-documents, also behind `ONBUILD`.
fn can_begin(text: &str) -> bool {
    let (word, rest) = words::first(text);
    match word.to_ascii_lowercase().as_str() {
        "onbuild" => can_begin(rest),
        "run" | "copy" | "add" => {
            let (_, arguments) = words::flags(rest);
            words::list(arguments).is_none()
        }
        _ => false,
    }
}

/// A here-document without its text.
pub(super) struct Head {
    heredoc: Heredoc,
    removes_tabs: bool,
}

/// Parses a word such as `3<<-"EOF"`.
pub(super) fn head(word: &str) -> Option<Head> {
    let (descriptor, rest) = word.split_once("<<")?;
    let descriptor = match descriptor {
        "" => 0,
        digits if digits.bytes().all(|digit| digit.is_ascii_digit()) => digits.parse().ok()?,
        _ => return None,
    };
    let removes_tabs = rest.starts_with('-');
    let quoted = rest.strip_prefix('-').unwrap_or(rest);
    if quoted.is_empty() || quoted.contains('<') {
        return None;
    }

    let name = expand::plain_word(quoted)?;
    Some(Head {
        heredoc: Heredoc {
            expands: name == quoted,
            name,
            text: String::new(),
            descriptor,
        },
        removes_tabs,
    })
}

fn body(lines: &mut Lines, head: Head) -> Result<Heredoc, String> {
    let mut heredoc = head.heredoc;
    let begin = lines.last();
    let mut text = Vec::new();
    // A line that an editor has changed so that it no longer ends the text.
    let mut near = None;
    let is_windows = loop {
        let Some(line) = lines.raw() else {
            let name = &heredoc.name;
            return Err(match near {
                Some(line) => format!(
                    "unterminated heredoc: line {line} has blanks around {name:?}, which must stand alone"
                ),
                None => {
                    format!("unterminated heredoc: no line after line {begin} is {name:?} alone")
                }
            });
        };
        if near.is_none() && line.trim() == heredoc.name {
            near = Some(lines.last());
        }
        let line = if head.removes_tabs {
            line.trim_start_matches('\t')
        } else {
            line
        };
        if line.strip_suffix('\r').unwrap_or(line) == heredoc.name {
            break line.ends_with('\r');
        }
        text.push(line);
    };

    for line in text {
        // The closing line tells whether the carriage returns come from the editor or belong to the text.
        let line = if is_windows {
            line.strip_suffix('\r').unwrap_or(line)
        } else {
            line
        };
        heredoc.text.push_str(line);
        heredoc.text.push('\n');
    }
    Ok(heredoc)
}
