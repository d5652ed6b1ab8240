//! Recovers a cluster on this node, with `swarm init --force-new-cluster` or from a backup.
//!
//! ## Design notes
//! A recovery only writes the files of a member. The node then starts from them, as after a restart of
//! the daemon, while its containers keep running.

use std::net::SocketAddr;
use std::time::Duration;

use shoal_kit::identity::NodeIdentity;
use shoal_kit::transport::Transport;
use shoal_manager::Manager;
use shoal_manager::backup::Backup;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::spec::NodeRole;

use super::unlock::StoredIdentity;
use super::{Membership, Node, NodeFile};
use crate::control::{InitRequest, RestoreRequest};
use crate::member::manager_options;

/// The address on which the command line asks to listen if the user names none.
const DEFAULT_LISTEN: &str = "0.0.0.0:2377";

/// Time limit for the connection to a manager that may still run.
const DIAL: Duration = Duration::from_secs(2);

/// Addresses as the user gave them.
struct Addresses<'a> {
    listen: &'a str,
    advertise: &'a str,
    data_path: &'a str,
}

/// Fails if one of these managers accepts connections. It would stop when it learns of the recovery.
pub(super) async fn refuse_living(
    transport: &Transport,
    managers: &[SocketAddr],
) -> Result<(), Failure> {
    let dials = managers.iter().map(|addr| async move {
        let dial = tokio::time::timeout(DIAL, transport.connect(&addr.to_string())).await;
        matches!(dial, Ok(Ok(_))).then_some(addr)
    });
    let living = futures::future::join_all(dials).await;
    match living.into_iter().flatten().next() {
        None => Ok(()),
        Some(addr) => Err(Failure::conflict(format!(
            "a manager of this swarm still runs at {addr}, and the restored swarm would stop it: use \
             --force to replace the running swarm"
        ))),
    }
}

impl Node {
    /// Makes this manager the only one of its cluster. If this fails, the node continues as before.
    pub(super) async fn continue_alone(&self, request: &InitRequest) -> Result<NodeId, Failure> {
        // A user who asks for encryption must not go on without it.
        if !request.spec.encryption.is_default() {
            return Err(Failure::invalid(
                "--force-new-cluster keeps the cluster's settings for encryption: change them afterwards with \
                 `swarm update`",
            ));
        }

        let addresses = Addresses {
            listen: &request.listen_addr,
            advertise: &request.advertise_addr,
            data_path: &request.data_path_addr,
        };
        let id = self.replace_group(&addresses, None).await?;
        if request.spec.auto_lock_managers
            && let Some(manager) = self.running_manager()
        {
            manager.set_autolock(true, false).await?;
        }
        Ok(id)
    }

    pub(super) async fn do_restore(
        &self,
        request: RestoreRequest,
        backup: Backup,
    ) -> Result<NodeId, Failure> {
        let _operation = self.begin()?;
        let addresses = Addresses {
            listen: &request.listen_addr,
            advertise: &request.advertise_addr,
            data_path: &request.data_path_addr,
        };
        if matches!(self.membership(), Membership::None) {
            // A new site leaves the former managers alone until a user confirms it.
            if !request.force && !backup.is_for_new_site {
                refuse_living(&self.shared.options.transport, &backup.managers()).await?;
            }
            return self.found_from(backup, &addresses).await;
        }
        if !request.force {
            return Err(Failure::conflict("this node is already part of a swarm"));
        }

        self.replace_group(&addresses, Some(backup)).await
    }

    /// Starts a cluster from a backup on a node that is in no cluster.
    async fn found_from(
        &self,
        backup: Backup,
        addresses: &Addresses<'_>,
    ) -> Result<NodeId, Failure> {
        let options = &self.shared.options;
        let mut file = self.file(
            addresses.listen,
            addresses.advertise,
            addresses.data_path,
            None,
        )?;
        file.data_path_port = backup.data_path_port();
        file.managers = vec![file.advertise_addr.to_string()];
        self.set(Membership::Pending);
        let started = async {
            file.write(&options.data_dir)?;
            let directory = NodeIdentity::directory(&options.data_dir);
            let identity = backup
                .create_identity(&directory, &options.signer())
                .await?;
            let manager = manager_options(options, identity, &file);
            Manager::restore(&manager, backup, None).await?;
            self.restart_member(&manager.identity).await
        };
        let started = started.await;
        if started.is_err() {
            if let Some(member) = self.member() {
                member.stop().await;
            }

            options.machine.stay_outside();
            self.erase().await?;
            self.set(Membership::None);
        }

        started
    }

