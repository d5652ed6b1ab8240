//! Checks and changes the password of a target.
//!
//! ## Design notes
//! The password both opens the repository and seals the cluster's state. After each step of a change, the old or the
//! new password does both for the newest state, and the same request can begin again:
//!
//! 1. The repository gets a key for the new password. The store does not have it yet, so no state that the old
//!    password opens can reveal it.
//! 2. It becomes the target's password. The store keeps the former one, which alone can identify its key.
//! 3. The state is saved, read back, and opened with the new password.
//! 4. The keys of the former passwords are removed, and the store forgets these.

use shoal_api_types::NewBackupPassword;
use shoal_backup::{Order, Restore, Worker};
use shoal_manager::ManagerHandle;
use shoal_manager::duty::backups::{
    Nodes, Reporter, STATE, perform, pseudo_item, repository, snapshots, target_in,
};
use shoal_manager_core::data::backups::{Data, Subject, check_confirmed};
use shoal_manager_core::store::Store;
use shoal_proto::error::Failure;
use shoal_proto::object::backup::{BackupRequest, Hidden, PasswordStep};
use shoal_proto::syntax::text::is_pem_header;

use super::Backups;
use super::keys::Keys;
use super::site::unseal;

const SHORTEST_PASSWORD: usize = 12;

pub(super) fn check_password(password: &str) -> Result<(), Failure> {
    // Restic would drop these characters, and Shoal would not.
    if password.trim() != password || password.contains(char::is_control) {
        return Err(Failure::invalid(
            "the password cannot have control characters, or spaces at its ends",
        ));
    }
    if password.chars().count() < SHORTEST_PASSWORD {
        return Err(Failure::invalid(format!(
            "the password protects all secrets of the cluster, and needs at least {SHORTEST_PASSWORD} characters"
        )));
    }
    Ok(())
}

/// Returns the reason, with its cure, why a password may open a repository but must not become that of one.
pub(super) fn objection(password: &Hidden, has_further_lines: bool) -> Option<String> {
    let reason = if has_further_lines {
        "its file has further lines, but only the first one would count"
    } else if is_pem_header(password.reveal()) {
        "it is the first line of a PEM file, which everybody knows"
    } else {
        return None;
    };
    Some(format!("{reason}; {}", NewBackupPassword::CURE))
}

impl Backups {
    /// The caller may drop the future at any time.
    pub async fn change_password(
        &self,
        manager: &ManagerHandle,
        name: &str,
        password: &Hidden,
        reporter: &Reporter,
    ) -> Result<(), Failure> {
        let store = manager.read().await?;
        let target = target_in(&store, name)?;
        check_change(&store, password)?;
        let nodes = &self.nodes(manager);
        let reporter = &reporter.about(name);
        let opening = Order::Open(repository(target));
        let runner = nodes.runner(target, None);
        nodes.order(runner, opening, reporter).await.result?;

        let keys = Keys {
            nodes,
            target,
            scratch: &self.admission.engine.options().exec_root,
            reporter,
        };
        let changed = Box::pin(change(&keys, &self.worker, name, password)).await;
        changed.map_err(|failure| Failure {
            message: format!(
                "the change of the password has not ended; keep both passwords, and repeat the command: {failure}"
            ),
            ..failure
        })?;

        if target.password == *password && target.former_passwords.is_empty() {
            reporter.tell("the target already has this password, so nothing has changed");
            return Ok(());
        }
        reporter.tell("the new password opens the backups, and the former one no longer does");
        reporter.tell(
            "older states of the cluster still need the old password: keep it for \
             `shoal swarm restore --at TIME --former-password-file FILE`",
        );
        Ok(())
    }
}

fn check_change(store: &Store, password: &Hidden) -> Result<(), Failure> {
    check_confirmed(store)?;
    check_password(password.reveal())?;
    if let Some(objection) = objection(password, false) {
        return Err(Failure::invalid(format!(
            "cannot use the new password: {objection}"
        )));
    }
    Ok(())
}

