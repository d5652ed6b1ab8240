//! The machines behind the nodes of a cluster.

use anyhow::{Context as _, anyhow, bail};
use shoal_api_types::Node;
use shoal_cli_client::Client;
use shoal_cli_client::ssh::login::Login;
use shoal_cli_client::ssh::shell::Shell;
use shoal_provision::{LOGIN_LABEL, name_of};
use shoal_render::order::natural;

use super::connect;

/// The logins that the user has given, by the names or IDs of nodes. They precede those in the labels.
#[derive(Debug, Clone, Default)]
pub struct NodeLogins(pub Vec<(String, Login)>);

impl NodeLogins {
    /// Fails if a flag names no node, or several.
    pub fn check(&self, nodes: &[Node]) -> anyhow::Result<()> {
        for (name, _) in &self.0 {
            match nodes.iter().filter(|node| is_named(node, name)).count() {
                0 => bail!("--login names {name}, which is no node of the cluster"),
                1 => {}
                _ => bail!("--login names {name}, which is the name of several nodes: use the ID"),
            }
        }
        Ok(())
    }

    pub fn of(&self, node: &Node) -> anyhow::Result<Login> {
        if let Some((_, login)) = self.0.iter().find(|(name, _)| is_named(node, name)) {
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
pub struct Member {
    pub node: Node,
    pub shell: anyhow::Result<Shell>,
}

/// Logs in to all nodes of a cluster, which are returned in the order of their names.
pub async fn open(client: &Client, given: &NodeLogins) -> anyhow::Result<Vec<Member>> {
    let mut nodes: Vec<Node> = client.get("/nodes").decode().await?;
    nodes.sort_by_cached_key(|node| natural(name_of(node)));
    given.check(&nodes)?;

    let logins = Vec::from_iter(nodes.iter().map(|node| given.of(node)));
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
pub(super) async fn open_one(node: &Node, given: &NodeLogins) -> anyhow::Result<Shell> {
    let login = given.of(node)?;
    connect::all(&[&login])
        .await
        .pop()
        .context("the login was not tried")?
}
