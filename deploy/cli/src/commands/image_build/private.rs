//! Reads `--secret` and `--ssh`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{anyhow, bail};
use shoal_build_client::session::agents::{Agent, DEFAULT_AGENT};
use shoal_build_client::session::secrets::Secret;

use crate::parse::csv;

/// Returns the secrets by their ids.
pub(super) fn secrets(
    flags: &[String],
    variable: &dyn Fn(&str) -> Option<String>,
) -> anyhow::Result<BTreeMap<String, Secret>> {
    let secrets = flags.iter().map(|text| {
        let invalid = |why: String| anyhow!("invalid --secret '{text}': {why}");
        secret(text, variable).map_err(invalid)
    });
    secrets.collect()
}

fn secret(
    text: &str,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<(String, Secret), String> {
    let (mut id, mut kind, mut file, mut name) = Default::default();
    for (key, value) in csv::pairs(text)? {
        let value = value.ok_or_else(|| format!("'{key}' must be name=value"))?;
        match key.as_str() {
            "id" => id = Some(value),
            "type" => kind = Some(value),
            "src" | "source" => file = Some(value),
            "env" => name = Some(value),
            _ => {
                return Err(format!(
                    "unknown field '{key}', expected id, src, env or type"
                ));
            }
        }
    }
    let id: String = id.ok_or("id=NAME is missing")?;
    let secret = match (kind.as_deref(), file, name) {
        (None | Some("env"), None, Some(name)) => Secret::Variable(name),
        (Some("env"), Some(name), None) => Secret::Variable(name),
        (None | Some("file"), Some(file), None) => Secret::File(PathBuf::from(file)),
        // Without a place, the id is the name of a variable or of a file.
        (None | Some("env"), None, None) if kind.is_some() || variable(&id).is_some() => {
            Secret::Variable(id.clone())
        }
        (None | Some("file"), None, None) => Secret::File(PathBuf::from(&id)),
        (None | Some("env" | "file"), _, _) => {
            return Err("a secret has either src=FILE or env=VARIABLE".to_owned());
        }
        (Some(kind), _, _) => return Err(format!("unknown type '{kind}', expected file or env")),
    };
    Ok((id, secret))
}

/// Returns the SSH agents by their ids. `context` may need the agent of this user, too.
pub(super) fn agents(
    flags: &[String],
    context: &str,
    variable: &dyn Fn(&str) -> Option<String>,
) -> anyhow::Result<BTreeMap<String, Agent>> {
    let socket = variable("SSH_AUTH_SOCK").filter(|path| !path.is_empty());
    let mut agents = BTreeMap::new();
    for text in flags {
        let (id, places) = text.split_once('=').unwrap_or((text, ""));
        let places: Vec<_> = places
            .split(',')
            .filter(|place| !place.is_empty())
            .map(PathBuf::from)
            .collect();
        let agent = match (places.is_empty(), &socket) {
            (false, _) => {
                Agent::at(places).map_err(|error| anyhow!("invalid --ssh '{text}': {error:#}"))?
            }
            (true, Some(socket)) => Agent::Socket(socket.into()),
            (true, None) => bail!(
                "invalid --ssh '{text}': no agent runs here (SSH_AUTH_SOCK is not set); name a key \
                     with --ssh {id}=FILE"
            ),
        };
        let id = if id.is_empty() { DEFAULT_AGENT } else { id };
        agents.insert(id.to_owned(), agent);
    }

    let is_by_ssh = context.starts_with("ssh://") || context.starts_with("git@");
    if let (true, true, Some(socket)) = (agents.is_empty(), is_by_ssh, socket) {
        agents.insert(DEFAULT_AGENT.to_owned(), Agent::Socket(socket.into()));
    }
    Ok(agents)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<(String, Secret), String> {
        secret(text, &|name| (name == "SET").then(String::new))
    }

    #[test]
    fn secrets_are_files_or_variables() {
        let file = |path: &str| Secret::File(path.into());
        let variable = |name: &str| Secret::Variable(name.to_owned());
        for (text, id, secret) in [
            ("id=a,src=b", "a", file("b")),
            ("id=a,source=b,type=file", "a", file("b")),
            ("id=a,env=B", "a", variable("B")),
            ("type=env,id=a,src=B", "a", variable("B")),
            ("type=env,id=a", "a", variable("a")),
            ("id=SET", "SET", variable("SET")),
            ("id=a", "a", file("a")),
        ] {
            assert_eq!(parse(text), Ok((id.to_owned(), secret)), "{text}");
        }
        for text in ["src=a", "id=a,src=b,env=C", "id=a,type=x", "id=a,x=y", "a"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_missing_agent_is_named() {
        let flags = ["default".to_owned()];
        let error = agents(&flags, ".", &|_| None).unwrap_err().to_string();
        assert!(error.contains("SSH_AUTH_SOCK"), "{error}");
        let socket = |name: &str| (name == "SSH_AUTH_SOCK").then(|| "/agent".to_owned());
        let agent = Agent::Socket("/agent".into());
        let found = agents(&flags, ".", &socket).unwrap();
        assert_eq!(found.get("default"), Some(&agent));
        let found = agents(&[], "git@git.example:a", &socket).unwrap();
        assert_eq!(found.get("default"), Some(&agent));
        assert!(agents(&[], ".", &socket).unwrap().is_empty());
    }
}