async fn change(
    keys: &Keys<'_>,
    worker: &Worker,
    name: &str,
    password: &Hidden,
) -> Result<(), Failure> {
    let (nodes, reporter) = (keys.nodes, keys.reporter);
    let addition = |repository| Order::AddKey {
        repository,
        password: password.clone(),
    };
    keys.order(addition).await?;
    note_password(nodes, name, password, PasswordStep::Added).await?;

    let store = nodes.manager.read().await?;
    let is_state = |one: &Subject| one.target == name && matches!(one.data, Data::State);
    let state = Subject::all(&store).into_iter().find(is_state);
    if let Some(state) = state {
        perform(nodes, &store, &state, reporter).await??;
        verify(keys, worker, name, password).await?;
    }

    let store = nodes.manager.read().await?;
    let target = target_in(&store, name)?;
    if target.password != *password {
        return Err(Failure::conflict(
            "another command has set another password",
        ));
    }
    let lost = || Failure::conflict("the target has lost the key of the new password");
    let new_key = keys.find(password).await?.ok_or_else(lost)?;
    for former in &target.former_passwords {
        // Restic ignores spaces around a password, so two texts can open the same key.
        while let Some(id) = keys.find(former).await?.filter(|id| *id != new_key) {
            let removal = Order::RemoveKey {
                repository: repository(target),
                id,
            };
            let runner = nodes.runner(target, None);
            nodes.order(runner, removal, reporter).await.result?;
        }
        note_password(nodes, name, former, PasswordStep::Removed).await?;
    }
    // Two changes at the same time can remove each other's keys.
    keys.find(password).await?.map(drop).ok_or_else(lost)
}

/// Reads the cluster's newest state back from the target, and opens it as a restore would.
async fn verify(
    keys: &Keys<'_>,
    worker: &Worker,
    name: &str,
    password: &Hidden,
) -> Result<(), Failure> {
    let (nodes, target, reporter) = (keys.nodes, keys.target, keys.reporter);
    let cluster = nodes
        .manager
        .local()
        .cluster()
        .map(|one| one.id.to_string());
    let mut states = snapshots(nodes, target, reporter).await?;
    states.retain(|one| one.service.is_empty() && Some(&one.cluster) == cluster.as_ref());
    let newest = states
        .into_iter()
        .max_by_key(|one| one.rank(nodes.manager.now()));
    let newest = newest.ok_or_else(|| Failure::unavailable("the target has lost the state"))?;

    let own = nodes.manager.node_id();
    let runner = nodes.runner(target, None);
    let item = pseudo_item(STATE, &format!("a test of {name}"));
    let mark = item.mark;
    let order = Order::Restore(Restore {
        repository: repository(target),
        snapshot: newest.id.clone(),
        bytes: newest.bytes,
        items: vec![(STATE.to_owned(), item)],
        at: newest.at,
        ticket: nodes.ticket(vec![own]),
        stays: false,
    });
    let mut offer = nodes.order(runner, order, reporter).await;
    if runner != own {
        let order = Order::BorrowRestored {
            point: nodes.point_for(offer.point()?, runner, own),
            ticket: nodes.ticket(Vec::new()),
        };
        offer = nodes.order(own, order, reporter).await;
    }

    let offered = worker.offered(offer.point()?.ticket, None, mark)?;
    let state = format!(
        "the newest state, {:.8} of {}",
        newest.id,
        newest.at.whole_seconds()
    );
    let opened = unseal(&offered.folder, password).await;
    opened.map_err(|failure| Failure::conflict(format!("cannot open {state}: {failure}")))?;
    reporter.tell(format!("verified {state}"));
    Ok(())
}

pub(super) async fn note_password(
    nodes: &Nodes,
    name: &str,
    password: &Hidden,
    step: PasswordStep,
) -> Result<(), Failure> {
    let request = BackupRequest::Password {
        name: name.to_owned(),
        password: password.clone(),
        step,
    };
    nodes.request(request).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pem_header_is_no_new_password_even_without_the_rest_of_its_file() {
        let reason = |text, has_further_lines| objection(&Hidden::new(text), has_further_lines);
        assert_eq!(reason("a-password-of-some-length", false), None);
        assert!(
            reason("Bag Attributes", true)
                .unwrap()
                .contains("further lines")
        );
        let header = reason("-----BEGIN PRIVATE KEY-----", false);
        assert!(header.unwrap().contains("everybody knows"));
    }
}
