//! Runs the orders that have a user's password, which no worker may get.

use std::path::Path;

use shoal_backup::{KeyFiles, Order, Outcome, Repository};
use shoal_manager::duty::backups::{Nodes, Reporter, repository};
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::object::backup::{Hidden, Location, Target};

/// The keys of one target.
pub(super) struct Keys<'a> {
    pub(super) nodes: &'a Nodes,
    pub(super) target: &'a Target,
    /// A folder of this manager for temporary files.
    pub(super) scratch: &'a Path,
    pub(super) reporter: &'a Reporter,
}

impl Keys<'_> {
    /// Runs an order on this manager. If one node has the target's folder, restic works on a copy of its keys.
    pub(super) async fn order(
        &self,
        order: impl FnOnce(Repository) -> Order,
    ) -> Result<Outcome, Failure> {
        let own = self.nodes.manager.node_id();
        let Location::Folder {
            path,
            node: Some(node),
        } = &self.target.location
        else {
            return self.send(own, order(repository(self.target))).await;
        };

        let folder = tempfile::tempdir_in(self.scratch);
        let folder = folder.map_err(|error| Failure::internal(&error))?;
        let here = &folder.path().display().to_string();
        let known = self.exchange(*node, path, KeyFiles::new()).await?;
        self.exchange(own, here, known.clone()).await?;

        let copy = Repository {
            location: Location::Folder {
                path: here.clone(),
                node: None,
            },
            ..repository(self.target)
        };
        let outcome = self.send(own, order(copy)).await;
        let outcome = outcome.map_err(|failure| Failure {
            message: failure.message.replace(here, path),
            ..failure
        })?;

        // A key that was removed meanwhile must not come back.
        let mut new = self.exchange(own, here, KeyFiles::new()).await?;
        new.retain(|name, _| !known.contains_key(name));
        self.exchange(*node, path, new).await?;
        Ok(outcome)
    }

    /// Returns the id of a key that the password opens.
    pub(super) async fn find(&self, password: &Hidden) -> Result<Option<String>, Failure> {
        let order = |repository| Order::FindKey {
            repository,
            password: password.clone(),
        };
        Ok(Some(self.order(order).await?.id).filter(|id| !id.is_empty()))
    }

    async fn exchange(
        &self,
        node: NodeId,
        path: &str,
        files: KeyFiles,
    ) -> Result<KeyFiles, Failure> {
        let path = path.to_owned();
        Ok(self.send(node, Order::Keys { path, files }).await?.files)
    }

    async fn send(&self, node: NodeId, order: Order) -> Result<Outcome, Failure> {
        self.nodes.order(node, order, self.reporter).await.result
    }
}
