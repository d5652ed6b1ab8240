//! Writes graphs as text: one line for a step, with the number of each input.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::*;
use crate::llb::digest;

/// Returns the steps of a graph. Options with their usual value are left out.
pub(super) fn dump(definition: &pb::Definition) -> String {
    let mut text = String::new();
    let mut numbers = BTreeMap::new();
    for (number, bytes) in definition.def.iter().enumerate() {
        let digest = digest(bytes);
        let step = pb::Op::decode(bytes.clone()).unwrap();
        let metadata = &definition.metadata[&digest];
        numbers.insert(digest, number);
        let inputs: Vec<_> = step
            .inputs
            .iter()
            .map(|input| match input.index {
                0 => format!("#{}", numbers[&input.digest]),
                index => format!("#{}.{index}", numbers[&input.digest]),
            })
            .collect();
        let Some(operation) = &step.op else {
            writeln!(text, "result {}", inputs.join(" ")).unwrap();
            continue;
        };
        let title = metadata.description.get("llb.customname");
        writeln!(text, "#{number} {}", title.map_or("", String::as_str)).unwrap();
        let base = match inputs.is_empty() {
            true => String::new(),
            false => format!(" {}", inputs.join(" ")),
        };
        match operation {
            pb::op::Op::Source(source) => self::source(&mut text, source),
            pb::op::Op::File(file) => {
                writeln!(text, "  file{base}").unwrap();
                file.actions
                    .iter()
                    .for_each(|action| self::action(&mut text, action));
            }
            pb::op::Op::Exec(exec) => {
                writeln!(text, "  exec{base}").unwrap();
                self::exec(&mut text, exec);
            }
            pb::op::Op::Merge(_) => writeln!(text, "  merge{base}").unwrap(),
            other => writeln!(text, "  {other:?}").unwrap(),
        }
        if metadata.ignore_cache {
            writeln!(text, "  no cache").unwrap();
        }
        if let Some(group) = &metadata.progress_group {
            writeln!(text, "  group {} weak={}", group.name, group.weak).unwrap();
        }
    }
    text
}

fn source(text: &mut String, source: &pb::SourceOp) {
    writeln!(text, "  {}", source.identifier).unwrap();
    let names = ["local.session", "local.sharedkeyhint"];
    for (name, value) in &source.attrs {
        if !names.contains(&name.as_str()) {
            writeln!(text, "  {name}={value}").unwrap();
        }
    }
}

fn action(text: &mut String, action: &pb::FileAction) {
    use pb::file_action::Action;
    write!(
        text,
        "    {},{}->{} ",
        action.input, action.secondary_input, action.output
    )
    .unwrap();
    match action.action.as_ref().unwrap() {
        Action::Copy(copy) => {
            write!(text, "copy {} {}", copy.src, copy.dest).unwrap();
            let flags = [
                (copy.follow_symlink, "follow"),
                (copy.dir_copy_contents, "contents"),
                (copy.attempt_unpack_docker_compatibility, "unpack"),
                (copy.create_dest_path, "parents"),
                (copy.allow_wildcard, "wildcard"),
                (copy.allow_empty_wildcard, "maybe"),
            ];
            for (_, name) in flags.iter().filter(|(is_set, _)| *is_set) {
                write!(text, " {name}").unwrap();
            }
            if !copy.mode_str.is_empty() {
                write!(text, " mode={}", copy.mode_str).unwrap();
            } else if copy.mode != -1 {
                write!(text, " mode={:o}", copy.mode).unwrap();
            }
            for (name, list) in [
                ("include", &copy.include_patterns),
                ("exclude", &copy.exclude_patterns),
                ("required", &copy.required_paths),
            ] {
                if !list.is_empty() {
                    write!(text, " {name}={}", list.join(",")).unwrap();
                }
            }
            owner(text, copy.owner.as_ref());
        }
        Action::Mkdir(mkdir) => {
            write!(text, "mkdir {} {:o}", mkdir.path, mkdir.mode).unwrap();
            if mkdir.make_parents {
                write!(text, " parents").unwrap();
            }
            owner(text, mkdir.owner.as_ref());
        }
        Action::Mkfile(mkfile) => {
            write!(
                text,
                "mkfile {} {:o} {:?}",
                mkfile.path, mkfile.mode, mkfile.data
            )
            .unwrap();
        }
        other => write!(text, "{other:?}").unwrap(),
    }
    text.push('\n');
}

