//! The cluster that the user has selected, and the managers in its context.

use std::path::Path;

use anyhow::{Context as _, bail};
use shoal_cli_client::context::Context;
use shoal_cli_client::contexts::Store;
use shoal_cli_client::ssh::login::Login;
use shoal_cli_client::{Endpoint, is_not_found};

use super::daemon::{Membership, promptly};

pub(super) const TOKENS: &str = "/shoal/v1/join-tokens";

/// Returns the selected cluster; `None` if there is no daemon, or if it is Docker's or in no cluster. A daemon that
/// does not answer is an error, because the machines would otherwise form a second cluster by mistake.
pub async fn cluster(context: Context) -> anyhow::Result<Option<Context>> {
    if matches!(context.client.endpoint(), Endpoint::Unix(socket) if !socket.exists()) {
        return Ok(None);
    }

    let hint = "to found a new cluster instead, add --new NAME";
    let membership = Membership::of(&context.client).await;
    let membership =
        membership.with_context(|| format!("cannot ask the selected cluster ({hint})"))?;
    let tokens = promptly(context.client.get(TOKENS).done()).await;
    if membership.is_inactive() || tokens.as_ref().is_err_and(is_not_found) {
        return Ok(None);
    }
    if !membership.control_available {
        bail!(
            "the daemon at {} is no working manager: select one; {hint}",
            context.client.endpoint()
        );
    }
    tokens.map(|()| Some(context))
}

/// Fails if a context of this name leads to other machines than the founder of a new cluster.
pub(super) fn check_free(folder: &Path, name: &str, founder: &Login) -> anyhow::Result<()> {
    match Store::new(folder).hosts(name)? {
        Some(hosts) if !hosts.iter().any(|host| founder.is_in(host)) => bail!(
            "the context {name} leads to other machines: select it with '--context {name}' to add to its cluster, or \
             name another one with --new NAME"
        ),
        _ => Ok(()),
    }
}

/// Adds and removes managers of a context that reaches them through ssh. Other contexts stay as they are.
pub(super) fn edit_managers(
    folder: &Path,
    name: &str,
    added: &[Login],
    removed: Option<&Login>,
) -> anyhow::Result<()> {
    let before = Store::new(folder).hosts(name)?.unwrap_or_default();
    if before.is_empty() || !before.iter().all(|host| host.starts_with("ssh://")) {
        return Ok(());
    }

    let new = added
        .iter()
        .filter(|login| !before.iter().any(|host| login.is_in(host)));
    let mut hosts = Vec::from_iter(before.iter().cloned().chain(new.map(Login::url)));
    hosts.retain(|host| !removed.is_some_and(|login| login.is_in(host)));
    match hosts == before || hosts.is_empty() {
        true => Ok(()),
        false => Store::new(folder).save_managers(name, &hosts),
    }
}
