//! The headings in the help of `service create` and `service update`.

use clap::Arg;

/// Puts a flag under a heading, by the first word of its name. The flags of settings have the
/// heading of their rows, and the most general flags stay under "Options".
pub(super) fn assign(flag: Arg) -> Arg {
    let Some(name) = flag
        .get_long()
        .filter(|_| flag.get_help_heading().is_none())
    else {
        return flag;
    };
    let heading = match name.split('-').next().unwrap_or(name) {
        "args" | "container" | "entrypoint" | "env" | "group" | "hostname" | "init" | "log"
        | "tty" | "user" | "workdir" => "Container",
        "dns" | "endpoint" | "host" | "network" | "publish" => "Networks",
        "config" | "mount" | "read" | "secret" => "Storage",
        "constraint" | "placement" => "Placement",
        "generic" | "limit" | "memory" | "oom" | "reserve" | "ulimit" => "Resources",
        "health" | "restart" | "stop" => "Health, restarts and stops",
        "force" | "update" => "Updates",
        "route" => "Routes",
        "rollback" => "Rollbacks",
        "cap" | "sysctl" => "Devices and privileges",
        _ if name == "max-concurrent" => "Jobs",
        _ if name == "no-healthcheck" => "Health, restarts and stops",
        _ if name == "replicas-max-per-node" => "Placement",
        _ => return flag,
    };
    flag.help_heading(heading)
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_general_flags_have_no_heading() {
        let program = crate::Grammar::default().command();
        let service = program.find_subcommand("service").unwrap();
        for (verb, own) in [
            ("create", "name message mode label"),
            ("update", "image message label-add label-rm"),
        ] {
            let flags = service.find_subcommand(verb).unwrap().get_arguments();
            let general =
                flags.filter(|flag| flag.get_help_heading().is_none() && !flag.is_hide_set());
            let names = Vec::from_iter(general.filter_map(clap::Arg::get_long)).join(" ");
            assert_eq!(
                names,
                format!("{own} replicas with-registry-auth detach quiet")
            );
        }
    }
}
