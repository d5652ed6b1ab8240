//! `COPY` and `ADD`.

use shoal_buildkit::pb;

use super::remote::{self, Repository};
use super::stage::{Command, Stage};
use super::{Converter, path};
use crate::ast::Copy;
use crate::llb::{Files, NONE, Step, file};
use crate::{Error, expand};

/// A copy whose variables are replaced.
struct Request {
    copy: Copy,
    is_add: bool,
    /// What all actions of the step have in common.
    action: pb::FileActionCopy,
    title: String,
}

impl Converter<'_> {
    pub(super) fn copy_step(
        &mut self,
        stage: &mut Stage,
        command: &Command,
        copy: &Copy,
        is_add: bool,
    ) -> Result<(), Error> {
        let copy = self.expand_copy(stage, copy)?;
        let title = self.summary(command, &stage.environment, expand::expand);
        let has_platform = self.options.is_multi_platform;
        let number = stage.steps_done;
        let action = action(stage, &copy)?;
        let mut request = Request {
            is_add,
            title: stage.title(&title, command.is_trigger, has_platform),
            action,
            copy,
        };

        // A separate layer cannot look up names in the /etc/passwd of the files below.
        let has_names = request.action.owner.as_ref().is_some_and(file::has_names);
        // The files below also tell whether a target without a slash is a folder, and have the
        // owners of folders that an archive leaves out or that `--parents` passes.
        let needs_below =
            has_names || is_add || request.copy.parents || !request.action.dest.ends_with('/');
        let is_linked = request.copy.link && stage.files.is_some() && !needs_below;
        let base = if is_linked { None } else { stage.files };
        self.context.use_path(base, "/");
        let mut step = file::FileStep::new(base, request.title.clone());
        self.sources_of(command, &mut request, &mut step)?;
        let mut step = step.finish();
        step.ignores_cache = stage.ignores_cache;

        if is_linked {
            let below = stage.files;
            stage.steps_done = number;
            let link = stage.title(&format!("LINK {title}"), command.is_trigger, has_platform);
            self.link(stage, command, below, step, &link);
        } else {
            stage.files = Some(self.add(command, step));
        }
        let text = history(&request);
        stage.image.record(text, true, self.created.as_deref());
        Ok(())
    }

    /// Puts the copied files on top of the others. The layer of the files stays valid if the others change.
    fn link(
        &mut self,
        stage: &mut Stage,
        command: &Command,
        below: Files,
        mut copy: Step,
        title: &str,
    ) {
        self.context.use_path(below, "/");
        let group = |is_weak| pb::ProgressGroup {
            id: format!("link-{}-{}", command.instruction.lines.0, stage.steps_done),
            name: copy.name.clone(),
            weak: is_weak,
        };
        let (weak, strong) = (group(true), group(false));
        copy.group = Some(weak);
        copy.platform = None;
        let ignores_cache = copy.ignores_cache;
        let copy = self.add(command, copy);

        let mut merge = Step::new(pb::op::Op::Merge(pb::MergeOp::default()), title);
        let inputs = [below, Some(copy)].map(|files| pb::MergeInput {
            input: merge.input(files),
        });
        merge.operation = pb::op::Op::Merge(pb::MergeOp {
            inputs: inputs.into(),
        });
        merge.capabilities.push("mergeop");
        merge.platform.clone_from(&stage.platform);
        merge.ignores_cache = ignores_cache;
        merge.group = Some(strong);
        stage.files = Some(self.add(command, merge));
    }

    fn expand_copy(&self, stage: &Stage, copy: &Copy) -> Result<Copy, Error> {
        let mut copy = copy.clone();
        copy.sources = self.texts(stage, &copy.sources)?;
        copy.exclude = self.texts(stage, &copy.exclude)?;
        copy.target = self.text(stage, &copy.target)?;
        for text in [&mut copy.owner, &mut copy.mode, &mut copy.checksum]
            .into_iter()
            .flatten()
        {
            *text = self.text(stage, text)?;
        }
        for heredoc in copy.heredocs.iter_mut().filter(|heredoc| heredoc.expands) {
            heredoc.text = expand::expand_heredoc(&heredoc.text, stage.environment.values())?.text;
        }
        Ok(copy)
    }

    /// Adds an action for each source.
    fn sources_of(
        &mut self,
        command: &Command,
        request: &mut Request,
        step: &mut file::FileStep,
    ) -> Result<(), Error> {
        let source = command.sources.first().copied().flatten();
        let files = match source {
            Some(source) => self.files_of(source)?,
            None => self.context.files,
        };
        let sources = request.copy.sources.clone();
        if request.copy.checksum.is_some() && sources.len() != 1 {
            return Err(Error::new(
                "checksum can't be specified for multiple sources",
            ));
        }
        for text in &sources {
            if let Some(repository) = Repository::parse(text)? {
                self.copy_repository(request, step, text, repository)?;
            } else if remote::is_download(text) {
                self.copy_download(request, step, text)?;
            } else {
                if request.copy.checksum.is_some() {
                    return Err(Error::new("checksum requires HTTP(S) or Git sources"));
                }
                self.check_secret(request, files, text)?;
                if source.is_none() {
                    self.check_ignored(request, text)?;
                }
                let mut action = local_action(request, text);
                // The classic builder demands at least one file.
                action.allow_empty_wildcard = !self.options.is_classic || sources.len() > 1;
                let used = match action.include_patterns.first() {
                    Some(pattern) => path::clean(&format!("{}/{pattern}", action.src)),
                    None => action.src.clone(),
                };
                self.context.use_path(files, &used);
                if self.options.is_classic && action.allow_empty_wildcard {
                    action.src = with_optional_folder(&action.src);
                }
                step.copy(files, action);
            }
        }
        for heredoc in &request.copy.heredocs {
            let path = format!("/{}", heredoc.name);
            let document = self.graph.add(file::inline(&path, 0o644, &heredoc.text));
            let action = pb::FileActionCopy {
                src: path,
                ..request.action.clone()
            };
            step.copy(Some(document), action);
        }
        Ok(())
    }

    /// Refuses a source that the client withholds. It names each with the option `secret-file:FOLDER:PATH`.
    fn check_secret(&self, request: &Request, files: Files, source: &str) -> Result<(), Error> {
        let Some(folder) = files.and_then(|files| self.graph.folder_of(files.step)) else {
            return Ok(());
        };
        let path = path::clean(source);
        let options = &self.source.request.options;
        let secret = std::path::Path::new(path.trim_start_matches('/'))
            .ancestors()
            .find_map(|path| options.get(&format!("secret-file:{folder}:{}", path.display())));
        let Some(secret) = secret else {
            return Ok(());
        };

        let instruction = if request.is_add { "ADD" } else { "COPY" };
        Err(Error::new(format!(
            "{instruction} {source}: not in the build context, because the project declares it as the secret \
             {secret}; read it from /run/secrets, in a build with RUN --mount=type=secret"
        )))
    }

    /// Refuses a source that the ignore file has taken out of the build context.
    fn check_ignored(&self, request: &Request, source: &str) -> Result<(), Error> {
        let Some(ignore) = &self.context.ignore else {
            return Ok(());
        };
        let path = path::clean(source);
        let path = path.trim_start_matches('/');
        let may_return = |pattern: &String| may_bring_back(pattern, path);
        if path.is_empty() || has_wildcard(path) || ignore.patterns().iter().any(may_return) {
            return Ok(());
        }
        let Some(hidden) = ignore.hidden_by(path) else {
            return Ok(());
        };
        let instruction = if request.is_add { "ADD" } else { "COPY" };
        Err(Error::new(format!(
            "{instruction} {source}: not in the build context; line {} of {} excludes it",
            hidden.line, hidden.file_name
        )))
    }

    fn copy_repository(
        &mut self,
        request: &Request,
        step: &mut file::FileStep,
        text: &str,
        mut repository: Repository,
    ) -> Result<(), Error> {
        let copy = &request.copy;
        if !request.is_add {
            return Err(Error::new(format!(
                "COPY {text}: only ADD can get files of a repository"
            )));
        }
        if copy.keep_git_dir {
            if repository.keeps_git_folder == Some(false) {
                return Err(Error::new("inconsistent keep-git-dir configuration"));
            }
            repository.keeps_git_folder = Some(true);
        }
        if let Some(checksum) = &copy.checksum {
            if !repository.checksum.is_empty() && repository.checksum != *checksum {
                return Err(Error::new(format!(
                    "checksum mismatch: --checksum={checksum}, but the URL has {}",
                    repository.checksum
                )));
            }
            repository.checksum.clone_from(checksum);
        }
        let files = self.graph.add(repository.step(request.title.clone()));
        let action = pb::FileActionCopy {
            src: "/".to_owned(),
            ..request.action.clone()
        };
        step.copy(Some(files), action);
        Ok(())
    }

    fn copy_download(
        &mut self,
        request: &Request,
        step: &mut file::FileStep,
        url: &str,
    ) -> Result<(), Error> {
        if !request.is_add {
            return Err(Error::new(format!(
                "COPY {url}: only ADD can download files"
            )));
        }
        let checksum = request.copy.checksum.as_deref().unwrap_or_default();
        if !checksum.is_empty() && !is_digest(checksum) {
            return Err(Error::new(format!(
                "invalid --checksum={checksum}: it must have the form sha256:..."
            )));
        }
        let name = remote::file_name(url);
        let mut download = remote::download(url, &name, checksum, request.title.clone());
        download.command.clone_from(&request.title);
        let files = self.graph.add(download);
        let action = pb::FileActionCopy {
            src: format!("/{name}"),
            allow_wildcard: request.action.allow_wildcard && !name.contains(['*', '?', '[']),
            // Downloads stay archives, unlike files of the context.
            attempt_unpack_docker_compatibility: request.copy.unpack == Some(true),
            ..request.action.clone()
        };
        step.copy(Some(files), action);
        Ok(())
    }
}

