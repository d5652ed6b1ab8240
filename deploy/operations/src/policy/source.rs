//! The place from which nodes will get the image of a service: a registry, or a manager.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_engine::Engine;
use shoal_engine::image::oci::platform::Platform;
use shoal_engine::image::reference::Reference;
use shoal_engine::image::store::sent;
use shoal_engine::registry::{Credentials, Distribution, FindRequest, Located};
use shoal_engine::sbom::Software;
use shoal_manager::ManagerHandle;
use shoal_manager_core::cluster::tags::is_denied;
use shoal_manager_core::store::Store;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::spec::ImagePolicy;
use shoal_proto::syntax::platform::go_architecture;
use tokio::sync::OnceCell;

use super::rules::{allows_local, allows_repository, wrong_origin};
use crate::{remote, tags};

/// Number of requests for the software of an image. A manager goes on reading a large one after a timeout.
const ATTEMPTS: usize = 6;

pub(super) struct Source<'a> {
    engine: &'a Engine,
    manager: &'a ManagerHandle,
    /// The name with its digest.
    image: &'a str,
    reference: Reference,
    login: Credentials,
    /// The manager on which the image was built or loaded; `None` for an image from a registry.
    owner: Option<NodeId>,
    in_registry: OnceCell<Result<Distribution, Failure>>,
}

impl<'a> Source<'a> {
    pub(super) async fn of(
        engine: &'a Engine,
        manager: &'a ManagerHandle,
        image: &'a str,
        login: Credentials,
    ) -> Result<Self, Failure> {
        let reference = Reference::parse(image)
            .map_err(|error| Failure::invalid(format!("{image:?}: {error}")))?;
        let is_sent = sent::is_sent(&reference);
        let mut answers = manager.find_tag(image).await.answers.into_iter();
        Ok(Self {
            engine,
            manager,
            image,
            reference,
            login,
            in_registry: OnceCell::new(),
            owner: answers.find_map(|(node, origin)| (origin?.is_own || is_sent).then_some(node)),
        })
    }

    /// Nodes also load images from each other, so a name alone does not prove that its registry has the digest.
    pub(super) async fn check_origin(&self, policy: &ImagePolicy) -> Result<(), String> {
        // The entry `local` stands for the images of admins, and deployers send these.
        let is_sent = sent::is_sent(&self.reference);
        if self.owner.is_some() && allows_local(policy) && !is_sent {
            return Ok(());
        }
        if !allows_repository(policy, &self.reference) {
            return Err(wrong_origin(policy));
        }
        if is_sent {
            return Ok(());
        }

        let found = self.ask_registry().await.map(drop);
        found.map_err(|failure| format!("its registry does not confirm it: {failure}"))
    }

    async fn ask_registry(&self) -> Result<&Distribution, Failure> {
        let ask = || tags::ask(self.engine, self.image, self.login.clone());
        let found = self.in_registry.get_or_init(ask).await;
        found.as_ref().map_err(|failure| {
            let mut failure = failure.clone();
            if is_denied(&failure) {
                failure.message.push_str(" (use --with-registry-auth)");
            }
            failure
        })
    }

    /// Returns the software for each platform that a node of the cluster can run.
    pub(super) async fn software(&self) -> Result<Vec<Arc<Software>>, Failure> {
        if let Some(owner) = self.owner {
            return self.software_on(owner).await;
        }

        let listed = self.ask_registry().await?.platforms.clone();
        let store = self.manager.local();
        let mut lists = Vec::new();
        for platform in runnable(listed, &architectures(&store)) {
            lists.push(self.software_in_registry(platform).await?);
        }
        Ok(lists)
    }

    async fn software_on(&self, owner: NodeId) -> Result<Vec<Arc<Software>>, Failure> {
        if self.manager.node_id() == owner {
            return software_of_platforms(self.engine, self.image).await;
        }

        let path = format!("/images/platforms/software?image={}", self.reference);
        let fetch = || remote::fetch(self.manager, owner, &path);
        for _ in 1..ATTEMPTS {
            if let Ok(lists) = fetch().await {
                return Ok(lists);
            }
        }
        fetch().await
    }

    async fn software_in_registry(&self, platform: Platform) -> Result<Arc<Software>, Failure> {
        let engine = self.engine;
        let request = FindRequest {
            name: self.image.to_owned(),
            platform: platform.clone(),
            credentials: self.login.clone(),
        };
        match engine.registry().find(request).await? {
            Located::Current => {
                let image = engine.images().resolve_for(self.image, &platform)?;
                engine.software(&image.id.to_string()).await
            }
            Located::Remote(image) => engine.software_of_layers(image.fetch(&|_| {}).await?).await,
        }
    }
}

/// Returns the software for each platform of an image that was built or loaded on this node.
pub async fn software_of_platforms(
    engine: &Engine,
    image: &str,
) -> Result<Vec<Arc<Software>>, Failure> {
    let mut lists = Vec::new();
    for platform in engine.registry().describe_own(image).await?.platforms {
        let id = engine.images().resolve_for(image, &platform)?.id;
        lists.push(engine.software(&id.to_string()).await?);
    }
    Ok(lists)
}

fn architectures(store: &Store) -> BTreeSet<&str> {
    let nodes = store.nodes();
    let descriptions = nodes.filter_map(|node| node.description.as_ref());
    descriptions
        .map(|one| go_architecture(&one.platform.architecture))
        .collect()
}

/// Returns the platforms of an image that nodes may choose. The result is never empty, so no image passes unread.
fn runnable(listed: Vec<Platform>, architectures: &BTreeSet<&str>) -> Vec<Platform> {
    let mut chosen = Vec::new();
    for architecture in architectures {
        // Nodes do not report the variant of their processor, so all variants count.
        let is_native =
            |one: &&Platform| one.os == "linux" && one.go_architecture() == *architecture;
        chosen.extend(listed.iter().filter(is_native).cloned());

        // A node may prefer yet another entry, such as one without an architecture.
        let node = Platform::parse(&format!("linux/{architecture}"));
        if listed.iter().any(|one| node.runs(one)) && !chosen.contains(&node) {
            chosen.push(node);
        }
    }

    if chosen.is_empty() {
        chosen.push(listed.into_iter().next().unwrap_or_else(Platform::host));
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_platforms_of_the_nodes_are_scanned() {
        let chosen = |listed: &[&str], nodes: &[&str]| {
            let listed = listed.iter().map(|text| Platform::parse(text)).collect();
            let found = runnable(listed, &nodes.iter().copied().collect());
            Vec::from_iter(found.iter().map(ToString::to_string)).join(" ")
        };
        let all = [
            "linux/s390x",
            "linux/386",
            "linux/amd64",
            "linux/amd64/v3",
            "windows/amd64",
            "linux/riscv64",
        ];

        assert_eq!(
            chosen(&all, &["amd64", "riscv64"]),
            "linux/amd64 linux/amd64/v3 linux/riscv64"
        );
        assert_eq!(
            chosen(&["linux/amd64", "linux"], &["amd64", "riscv64"]),
            "linux/amd64 linux/riscv64"
        );
        assert_eq!(chosen(&all[..1], &["amd64"]), "linux/s390x");
        assert_eq!(chosen(&[], &["amd64"]), Platform::host().to_string());
    }
}
