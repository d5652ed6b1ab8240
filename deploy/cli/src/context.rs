//! The context in which every command runs: the client of the daemon, the user's credentials and
//! the clock.

use std::path::{Path, PathBuf};

use jiff::Timestamp;
use serde_json::Value;
use shoal_api_types::{Document, Info, Node, Service, Swarm, Task};

use super::client::{Client, Scope, escape};
use super::credentials::Logins;
use super::host::HostFlags;

#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) client: Client,
    pub(crate) logins: Logins,
    /// Folder with the client's configuration.
    pub(crate) folder: PathBuf,
}

impl Context {
    /// Creates the context without connecting. `folder` is the folder with the client's
    /// configuration.
    pub(crate) fn new(host: &HostFlags, folder: &Path) -> anyhow::Result<Self> {
        Self::with_scope(host, folder, Scope::Cluster)
    }

    /// Creates the context of a command that may concern one machine instead of the cluster.
    pub(crate) fn with_scope(
        host: &HostFlags,
        folder: &Path,
        scope: Scope,
    ) -> anyhow::Result<Self> {
        Ok(Self::of_client(host.client(folder, scope)?, folder))
    }

    /// Creates a context for a daemon that the flags do not select.
    pub(crate) fn of_client(client: Client, folder: &Path) -> Self {
        Self {
            client,
            logins: Logins::new(folder),
            folder: folder.to_owned(),
        }
    }

    pub(crate) fn now(&self) -> Timestamp {
        Timestamp::now()
    }

    /// Sends `GET /{kind}/{name}` and returns the response.
    pub(crate) async fn object(&self, kind: &str, name: &str) -> anyhow::Result<Value> {
        self.client.fetch(format!("/{kind}/{}", escape(name))).await
    }

    pub(crate) async fn info(&self) -> anyhow::Result<Info> {
        self.client.get("/info").decode().await
    }

    pub(crate) async fn swarm(&self) -> anyhow::Result<Document<Swarm>> {
        Ok(Document::new(self.client.fetch("/swarm").await?)?)
    }

    pub(crate) async fn node(&self, name: &str) -> anyhow::Result<Document<Node>> {
        Ok(Document::new(self.object("nodes", name).await?)?)
    }

    pub(crate) async fn service(&self, name: &str) -> anyhow::Result<Document<Service>> {
        Ok(Document::new(self.object("services", name).await?)?)
    }

    pub(crate) async fn task(&self, id: &str) -> anyhow::Result<Task> {
        self.client
            .get(format!("/tasks/{}", escape(id)))
            .decode()
            .await
    }

    pub(crate) async fn nodes(&self) -> anyhow::Result<Vec<Node>> {
        self.client.get("/nodes").decode().await
    }
}
