//! The context in which every command runs: the client of the daemon, the user's credentials and
//! the clock.

use std::path::{Path, PathBuf};

use jiff::Timestamp;
use serde_json::Value;
use shoal_api_types::{
    BackupTarget, ClusterSpec, ClusterVolume, Document, Info, Node, NodeSpec, Service, Swarm, Task,
    UnlockBody,
};
use shoal_proto::network::encryption;

use super::client::{Client, Filters, Request, escape, unless_missing};
use super::credentials::Logins;

#[derive(Debug)]
pub struct Context {
    pub client: Client,
    pub logins: Logins,
    /// Folder with the client's configuration.
    pub folder: PathBuf,
}

impl Context {
    /// Creates the context without connecting. `folder` is the folder with the client's configuration.
    pub fn of_client(client: Client, folder: &Path) -> Self {
        Self {
            client,
            logins: Logins::new(folder),
            folder: folder.to_owned(),
        }
    }

    pub fn now(&self) -> Timestamp {
        Timestamp::now()
    }

    /// Sends `GET /{kind}/{name}` and returns the response.
    pub async fn object(&self, kind: &str, name: &str) -> anyhow::Result<Value> {
        self.client.fetch(format!("/{kind}/{}", escape(name))).await
    }

    pub async fn info(&self) -> anyhow::Result<Info> {
        self.client.get("/info").decode().await
    }

    pub async fn swarm(&self) -> anyhow::Result<Document<Swarm>> {
        Ok(Document::new(self.client.fetch("/swarm").await?)?)
    }

    pub async fn encrypts_all_networks(&self) -> anyhow::Result<bool> {
        let networks: Vec<Value> = self.client.get("/networks").decode().await?;
        let mut overlays = networks.iter().filter(|one| one["Driver"] == "overlay");
        Ok(overlays.all(|one| {
            let option = one["Options"][encryption::OPTION].as_str();
            option.is_some_and(|value| value != "false")
        }))
    }

    pub async fn node(&self, name: &str) -> anyhow::Result<Document<Node>> {
        Ok(Document::new(self.object("nodes", name).await?)?)
    }

    pub async fn service(&self, name: &str) -> anyhow::Result<Document<Service>> {
        Ok(Document::new(self.object("services", name).await?)?)
    }

    pub async fn task(&self, id: &str) -> anyhow::Result<Task> {
        self.client
            .get(format!("/tasks/{}", escape(id)))
            .decode()
            .await
    }

    pub async fn nodes(&self) -> anyhow::Result<Vec<Node>> {
        self.client.get("/nodes").decode().await
    }

    pub async fn update_node(&self, node: &Document<Node>, spec: NodeSpec) -> anyhow::Result<()> {
        let changed = Node {
            spec,
            ..Node::clone(node)
        };
        let request = self
            .client
            .post(format!("/nodes/{}/update", escape(&node.id)));
        request
            .query("version", node.meta.version.index)
            .body(node.spec_json_of(&changed)?)
            .done()
            .await
    }

    /// Changes the spec of a node, unless it is as wanted. A node's reports raise its version, so a conflict is tried
    /// again.
    pub async fn change_node(
        &self,
        name: &str,
        edit: impl Fn(&mut NodeSpec),
    ) -> anyhow::Result<()> {
        loop {
            let before = self.node(name).await?;
            let mut spec = before.spec.clone();
            edit(&mut spec);
            if spec == before.spec {
                return Ok(());
            }

            let result = self.update_node(&before, spec).await;
            if result.is_ok() || self.node(name).await?.meta.version == before.meta.version {
                return result;
            }
        }
    }

    /// Returns the request that replaces the spec of the cluster.
    pub fn update_swarm(
        &self,
        swarm: &Document<Swarm>,
        spec: ClusterSpec,
    ) -> anyhow::Result<Request<'_>> {
        let mut changed = Swarm::clone(swarm);
        changed.info.spec = spec;

        let request = self.client.post("/swarm/update");
        let request = request.query("version", swarm.info.meta.version.index);
        Ok(request.body(swarm.spec_json_of(&changed)?))
    }

    /// Returns an empty text without autolock.
    pub async fn unlock_key(&self) -> anyhow::Result<String> {
        let answer: UnlockBody = self.client.get("/swarm/unlockkey").decode().await?;
        Ok(answer.unlock_key)
    }

    /// Returns volumes without their sizes; `None` from dockerd.
    pub async fn known_volumes(
        &self,
        filters: &Filters,
    ) -> anyhow::Result<Option<Vec<ClusterVolume>>> {
        let request = self.client.get("/shoal/v1/volumes").filters(filters);
        unless_missing(request.decode().await)
    }

    /// Returns the targets of the cluster. Dockerd has none.
    pub async fn backup_targets(&self) -> anyhow::Result<Vec<BackupTarget>> {
        let answer = self.client.get("/shoal/v1/backup-targets").list().await;
        Ok(unless_missing(answer)?.unwrap_or_default())
    }
}
