//! `RUN`: commands, their mounts, and what they may use.

use shoal_buildkit::pb;
use shoal_proto::syntax::{boolean, csv};

use super::environment::Environment;
use super::mount::{Mount, MountKind};
use super::stage::{Command, Stage};
use super::{Converter, path, settings};
use crate::ast::{self, Run};
use crate::llb::{Files, NONE, Output, Step, file};
use crate::{Error, expand, range};

/// Folder that shows scripts of here-documents to the command.
const SCRIPTS: &str = "/dev/pipes";

/// A step for a command, with its mounts in the order of BuildKit.
struct Exec {
    step: Step,
    operation: pb::ExecOp,
    /// Mounts of files, which are sorted by target.
    mounts: Vec<pb::Mount>,
    /// Secrets and agents follow in the order of the file.
    last_mounts: Vec<pb::Mount>,
}

impl Exec {
    fn mount(&mut self, files: Files, mount: pb::Mount) {
        let input = self.step.input(files);
        self.mounts.push(pb::Mount { input, ..mount });
    }

    fn needs(&mut self, capabilities: &[&'static str]) {
        self.step.capabilities.extend(capabilities);
    }

    fn finish(mut self) -> Step {
        self.mounts.sort_by(|one, other| one.dest.cmp(&other.dest));
        self.mounts.append(&mut self.last_mounts);
        if self.mounts.iter().any(|mount| !mount.selector.is_empty()) {
            self.step.capabilities.push("exec.mount.selector");
        }
        self.operation.mounts = self.mounts;
        self.step.operation = pb::op::Op::Exec(self.operation);
        self.step
    }
}

impl Converter<'_> {
    pub(super) fn run_step(
        &mut self,
        stage: &mut Stage,
        command: &Command,
        run: &Run,
    ) -> Result<(), Error> {
        let original = &command.instruction.original;
        let mut exec = Exec {
            step: Step::new(pb::op::Op::Exec(pb::ExecOp::default()), String::new()),
            operation: pb::ExecOp::default(),
            mounts: Vec::new(),
            last_mounts: Vec::new(),
        };
        self.context.use_path(stage.files, "/");
        exec.mount(
            stage.files,
            pb::Mount {
                dest: "/".to_owned(),
                ..pb::Mount::default()
            },
        );
        exec.needs(&[
            "exec.meta.base",
            "exec.meta.setsdefaultpath",
            "exec.mount.bind",
        ]);

        let (args, summary) = self.words_of(stage, run, &mut exec)?;
        let mut meta = self.meta(stage);
        meta.args.clone_from(&args);
        let masked = self.mounts(stage, command, run, &mut exec, &mut meta)?;
        self.limits(run, &mut exec, &mut meta)?;
        exec.operation.meta = Some(meta);

        let title = self.summary(command, &masked, expand::expand_command) + &summary;
        let has_platform = self.options.is_multi_platform;
        exec.step.name = stage.title(&title, command.is_trigger, has_platform);
        exec.step.command.clone_from(original);
        exec.step.platform.clone_from(&stage.platform);
        exec.step.ignores_cache = stage.ignores_cache;
        exec.step.resources.clone_from(&self.options.resources);

        stage.files = Some(self.add(command, exec.finish()));
        let text = format!("RUN {} # buildkit", history(stage, &args));
        stage.image.record(text, true, self.created.as_deref());
        Ok(())
    }

    /// Adds a step of an instruction to the graph.
    pub(super) fn add(&mut self, command: &Command, mut step: Step) -> Output {
        let (first, last) = command.instruction.lines;
        step.ranges = vec![range(first, last)];
        self.graph.add(step)
    }

