//! Syntax tree of a template.

use serde_json::Value;

/// Node of the syntax tree.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Node {
    Text(String),
    /// `{{ pipeline }}`. An assignment such as `{{ $x := 1 }}` prints nothing.
    Action(Pipeline),
    /// `{{if}}` with its branches in order. The branch of a final `{{else}}` has no condition.
    If(Vec<(Option<Pipeline>, Vec<Node>)>),
    /// `{{range pipeline}} body {{else}} otherwise {{end}}`.
    Range(Pipeline, Vec<Node>, Vec<Node>),
    /// `{{with pipeline}} body {{else}} otherwise {{end}}`.
    With(Pipeline, Vec<Node>, Vec<Node>),
    Jump(Jump),
}

/// Action that skips the rest of the body of a `range`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Jump {
    Break,
    Continue,
}

/// Commands joined by `|`, with the variables to which the resulting value is assigned.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Pipeline {
    /// Variables on the left side of `$x := …`, or of `$key, $value := …` in `range`.
    pub(super) variables: Vec<String>,
    /// Whether existing variables are assigned (`=`) instead of declared (`:=`).
    pub(super) assigns: bool,
    /// Commands in order. Each command receives the value of the previous command as its last
    /// argument.
    pub(super) commands: Vec<Vec<Operand>>,
}

/// Function name or argument in a command.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Operand {
    /// `.` or `.A.B`.
    Field(Vec<String>),
    /// `$x.A.B`. The variable `$`, whose name is empty here, holds the whole data.
    Variable(String, Vec<String>),
    Literal(Value),
    Function(String),
    /// `(pipeline).A.B`.
    Nested(Box<Pipeline>, Vec<String>),
}
