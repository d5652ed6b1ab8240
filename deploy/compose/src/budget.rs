//! The limits of a project. Aliases, `extends`, `include`, variables and ranges of ports all let a
//! small file describe a huge project, so they draw from one budget.

use crate::diagnostic::{Diagnostic, Position, Result};
use crate::node::Node;

const MAX_VALUES: usize = 250_000;
const MAX_BYTES: usize = 32 << 20;

/// The limit for nested values, variables, includes and bases. It keeps recursion within the stack.
pub(crate) const MAX_DEPTH: usize = 50;

#[derive(Debug, Default)]
pub(crate) struct Budget {
    values: usize,
    bytes: usize,
}

impl Budget {
    pub(crate) fn spend(
        &mut self,
        values: usize,
        bytes: usize,
        at: Option<&Position>,
    ) -> Result<()> {
        self.values += values;
        self.bytes += bytes;
        let limit = if self.values > MAX_VALUES {
            format!("{MAX_VALUES} values")
        } else if self.bytes > MAX_BYTES {
            format!("{} MiB of text", MAX_BYTES >> 20)
        } else {
            return Ok(());
        };
        Err(Diagnostic::at(
            at,
            format!("the project expands to more than {limit}"),
        ))
    }

    /// Pays for a copy of `node` that will lie `depth` levels deep.
    pub(crate) fn spend_on(
        &mut self,
        node: &Node,
        depth: usize,
        at: Option<&Position>,
    ) -> Result<()> {
        check_depth(depth, "values", at)?;
        let text = node.text().or(node.spelling.as_deref());
        self.spend(1, text.map_or(0, str::len), at)?;
        for item in node.items() {
            self.spend_on(item, depth + 1, at)?;
        }
        for (key, child) in node.entries() {
            self.bytes += key.len();
            self.spend_on(child, depth + 1, at)?;
        }
        Ok(())
    }
}

pub(crate) fn check_depth(depth: usize, things: &str, at: Option<&Position>) -> Result<()> {
    if depth > MAX_DEPTH {
        let message = format!("{things} are nested more than {MAX_DEPTH} levels deep");
        return Err(Diagnostic::at(at, message));
    }
    Ok(())
}