    /// Returns the words of the command, and an addition to the title that shows how a here-document begins.
    fn words_of(
        &mut self,
        stage: &Stage,
        run: &Run,
        exec: &mut Exec,
    ) -> Result<(Vec<String>, String), Error> {
        let text = match &run.command {
            ast::Command::List(words) if run.heredocs.is_empty() => {
                return Ok((words.clone(), String::new()));
            }
            ast::Command::List(_) => {
                return Err(Error::new(
                    "a command in the form of a list cannot have here-documents",
                ));
            }
            ast::Command::Shell(text) => text,
        };
        let shell = |text: String| settings::with_shell(stage, &ast::Command::Shell(text));

        let [only] = run.heredocs.as_slice() else {
            return Ok((shell(with_heredocs(text, &run.heredocs)), String::new()));
        };
        if !is_only_heredoc(text) {
            return Ok((shell(with_heredocs(text, &run.heredocs)), String::new()));
        }

        let mut lines = only.text.trim().lines();
        let mut summary = format!(" ({}", lines.next().unwrap_or_default());
        summary.push_str(if lines.next().is_some() { "...)" } else { ")" });
        if !only.text.starts_with("#!") {
            return Ok((shell(only.text.clone()), summary));
        }
        // The document is a program of its own, with an interpreter.
        let script = file::inline(&format!("/{}", only.name), 0o755, &only.text);
        let script = self.graph.add(script);
        exec.mount(
            Some(script),
            pb::Mount {
                dest: SCRIPTS.to_owned(),
                output: NONE,
                readonly: true,
                ..pb::Mount::default()
            },
        );
        Ok((shell(format!("{SCRIPTS}/{}", only.name)), summary))
    }

    fn meta(&self, stage: &Stage) -> pb::Meta {
        let options = self.options;
        let mut env = stage.environment.entries();
        let proxy_env = proxies(options, &mut env);
        pb::Meta {
            env,
            cwd: stage.directory().to_owned(),
            user: stage.image.config.user.clone(),
            proxy_env,
            extra_hosts: options.hosts.clone(),
            hostname: options.hostname.clone(),
            ulimit: options.ulimits.clone(),
            cgroup_parent: options.cgroup_parent.clone(),
            remove_mount_stubs_recursive: true,
            ..pb::Meta::default()
        }
    }

    /// Sets the network, the security mode, the devices and the size of the shared memory.
    fn limits(&self, run: &Run, exec: &mut Exec, meta: &mut pb::Meta) -> Result<(), Error> {
        let network = match run.network.as_deref() {
            None | Some("default") => self.options.network,
            Some("none") => pb::NetMode::None,
            Some("host") => pb::NetMode::Host,
            Some(other) => {
                return Err(Error::new(format!(
                    "invalid --network={other}: it must be default, none or host"
                )));
            }
        };
        let security = match run.security.as_deref() {
            None | Some("sandbox") => pb::SecurityMode::Sandbox,
            Some("insecure") => pb::SecurityMode::Insecure,
            Some(other) => {
                return Err(Error::new(format!(
                    "invalid --security={other}: it must be sandbox or insecure"
                )));
            }
        };
        exec.operation.network = network.into();
        exec.operation.security = security.into();
        let devices = &mut exec.operation.cdi_devices;
        devices.extend(self.options.devices.iter().cloned());
        for text in &run.devices {
            devices.push(device(text)?);
        }

        let needs = [
            (network != pb::NetMode::Unset, "exec.meta.network"),
            (security != pb::SecurityMode::Sandbox, "exec.meta.security"),
            (!devices.is_empty(), "exec.meta.cdi"),
            (meta.proxy_env.is_some(), "exec.meta.proxyenv"),
            (!meta.ulimit.is_empty(), "exec.meta.ulimit"),
            (!meta.cgroup_parent.is_empty(), "exec.meta.cgroup.parent"),
        ];
        let needs = needs.into_iter().filter(|(is_needed, _)| *is_needed);
        exec.step.capabilities.extend(needs.map(|(_, name)| name));

        if self.options.shm_size > 0 {
            exec.needs(&["exec.mount.tmpfs", "exec.mount.tmpfs.size"]);
            exec.mount(None, tmpfs("/dev/shm".to_owned(), self.options.shm_size));
        }
        Ok(())
    }