/// Returns whether a pattern can be an exception for files below an excluded folder, and with them for the folder.
fn may_bring_back(pattern: &str, folder: &str) -> bool {
    let Some(pattern) = pattern.strip_prefix('!') else {
        return false;
    };
    let below = pattern.trim_start_matches('/').strip_prefix(folder);
    has_wildcard(pattern) || below.is_some_and(|below| below.starts_with('/'))
}

/// Returns what all copies of the instruction have in common.
fn action(stage: &Stage, copy: &Copy) -> Result<pb::FileActionCopy, Error> {
    let mut action = file::copy("", &path::target(stage.directory(), &copy.target));
    action.exclude_patterns.clone_from(&copy.exclude);
    let base = if stage.files.is_some() { 0 } else { NONE };
    let owner = copy.owner.as_deref();
    action.owner = owner.map(|owner| file::owner(owner, base));
    if let Some(mode) = copy.mode.as_ref().filter(|mode| !mode.is_empty()) {
        let invalid = |reason: &str| Error::new(format!("invalid --chmod={mode}: {reason}"));
        if mode.starts_with(|letter: char| letter.is_ascii_digit()) {
            let bits = i32::from_str_radix(mode, 8).ok();
            let bits = bits.filter(|bits| (0..=0o7777).contains(bits));
            action.mode = bits.ok_or_else(|| invalid("it must be an octal number up to 7777"))?;
        } else if is_symbolic_mode(mode) {
            action.mode = 0;
            action.mode_str.clone_from(mode);
        } else {
            return Err(invalid(
                "it must be a number such as 755, or changes such as u+x",
            ));
        }
    }
    Ok(action)
}

