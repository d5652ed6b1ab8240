//! Reads a Dockerfile into instructions.

mod command;
mod directives;
mod flags;
mod heredoc;
mod instruction;
mod lines;
mod near;
mod words;

use crate::ast::{Dockerfile, Instruction, Kind};
use crate::{Error, range, text};
use lines::{Lines, Statement};

pub use command::is_broken_list;
pub use directives::{Directive, find_directive};
pub use near::nearest;

/// Reads a file. `file_name` is for messages.
///
/// # Errors
/// Fails with the line and the reason if the file is malformed.
pub fn parse(file_name: &str, text: impl AsRef<[u8]>) -> Result<Dockerfile, Error> {
    let text = text::decode(file_name, text.as_ref())?;
    let failure = |(first, last): (u32, u32), reason: &str| located(file_name, first, last, reason);

    let directives = directives::read(&text).map_err(|(line, why)| failure((line, line), &why))?;
    let escape =
        directives::escape(&directives).map_err(|(line, reason)| failure((line, line), &reason))?;

    let mut lines = Lines::new(&text);
    let mut instructions = Vec::new();
    let mut has_stage = false;
    while let Some(statement) = lines.statement(escape) {
        let first = statement.first;
        let instruction = read(&mut lines, statement, escape).map_err(|reason| {
            let hint = instructions.last().and_then(heredoc::missed);
            failure((first, lines.last()), &(reason + &hint.unwrap_or_default()))
        })?;
        match instruction.kind {
            Kind::From { .. } => has_stage = true,
            Kind::Arg(_) => {}
            _ if has_stage => {}
            _ => {
                let reason = format!(
                    "no build stage in current context: {} must come after FROM",
                    instruction.word
                );
                return Err(failure(instruction.lines, &reason));
            }
        }
        instructions.push(instruction);
    }

    if instructions.is_empty() {
        return Err(Error::new(format!(
            "{file_name} is empty: a Dockerfile needs at least a FROM instruction"
        )));
    }

    Ok(Dockerfile {
        directives: directives
            .into_iter()
            .map(|directive| (directive.name, directive.value))
            .collect(),
        escape,
        instructions,
    })
}

/// Reads the text of an `ONBUILD` instruction, as images store it.
///
/// # Errors
/// Fails if the text is not exactly one instruction that `ONBUILD` allows.
pub fn parse_trigger(text: &str) -> Result<Instruction, Error> {
    let mut lines = Lines::new(text);
    let failure = |reason: String| Error::new(format!("ONBUILD {text:?} of an image: {reason}"));
    let statement = lines
        .statement('\\')
        .ok_or_else(|| failure("no instruction".to_owned()))?;
    let instruction = read(&mut lines, statement, '\\').map_err(failure)?;
    instruction::check_trigger(&instruction.word).map_err(failure)?;
    if lines.statement('\\').is_some() {
        return Err(failure("more than one instruction".to_owned()));
    }
    Ok(instruction)
}

/// Reads instructions without `FROM`, as `--change` of commit and import has them.
///
/// # Errors
/// Fails with the reason alone, as dockerd does there, also for instructions that are not `allowed`.
pub fn parse_changes(text: &str, allowed: &[&str]) -> Result<Vec<Instruction>, Error> {
    let mut lines = Lines::new(text);
    let mut instructions = Vec::new();
    while let Some(statement) = lines.statement('\\') {
        let first = statement.first;
        let (word, _) = words::first(&statement.text);
        if !allowed.contains(&word.to_ascii_uppercase().as_str()) {
            return Err(Error::new(format!("{word} is not a valid change command")));
        }
        let instruction = read(&mut lines, statement, '\\');
        instructions
            .push(instruction.map_err(|reason| Error::new(reason).at((first, lines.last())))?);
    }
    Ok(instructions)
}

/// Reads an instruction with its here-documents.
fn read(lines: &mut Lines, statement: Statement, escape: char) -> Result<Instruction, String> {
    let heredocs = heredoc::read(lines, &statement.text)?;
    let mut instruction = instruction::parse(&statement.text, heredocs, escape)?;
    instruction.lines = (statement.first, lines.last());
    if let Kind::OnBuild(trigger) = &mut instruction.kind {
        trigger.lines = instruction.lines;
    }
    instruction.comments = statement.comments;
    instruction.has_empty_line = statement.has_empty_line;
    Ok(instruction)
}

/// Makes an error in dockerd's words, which scripts may look for.
fn located(file_name: &str, first: u32, last: u32, reason: &str) -> Error {
    let prefix = match file_name {
        "" | "Dockerfile" => String::new(),
        name => format!("{name}: "),
    };
    Error {
        message: format!("{prefix}dockerfile parse error on line {first}: {reason}"),
        ranges: vec![range(first, last)],
    }
}

#[cfg(test)]
mod tests;