    /// Adds the mounts. Returns the variables for the title, where those of secrets have stars as values.
    fn mounts(
        &mut self,
        stage: &Stage,
        command: &Command,
        run: &Run,
        exec: &mut Exec,
        meta: &mut pb::Meta,
    ) -> Result<Environment, Error> {
        let mut masked = stage.environment.clone();
        let mut agents = 0;
        for (number, options) in run.mounts.iter().enumerate() {
            let mount = Mount::parse(&options.options, |text| self.text(stage, text))?;
            match mount.kind {
                MountKind::Secret => {
                    self.outline_secret(&command.instruction, &mount);
                    if let Some(name) = &mount.env {
                        masked.set(name, "****");
                    }
                    secret(stage, exec, mount);
                }
                MountKind::Ssh => {
                    self.outline_agent(&command.instruction, &mount);
                    let target = ssh(stage, exec, &mount, agents);
                    agents += 1;
                    if !meta
                        .env
                        .iter()
                        .any(|entry| entry.starts_with("SSH_AUTH_SOCK="))
                    {
                        meta.env.push(format!("SSH_AUTH_SOCK={target}"));
                    }
                }
                MountKind::Tmpfs => {
                    exec.needs(&["exec.mount.tmpfs"]);
                    if mount.size > 0 {
                        exec.needs(&["exec.mount.tmpfs.size"]);
                    }
                    let target = mount_target(stage, &mount)?;
                    exec.mount(None, tmpfs(target, mount.size));
                }
                MountKind::Bind | MountKind::Cache => {
                    let source = command.sources.get(number).copied().flatten();
                    self.mount_files(stage, source, exec, &mount)?;
                }
            }
        }
        Ok(masked)
    }

    /// Adds a mount of a stage, an image, the build context or a cache.
    fn mount_files(
        &mut self,
        stage: &Stage,
        source: Option<super::stage::StageId>,
        exec: &mut Exec,
        mount: &Mount,
    ) -> Result<(), Error> {
        let is_cache = mount.kind == MountKind::Cache;
        let mut files = match source {
            Some(source) => self.files_of(source)?,
            None if is_cache => None,
            None => self.context.files,
        };
        let mut selector = path::clean(&mount.source);
        self.context.use_path(files, &selector);

        let has_owner = mount.uid.is_some() || mount.gid.is_some() || mount.mode.is_some();
        if selector != "/" {
            // The folder exists, with its own owner.
        } else if has_owner {
            "/cache".clone_into(&mut selector);
            files = Some(self.graph.add(cache_folder(files, mount)));
        } else {
            selector.clear();
        }

        let mut entry = pb::Mount {
            selector,
            dest: mount_target(stage, mount)?,
            output: NONE,
            readonly: mount.is_read_only.unwrap_or(!is_cache),
            ..pb::Mount::default()
        };
        if is_cache {
            exec.needs(&["exec.mount.cache", "exec.mount.cache.sharing"]);
            let id = match mount.id.as_str() {
                "" => path::clean(&mount.target),
                id => id.to_owned(),
            };
            entry.mount_type = pb::MountType::Cache.into();
            entry.cache_opt = Some(pb::CacheOpt {
                id: format!("{}/{id}", self.options.cache_namespace),
                sharing: mount.sharing.into(),
            });
        }
        exec.mount(files, entry);
        Ok(())
    }

    /// Returns the files of a stage that another one reads.
    pub(super) fn files_of(&self, source: super::stage::StageId) -> Result<Files, Error> {
        let stage = &self.stages[source];
        if stage.is_done || source >= self.own_stages || stage.is_replaced {
            return Ok(stage.files);
        }
        Err(Error::new(format!(
            "cannot copy from stage {source}, which is not finished here: it must be defined before the stage that \
             copies from it"
        )))
    }
}

