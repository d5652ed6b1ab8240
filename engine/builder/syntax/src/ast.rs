//! The instructions of a Dockerfile, as values. Texts still have their variables and quotes, because these
//! depend on the stage.

use std::collections::BTreeMap;

/// A whole file.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Dockerfile {
    /// `# syntax=`, `# escape=`, `# check=`.
    pub directives: BTreeMap<String, String>,
    /// The escape character: `\` or `` ` ``.
    pub escape: char,
    pub instructions: Vec<Instruction>,
}

/// One instruction with its place in the file.
#[derive(Debug, Clone, PartialEq)]
pub struct Instruction {
    /// First and last line, counted from 1.
    pub lines: (u32, u32),
    /// The instruction's word as the file has it, for the check of letter case.
    pub word: String,
    /// The whole instruction in one line, as the history of an image shows it.
    pub original: String,
    /// Comment lines directly above, without `#`.
    pub comments: Vec<String>,
    /// Whether an empty line interrupts the continued lines.
    pub has_empty_line: bool,
    pub kind: Kind,
}

/// `name=value`, or `name` alone.
#[derive(Debug, Clone, PartialEq)]
pub struct Pair {
    pub name: String,
    pub value: Option<String>,
}

/// A command in the form of a JSON list, or as text for the shell.
#[derive(Debug, Clone, PartialEq)]
pub enum Command {
    List(Vec<String>),
    Shell(String),
}

/// A here-document.
#[derive(Debug, Clone, PartialEq)]
pub struct Heredoc {
    /// Word that ends it, which names the file in `COPY`.
    pub name: String,
    /// Text without the closing line, tabs removed for `<<-`.
    pub text: String,
    /// Whether variables are expanded, because the word has no quotes.
    pub expands: bool,
    /// Number of the file descriptor, such as 3 in `3<<EOF`.
    pub descriptor: u32,
}

/// Sources and target of `COPY` and `ADD`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Copy {
    pub sources: Vec<String>,
    pub heredocs: Vec<Heredoc>,
    pub target: String,
    pub from: Option<String>,
    pub owner: Option<String>,
    pub mode: Option<String>,
    pub link: bool,
    pub parents: bool,
    pub exclude: Vec<String>,
    /// `ADD` only.
    pub checksum: Option<String>,
    pub keep_git_dir: bool,
    /// `ADD --unpack`; `None` if not given.
    pub unpack: Option<bool>,
}

/// `RUN --mount=…`: its keys and values, in the order of the file.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Mount {
    pub options: Vec<Pair>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Run {
    pub command: Command,
    pub heredocs: Vec<Heredoc>,
    pub mounts: Vec<Mount>,
    pub network: Option<String>,
    pub security: Option<String>,
    pub devices: Vec<String>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Healthcheck {
    None,
    Command {
        command: Command,
        /// `interval`, `timeout`, `start-period`, `start-interval` and `retries`, as texts.
        options: BTreeMap<String, String>,
    },
}

#[derive(Debug, Clone, PartialEq)]
pub enum Kind {
    From {
        image: String,
        name: Option<String>,
        platform: Option<String>,
    },
    Arg(Vec<Pair>),
    Env {
        pairs: Vec<Pair>,
        /// Whether the file has the old form `ENV name value`.
        is_old_form: bool,
    },
    Label {
        pairs: Vec<Pair>,
        is_old_form: bool,
    },
    Run(Run),
    Copy(Copy),
    Add(Copy),
    Cmd(Command),
    Entrypoint(Command),
    Shell(Vec<String>),
    Workdir(String),
    User(String),
    Volume(Vec<String>),
    Expose(Vec<String>),
    StopSignal(String),
    Healthcheck(Healthcheck),
    OnBuild(Box<Instruction>),
    Maintainer(String),
}