    /// Replaces the raft group of this manager by one that has no other member. The state comes from the
    /// backup, or from the manager itself.
    async fn replace_group(
        &self,
        addresses: &Addresses<'_>,
        backup: Option<Backup>,
    ) -> Result<NodeId, Failure> {
        let options = &self.shared.options;
        let identity = self.present_identity()?;
        if matches!(identity, StoredIdentity::Locked) {
            return Err(Failure::unavailable(
                "this manager is locked: run `swarm unlock` first. If the key is lost, leave the swarm with \
                 `swarm leave --force`, and restore a backup",
            ));
        }

        let file = NodeFile::read(&options.data_dir)?;
        let (StoredIdentity::Open(identity), Some(file)) = (identity, file) else {
            return Err(Failure::conflict(
                "this node lacks its certificate or its addresses: leave the swarm with `swarm leave \
                 --force`, and restore a backup",
            ));
        };
        if identity.role() != NodeRole::Manager {
            return Err(Failure::unavailable(
                "This node is not a swarm manager. Run this command on a manager node.",
            ));
        }
        if let Some(backup) = &backup
            && backup.info.cluster != identity.cluster_id()
        {
            return Err(Failure::conflict(
                "the backup belongs to another swarm: leave the present one first with `swarm leave \
                 --force`",
            ));
        }

        let file = self.readdressed(file, addresses)?;
        let manager = manager_options(options, identity, &file);
        let running = self.member();
        let present = self.running_manager().map(|manager| manager.local());
        self.set(Membership::Pending);
        if let Some(member) = running {
            member.stop().await;
        }

        let recovered = match backup {
            None => Manager::recover(&manager).await,
            Some(backup) => Manager::restore(&manager, backup, present)
                .await
                .map(|()| None),
        };
        let recovered = recovered.and_then(|loss| file.write(&options.data_dir).map(|()| loss));
        let started = self.restart_member(&manager.identity).await;
        *self.shared.recovery_loss.write() = recovered?;
        started
    }

    /// Returns the addresses of the node after the recovery: those that the user names, or the old ones.
    fn readdressed(&self, old: NodeFile, addresses: &Addresses<'_>) -> Result<NodeFile, Failure> {
        let is_default = ["", DEFAULT_LISTEN].contains(&addresses.listen)
            && addresses.advertise.is_empty()
            && addresses.data_path.is_empty();
        let mut file = if is_default {
            old.clone()
        } else {
            self.file(
                addresses.listen,
                addresses.advertise,
                addresses.data_path,
                None,
            )?
        };
        file.data_path_port = old.data_path_port;
        file.managers = vec![file.advertise_addr.to_string()];
        Ok(file)
    }

    /// Starts the member from its files, and waits until its manager leads.
    async fn restart_member(&self, identity: &NodeIdentity) -> Result<NodeId, Failure> {
        let key = identity.storage().unlock_key();
        self.start(key).await?;

        let member = self.member();
        let member = member.ok_or_else(|| Failure::unavailable("this node could not start"))?;
        if let Some(manager) = member.manager() {
            manager.wait_leading().await?;
        }

        Ok(member.node_id())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_living_manager_prevents_a_restore() {
        let listen = || std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let (living, stopped) = (listen(), listen());
        let addrs = [&stopped, &living].map(|manager| manager.local_addr().unwrap());
        drop(stopped);
        refuse_living(&Transport::Tcp, &addrs[..1]).await.unwrap();
        let refused = refuse_living(&Transport::Tcp, &addrs).await.unwrap_err();
        assert!(refused.message.contains("--force"), "{refused:?}");
    }
}