fn mount_target(stage: &Stage, mount: &Mount) -> Result<String, Error> {
    let target = path::join(stage.directory(), &mount.target);
    if target == "/" {
        return Err(Error::new(format!(
            "invalid mount target {:?}: it is the root directory",
            mount.target
        )));
    }
    Ok(target)
}

fn tmpfs(dest: String, size: i64) -> pb::Mount {
    pb::Mount {
        dest,
        output: NONE,
        mount_type: pb::MountType::Tmpfs.into(),
        tmpfs_opt: Some(pb::TmpfsOpt { size }),
        ..pb::Mount::default()
    }
}

/// The folder with which a new cache begins.
fn cache_folder(base: Files, mount: &Mount) -> Step {
    let title = "[internal] setting cache mount permissions";
    let mut step = file::FileStep::new(base, title);
    let user = |id: Option<u32>| {
        Some(pb::UserOpt {
            user: Some(pb::user_opt::User::ById(id.unwrap_or(0))),
        })
    };
    let mode = mount.mode.unwrap_or(0o755);
    step.make(pb::file_action::Action::Mkdir(pb::FileActionMkDir {
        path: "/cache".to_owned(),
        mode: i32::try_from(mode).unwrap_or(0o755),
        make_parents: false,
        owner: Some(pb::ChownOpt {
            user: user(mount.uid),
            group: user(mount.gid),
        }),
        timestamp: crate::llb::NO_TIME,
    }));
    step.finish()
}

/// Adds a secret as a file, or as a variable, or as both if the mount also has a target.
fn secret(stage: &Stage, exec: &mut Exec, mount: Mount) {
    let id = mount.secret_id().to_owned();
    exec.needs(&["exec.mount.secret"]);
    let target = match mount.target.as_str() {
        "" if mount.env.is_some() => None,
        "" => Some(format!("/run/secrets/{}", path::name(&id))),
        target => Some(path::join(stage.directory(), target)),
    };
    if let Some(name) = mount.env {
        exec.needs(&["exec.secretenv"]);
        exec.operation.secretenv.push(pb::SecretEnv {
            id: id.clone(),
            name,
            optional: !mount.is_required,
        });
    }
    if let Some(dest) = target {
        exec.last_mounts.push(pb::Mount {
            input: NONE,
            dest,
            mount_type: pb::MountType::Secret.into(),
            secret_opt: Some(pb::SecretOpt {
                id,
                uid: mount.uid.unwrap_or(0),
                gid: mount.gid.unwrap_or(0),
                mode: mount.mode.unwrap_or(0o400),
                optional: !mount.is_required,
            }),
            ..pb::Mount::default()
        });
    }
}

/// Adds the socket of an SSH agent, and returns its path.
fn ssh(stage: &Stage, exec: &mut Exec, mount: &Mount, number: usize) -> String {
    exec.needs(&["exec.mount.ssh"]);
    let dest = match mount.target.as_str() {
        "" => format!("/run/buildkit/ssh_agent.{number}"),
        target => path::join(stage.directory(), target),
    };
    let id = match mount.source.as_str() {
        "" => &mount.id,
        source => source,
    };
    exec.last_mounts.push(pb::Mount {
        input: NONE,
        dest: dest.clone(),
        mount_type: pb::MountType::Ssh.into(),
        ssh_opt: Some(pb::SshOpt {
            id: id.to_owned(),
            uid: mount.uid.unwrap_or(0),
            gid: mount.gid.unwrap_or(0),
            mode: mount.mode.unwrap_or(0o600),
            optional: !mount.is_required,
        }),
        ..pb::Mount::default()
    });
    dest
}