/// Returns whether a text has the form `[ugoa]*[+-=][rwxXstugo]*`, several times with commas.
fn is_symbolic_mode(text: &str) -> bool {
    let is_change = |change: &str| {
        let change = change.trim_start_matches(['u', 'g', 'o', 'a']);
        change.starts_with(['+', '-', '='])
            && change.chars().all(|letter| "+-=rwxXstugo".contains(letter))
    };
    text.split(',').all(is_change)
}

/// Returns the copy of a path from the build context or another stage.
fn local_action(request: &Request, source: &str) -> pb::FileActionCopy {
    let copy = &request.copy;
    let mut action = pb::FileActionCopy {
        src: path::clean(source),
        follow_symlink: true,
        dir_copy_contents: true,
        allow_wildcard: true,
        allow_empty_wildcard: true,
        attempt_unpack_docker_compatibility: copy.unpack.unwrap_or(request.is_add),
        ..request.action.clone()
    };
    if copy.parents {
        // The part before `/./` is not repeated in the target.
        let (start, pattern) = source.split_once("/./").unwrap_or(("/", source));
        action.src = path::clean(start);
        let pattern = path::clean(pattern);
        if !has_wildcard(start) && !has_wildcard(&pattern) {
            let path = path::clean(&format!("{start}/{pattern}"));
            action.required_paths.push(path);
        }
        action.include_patterns = vec![pattern.trim_start_matches('/').to_owned()];
    }
    action
}

/// Returns a pattern that matches the same files, and that is no error if its folder is missing: `lib/*.jar`
/// becomes `[\l]ib/*.jar`. Only the folders before the first wildcard have to exist, and BuildKit's copy action has no
/// flag for this.
fn with_optional_folder(pattern: &str) -> String {
    let path = pattern.trim_start_matches('/');
    let is_plain = |letter: &char| !matches!(letter, '*' | '?' | '[' | '\\');
    match path.chars().next().filter(is_plain) {
        Some(first) if has_wildcard(path) && path.contains('/') => {
            format!("/[\\{first}]{}", &path[first.len_utf8()..])
        }
        _ => pattern.to_owned(),
    }
}

fn has_wildcard(path: &str) -> bool {
    let mut letters = path.chars();
    while let Some(letter) = letters.next() {
        match letter {
            '*' | '?' | '[' => return true,
            '\\' => {
                letters.next();
            }
            _ => {}
        }
    }
    false
}

fn is_digest(text: &str) -> bool {
    let lengths = [("sha256", 64), ("sha384", 96), ("sha512", 128)];
    text.split_once(':').is_some_and(|(algorithm, hex)| {
        lengths.contains(&(algorithm, hex.len()))
            && hex.bytes().all(|digit| digit.is_ascii_hexdigit())
    })
}

fn history(request: &Request) -> String {
    let copy = &request.copy;
    let mut text = if request.is_add { "ADD" } else { "COPY" }.to_owned();
    if copy.parents {
        text.push_str(" --parents");
    }
    if let Some(owner) = &copy.owner {
        text.push_str(&format!(" --chown={owner}"));
    }
    if let Some(mode) = &copy.mode {
        text.push_str(&format!(" --chmod={mode}"));
    }
    for source in &copy.sources {
        text.push_str(&format!(" {source}"));
    }
    for heredoc in &copy.heredocs {
        text.push_str(&format!(" <<{}", heredoc.name));
    }
    format!("{text} {} # buildkit", copy.target)
}
