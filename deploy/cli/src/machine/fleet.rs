//! The machines behind the nodes of a cluster.

use anyhow::{Context as _, anyhow, bail};
use clap::Args;
use shoal_api_types::Node;
use shoal_provision::{LOGIN_LABEL, name_of};

use super::connect;
use super::login::Login;
use super::shell::Shell;
use crate::client::Client;
use crate::order::natural;

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct LoginFlags {
    /// The ssh login of a node that 'shoal machine add' has not added
    #[arg(long = "login", value_name = "NODE=USER@HOST", value_parser = assignment)]
    logins: Vec<(String, Login)>,
}

fn assignment(text: &str) -> Result<(String, Login), String> {
    let (node, login) = text.split_once('=').ok_or("expected NODE=USER@HOST")?;
    Ok((node.to_owned(), Login::parse(login)?))
}

impl LoginFlags {
    /// Fails if a flag names no node, or several.
    pub(crate) fn check(&self, nodes: &[Node]) -> anyhow::Result<()> {
        for (name, _) in &self.logins {
            match nodes.iter().filter(|node| is_named(node, name)).count() {
                0 => bail!("--login names {name}, which is no node of the cluster"),
                1 => {}
                _ => bail!("--login names {name}, which is the name of several nodes: use the ID"),
            }
        }
        Ok(())
    }

    pub(crate) fn of(&self, node: &Node) -> anyhow::Result<Login> {
        if let Some((_, login)) = self.logins.iter().find(|(name, _)| is_named(node, name)) {
            return Ok(login.clone());
        }
        let stored = node.spec.labels.get(LOGIN_LABEL);
        let stored = stored.with_context(|| {
            format!(
                "its login is unknown: add --login {}=USER@HOST",
                name_of(node)
            )
        })?;
        Login::parse(stored).map_err(|why| anyhow!("the label {LOGIN_LABEL} is wrong: {why}"))
    }
}

fn is_named(node: &Node, name: &str) -> bool {
    node.id == name || name_of(node) == name
}

/// A node, and the shell of its machine.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) node: Node,
    pub(crate) shell: anyhow::Result<Shell>,
}

/// Logs in to all nodes of a cluster, which are returned in the order of their names.
pub(crate) async fn open(client: &Client, flags: &LoginFlags) -> anyhow::Result<Vec<Member>> {
    let mut nodes: Vec<Node> = client.get("/nodes").decode().await?;
    nodes.sort_by_cached_key(|node| natural(name_of(node)));
    flags.check(&nodes)?;

    let logins = Vec::from_iter(nodes.iter().map(|node| flags.of(node)));
    let mut shells = connect::all(&Vec::from_iter(logins.iter().flatten()))
        .await
        .into_iter();
    let mut members = Vec::new();
    for (node, login) in nodes.into_iter().zip(logins) {
        let shell = login.and_then(|_| shells.next().context("the login was not tried")?);
        members.push(Member { node, shell });
    }
    Ok(members)
}

/// Logs in to one node.
pub(super) async fn open_one(node: &Node, flags: &LoginFlags) -> anyhow::Result<Shell> {
    let login = flags.of(node)?;
    connect::all(&[&login])
        .await
        .pop()
        .context("the login was not tried")?
}