/// Parses `--device=[name=]NAME[,required]`.
fn device(text: &str) -> Result<pb::CdiDevice, Error> {
    let invalid = |reason: &str| Error::new(format!("invalid --device={text}: {reason}"));
    let mut device = pb::CdiDevice {
        name: String::new(),
        optional: true,
    };
    for field in csv::lenient_fields(text) {
        match field.split_once('=') {
            None if field == "required" => device.optional = false,
            Some(("required", value)) => {
                let is_required = boolean::parse(value);
                device.optional =
                    !is_required.ok_or_else(|| invalid("required must be true or false"))?;
            }
            Some(("name", name)) => name.clone_into(&mut device.name),
            // The name of a device has the form vendor/class=name.
            _ if device.name.is_empty() => device.name = field,
            _ => return Err(invalid(&format!("{field:?} is unknown"))),
        }
    }
    if device.name.is_empty() {
        return Err(invalid("the device has no name"));
    }
    Ok(device)
}

/// The build arguments that name proxies, in any letter case.
pub(super) const PROXIES: [&str; 5] = [
    "http_proxy",
    "https_proxy",
    "ftp_proxy",
    "no_proxy",
    "all_proxy",
];

/// Returns the proxies among the build arguments. Commands see them as variables, but they are no part of the
/// cache's key. The classic builder lets a variable of `env` win; the argument's other spelling is then added to it,
/// and counts for the key.
fn proxies(options: &super::Options, env: &mut Vec<String>) -> Option<pb::ProxyEnv> {
    let get = |name: &str| {
        let is_set = |env: &[String], name: &str| {
            let mut names = env.iter().filter_map(|entry| entry.split_once('='));
            names.any(|(other, _)| other == name)
        };
        if options.is_classic && (is_set(env, name) || is_set(env, &name.to_uppercase())) {
            for (argument, value) in &options.arguments {
                if argument.eq_ignore_ascii_case(name) && !is_set(env, argument) {
                    env.push(format!("{argument}={value}"));
                }
            }
            return String::new();
        }
        let mut arguments = options.arguments.iter();
        let argument = arguments.rfind(|(argument, _)| argument.eq_ignore_ascii_case(name));
        argument.map(|(_, value)| value.clone()).unwrap_or_default()
    };
    let [http_proxy, https_proxy, ftp_proxy, no_proxy, all_proxy] = PROXIES.map(get);
    let proxies = pb::ProxyEnv {
        http_proxy,
        https_proxy,
        ftp_proxy,
        no_proxy,
        all_proxy,
    };
    (proxies != pb::ProxyEnv::default()).then_some(proxies)
}

/// Returns whether a command is nothing but the mark of a here-document, such as `<<EOF`.
fn is_only_heredoc(text: &str) -> bool {
    let text = text
        .trim()
        .trim_start_matches(|letter: char| letter.is_ascii_digit());
    let mark = text.strip_prefix("<<").unwrap_or_default();
    let mark = mark.strip_prefix('-').unwrap_or(mark).trim_start();
    let is_word = |letter: char| !letter.is_whitespace() && !"<>|&;".contains(letter);
    !mark.is_empty() && mark.chars().all(is_word)
}

/// Puts the here-documents behind the command again, for the shell.
fn with_heredocs(text: &str, heredocs: &[ast::Heredoc]) -> String {
    let mut script = text.to_owned();
    for heredoc in heredocs {
        script.push('\n');
        script.push_str(&heredoc.text);
        script.push_str(&heredoc.name);
    }
    script
}

/// Returns the command for the history: the arguments of the stage, and the words.
fn history(stage: &Stage, args: &[String]) -> String {
    let mut names: Vec<&str> = Vec::new();
    for argument in &stage.arguments {
        if !names.contains(&argument.name.as_str()) {
            names.push(&argument.name);
        }
    }
    let mut text = String::new();
    if !names.is_empty() {
        text.push_str(&format!("|{} ", names.len()));
    }
    for name in names {
        let declared = stage
            .arguments
            .iter()
            .rfind(|argument| argument.name == name);
        let declared = declared.and_then(|argument| argument.value.as_deref());
        let value = stage.environment.get(name).or(declared).unwrap_or_default();
        text.push_str(&format!("{name}={value} "));
    }
    text + &args.join(" ")
}
