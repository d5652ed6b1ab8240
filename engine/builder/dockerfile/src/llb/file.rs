//! Steps that change files: copies, new files and new folders.

use shoal_buildkit::pb;
use shoal_buildkit::pb::file_action::Action;

use super::{Files, NO_TIME, NONE, Step};

/// Builds a step whose actions follow each other.
#[derive(Debug)]
pub(crate) struct FileStep {
    step: Step,
    base: i64,
    /// Actions with the number of their second input.
    actions: Vec<(i64, Action)>,
}

impl FileStep {
    pub(crate) fn new(base: Files, name: impl Into<String>) -> Self {
        let operation = pb::op::Op::File(pb::FileOp::default());
        let mut step = Step::new(operation, name);
        step.capabilities.push("file.base");
        let base = step.input(base);
        Self {
            step,
            base,
            actions: Vec::new(),
        }
    }

    pub(crate) fn copy(&mut self, from: Files, copy: pb::FileActionCopy) {
        if !copy.include_patterns.is_empty() || !copy.exclude_patterns.is_empty() {
            self.step
                .capabilities
                .push("file.copy.includeexcludepatterns");
        }
        if !copy.mode_str.is_empty() {
            self.step.capabilities.push("file.copy.modestring");
        }
        if !copy.required_paths.is_empty() {
            self.step.capabilities.push("file.copy.requiredpaths");
        }
        let from = self.step.input(from);
        self.actions.push((from, Action::Copy(copy)));
    }

    pub(crate) fn make(&mut self, action: Action) {
        self.actions.push((NONE, action));
    }

    /// Returns the finished step. Each action works on the result of the one before.
    pub(crate) fn finish(mut self) -> Step {
        let inputs = self.step.inputs.len();
        let count = self.actions.len();
        let actions = self.actions.into_iter().enumerate();
        let actions = actions.map(|(number, (second, action))| pb::FileAction {
            input: match number {
                0 => self.base,
                _ => position(inputs + number - 1),
            },
            secondary_input: second,
            output: if number + 1 == count { 0 } else { NONE },
            action: Some(action),
        });
        self.step.operation = pb::op::Op::File(pb::FileOp {
            actions: actions.collect(),
        });
        self.step
    }
}

fn position(number: usize) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// A copy of one path with BuildKit's defaults for `COPY`.
pub(crate) fn copy(source: &str, target: &str) -> pb::FileActionCopy {
    pb::FileActionCopy {
        src: source.to_owned(),
        dest: target.to_owned(),
        mode: -1,
        create_dest_path: true,
        timestamp: NO_TIME,
        ..pb::FileActionCopy::default()
    }
}

/// A step that makes a single file in an empty root directory.
pub(crate) fn inline(path: &str, mode: i32, text: &str) -> Step {
    let mut step = FileStep::new(None, "[internal] preparing inline document");
    step.make(Action::Mkfile(pb::FileActionMkFile {
        path: path.to_owned(),
        mode,
        data: text.to_owned().into(),
        owner: None,
        timestamp: NO_TIME,
    }));
    step.finish()
}

/// Parses `user[:group]`. A text of digits is an ID, and needs no `/etc/passwd`. Without a group, the user's own
/// applies.
pub(crate) fn owner(text: &str, base: i64) -> pb::ChownOpt {
    let option = |name: &str| {
        let user = match (name, name.parse()) {
            ("" | "root", _) => pb::user_opt::User::ById(0),
            (_, Ok(id)) => pb::user_opt::User::ById(id),
            (name, Err(_)) => pb::user_opt::User::ByName(pb::NamedUserOpt {
                name: name.to_owned(),
                input: base,
            }),
        };
        pb::UserOpt { user: Some(user) }
    };
    let (user, group) = text.split_once(':').unwrap_or((text, ""));
    pb::ChownOpt {
        user: Some(option(user)),
        // BuildKit gives `app:` the group of root, which nobody has asked for. chown(1) takes the user's own.
        group: (!group.is_empty()).then(|| option(group)),
    }
}

/// Returns whether finding the numbers of an owner needs `/etc/passwd` or `/etc/group`.
pub(crate) fn has_names(owner: &pb::ChownOpt) -> bool {
    let options = [&owner.user, &owner.group].into_iter().flatten();
    let mut users = options.filter_map(|option| option.user.as_ref());
    users.any(|user| matches!(user, pb::user_opt::User::ByName(_)))
}
