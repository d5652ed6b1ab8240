//! Completes the names of services, nodes, stacks and the cluster's volumes. An argument takes such names if the help
//! calls its value `SERVICE`, `NODE` or `STACK`, so only a new command for volumes needs an entry here.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::{ArgMatches, Command, FromArgMatches as _};
use shoal_api_types::Service;
use shoal_cli_client::Filters;
use shoal_cli_client::Scope;
use shoal_cli_client::context::Context;
use shoal_proto::object::stack::NAMESPACE_LABEL;

use crate::parse::host::{HostFlags, config_folder};

/// Longest time that the shell waits for the daemon.
const TIME_LIMIT: Duration = Duration::from_secs(1);
/// Stands for the word at the cursor. `service scale` accepts it, too.
const CURSOR: &str = "?=0";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Service,
    Node,
    Stack,
    Volume,
}

/// Returns the names that can follow the words `before`, and begin with `prefix`. Returns `None`
/// if no name can follow, or if the daemon does not answer.
pub(super) async fn complete(
    program: Command,
    before: &[String],
    prefix: &str,
) -> Option<BTreeSet<String>> {
    let matches = parse(&program, before).filter(|_| !prefix.starts_with('-'))?;
    let (kind, suffix) = expected(&program, &matches)?;

    let host = HostFlags::from_arg_matches(&matches).ok()?;
    let folder = config_folder(matches.get_one("config").cloned());
    let context = host.context(&folder, Scope::Cluster).ok()?;
    let answer = tokio::time::timeout(TIME_LIMIT, fetch(&context, kind)).await;

    let names = answer.ok()?.ok()?.into_iter();
    let fitting = names.filter(|name| name.starts_with(prefix) && is_plain(name));
    Some(fitting.map(|name| name + suffix).collect())
}

fn parse(program: &Command, before: &[String]) -> Option<ArgMatches> {
    let words = before.iter().map(String::as_str).chain([CURSOR]);
    let lenient = crate::parse::flags::adapt(program.clone()).ignore_errors(true);
    lenient.try_get_matches_from(words).ok()
}

/// Returns the kind of name that belongs at the cursor, and the text that follows the name.
fn expected(mut command: &Command, mut matches: &ArgMatches) -> Option<(Kind, &'static str)> {
    let top = matches.subcommand_name()?;
    while let Some((name, inner)) = matches.subcommand() {
        command = command.find_subcommand(name)?;
        matches = inner;
    }

    let (argument, index) = command.get_arguments().find_map(|argument| {
        let mut values = matches.get_raw(argument.get_id().as_str())?;
        Some((argument, values.position(|value| value == CURSOR)?))
    })?;
    // `compose` and `stack` name services as their files do, and a lab has nodes of its own.
    match (top, argument.get_value_names()?.first()?.as_str()) {
        ("lab", _) => None,
        ("service", "SERVICE" | "SERVICE|TASK") => Some((Kind::Service, "")),
        ("service", "SERVICE[.SLOT]") if index == 0 => Some((Kind::Service, "")),
        ("service", "SERVICE=REPLICAS") => Some((Kind::Service, "=")),
        (_, "NODE" | "self|NODE") => Some((Kind::Node, "")),
        (_, "STACK") => Some((Kind::Stack, "")),
        ("volume", "VOLUME") if matches!(command.get_name(), "forget" | "move" | "use") => {
            Some((Kind::Volume, ""))
        }
        _ => None,
    }
}

async fn fetch(context: &Context, kind: Kind) -> anyhow::Result<Vec<String>> {
    if kind == Kind::Node {
        let nodes = context.nodes().await?.into_iter();
        return Ok(nodes.map(|node| node.description.hostname).collect());
    }
    if kind == Kind::Volume {
        let volumes = context
            .known_volumes(&Filters::default())
            .await?
            .into_iter()
            .flatten();
        return Ok(volumes.map(|volume| volume.name).collect());
    }

    let services: Vec<Service> = context.client.get("/services").decode().await?;
    let name = |mut service: Service| match kind {
        Kind::Stack => service.spec.labels.remove(NAMESPACE_LABEL),
        _ => Some(service.spec.name),
    };
    Ok(services.into_iter().filter_map(name).collect())
}

/// Returns whether a shell takes the name literally. Other users choose labels and hostnames.
fn is_plain(name: &str) -> bool {
    let is_safe = |sign: char| sign.is_alphanumeric() || "-_.".contains(sign);
    name.starts_with(char::is_alphanumeric) && name.chars().all(is_safe)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn the_grammar_tells_which_names_can_follow() {
        let program = crate::Grammar::default().command();
        for (line, kind) in [
            ("-H unix:///x service ps web", Some(Kind::Service)),
            ("service update --force --image web:2", Some(Kind::Service)),
            ("service scale web=2", Some(Kind::Service)),
            ("service logs -f", Some(Kind::Service)),
            ("service exec -it", Some(Kind::Service)),
            ("service port-forward", Some(Kind::Service)),
            ("node inspect", Some(Kind::Node)),
            ("node update --availability drain", Some(Kind::Node)),
            ("stack remove", Some(Kind::Stack)),
            ("volume move", Some(Kind::Volume)),
            ("volume move data", Some(Kind::Node)),
            ("volume forget data", Some(Kind::Node)),
            ("volume create", None),
            ("service", None),
            ("service create", None),
            ("service exec web", None),
            ("service update web", None),
            ("service update --image", None),
            ("compose up", None),
            ("nonsense", None),
        ] {
            let matches = parse(&program, &words(&format!("shoal {line}")));
            let found = matches.and_then(|matches| expected(&program, &matches));
            assert_eq!(found.map(|(kind, _)| kind), kind, "{line}");
        }
    }

    #[tokio::test]
    async fn no_name_is_offered_without_a_daemon() {
        let folder = tempfile::tempdir().unwrap();
        let line = format!("shoal -H unix://{}/none node rm", folder.path().display());
        let program = crate::Grammar::default().command();
        assert_eq!(complete(program, &words(&line), "").await, None);
    }

    #[test]
    fn a_name_with_signs_of_the_shell_is_left_out() {
        assert!(is_plain("shop_web-1.example"));
        assert!(!["", "a b", "a*", "a$b", "-f"].into_iter().any(is_plain));
    }
}