fn owner(text: &mut String, owner: Option<&pb::ChownOpt>) {
    let Some(owner) = owner else {
        return;
    };
    let name = |user: &Option<pb::UserOpt>| match user.as_ref().and_then(|it| it.user.as_ref()) {
        None => "-".to_owned(),
        Some(pb::user_opt::User::ById(id)) => id.to_string(),
        Some(pb::user_opt::User::ByName(user)) => format!("{}@{}", user.name, user.input),
    };
    write!(text, " owner={}:{}", name(&owner.user), name(&owner.group)).unwrap();
}

fn exec(text: &mut String, exec: &pb::ExecOp) {
    let meta = exec.meta.as_ref().unwrap();
    writeln!(text, "    args {:?}", meta.args).unwrap();
    let path = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
    let env: Vec<_> = meta.env.iter().filter(|entry| *entry != path).collect();
    if !env.is_empty() {
        writeln!(text, "    env {env:?}").unwrap();
    }
    if meta.cwd != "/" {
        writeln!(text, "    cwd {}", meta.cwd).unwrap();
    }
    if !meta.user.is_empty() {
        writeln!(text, "    user {}", meta.user).unwrap();
    }
    for (name, value) in [
        ("network", exec.network().as_str_name()),
        ("security", exec.security().as_str_name()),
        ("hostname", meta.hostname.as_str()),
        ("cgroup", meta.cgroup_parent.as_str()),
    ] {
        if !["", "UNSET", "SANDBOX"].contains(&value) {
            writeln!(text, "    {name} {value}").unwrap();
        }
    }
    if let Some(proxy) = &meta.proxy_env {
        writeln!(text, "    proxy {} {}", proxy.http_proxy, proxy.no_proxy).unwrap();
    }
    for host in &meta.extra_hosts {
        writeln!(text, "    host {}={}", host.host, host.ip).unwrap();
    }
    for ulimit in &meta.ulimit {
        writeln!(
            text,
            "    ulimit {}={}:{}",
            ulimit.name, ulimit.soft, ulimit.hard
        )
        .unwrap();
    }
    for device in &exec.cdi_devices {
        writeln!(
            text,
            "    device {} optional={}",
            device.name, device.optional
        )
        .unwrap();
    }
    for secret in &exec.secretenv {
        writeln!(
            text,
            "    secret {}={} optional={}",
            secret.name, secret.id, secret.optional
        )
        .unwrap();
    }
    exec.mounts
        .iter()
        .for_each(|mount| self::mount(text, mount));
}

fn mount(text: &mut String, mount: &pb::Mount) {
    let kind = mount.mount_type().as_str_name().to_lowercase();
    write!(
        text,
        "    {kind} {} {}->{}",
        mount.dest, mount.input, mount.output
    )
    .unwrap();
    if !mount.selector.is_empty() {
        write!(text, " from={}", mount.selector).unwrap();
    }
    if mount.readonly {
        write!(text, " ro").unwrap();
    }
    if let Some(cache) = &mount.cache_opt {
        write!(
            text,
            " id={} {}",
            cache.id,
            cache.sharing().as_str_name().to_lowercase()
        )
        .unwrap();
    }
    if let Some(tmpfs) = &mount.tmpfs_opt {
        write!(text, " size={}", tmpfs.size).unwrap();
    }
    if let Some(secret) = &mount.secret_opt {
        let pb::SecretOpt {
            id,
            uid,
            gid,
            mode,
            optional,
        } = secret;
        write!(text, " id={id} {uid}:{gid} {mode:o} optional={optional}").unwrap();
    }
    if let Some(ssh) = &mount.ssh_opt {
        let pb::SshOpt {
            id,
            uid,
            gid,
            mode,
            optional,
        } = ssh;
        write!(text, " id={id} {uid}:{gid} {mode:o} optional={optional}").unwrap();
    }
    text.push('\n');
}
