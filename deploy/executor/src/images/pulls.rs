//! Obtains the images of tasks, from other nodes of the cluster or from their registry.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;
use shoal_agent::logins::RefusedLogins;
use shoal_agent::{AgentHandle, ImageSender};
use shoal_engine::Engine;
use shoal_engine::image::Digest;
use shoal_engine::image::oci::platform::Platform;
use shoal_engine::image::reference::{AnyReference, Reference};
use shoal_engine::registry::{Credentials, FindPeers, Peer, PullRequest, Registry};
use shoal_kit::blocking;
use shoal_kit::identity::NodeIdentity;
use shoal_kit::tls::node_client_config;
use shoal_manager::FindLogin;
use shoal_manager_core::cluster::tags::is_denied;
use shoal_proto::error::{ErrorKind, Failure, chain};
use shoal_proto::id::ClusterId;
use shoal_proto::object::host_network::IMAGE_PORT;
use shoal_proto::spec::RegistryAuth;
use tokio::time::{Instant, timeout};

use super::claims::ImageClaims;
use super::copies::UsedImages;

/// Time in which a registry must tell the digest of an image that this node or other nodes have.
pub(crate) const REGISTRY_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for which a registry that did not answer is not asked about images that this node has.
const SILENCE: Duration = Duration::from_secs(60);

/// A login on the user's machine does not reach the node by itself, which the registry's refusal does not say.
fn with_cure(mut failure: Failure) -> Failure {
    if is_denied(&failure) {
        let cure = " (for a private image, log in and deploy with --with-registry-auth)";
        failure.message.push_str(cure);
    }
    failure
}

type Pull = BoxFuture<'static, Result<(), Failure>>;

/// The running pulls by image and credentials. Tasks that need the same image at the same time share
/// one pull, because registries limit their number. A pull ends when no task waits for it any more.
#[derive(Debug)]
pub(crate) struct Pulls {
    engine: Engine,
    identity: Arc<NodeIdentity>,
    /// Finds nodes that have an image. It is missing until the agent exists.
    agent: OnceLock<AgentHandle>,
    running: Mutex<HashMap<(String, RegistryAuth), WeakShared<Pull>>>,
    /// Registries that did not answer, and when.
    silent: Mutex<HashMap<String, Instant>>,
    /// By repository and login.
    refused: RefusedLogins<(String, Credentials)>,
    pub(crate) used: UsedImages,
    pub(crate) claims: ImageClaims,
    pub(super) deadlines: Mutex<super::sweep::Deadlines>,
}

impl Pulls {
    pub(crate) fn new(engine: Engine, identity: Arc<NodeIdentity>) -> Self {
        Self {
            engine,
            identity,
            agent: OnceLock::new(),
            running: Mutex::default(),
            silent: Mutex::default(),
            refused: RefusedLogins::new(is_denied),
            used: UsedImages::default(),
            claims: ImageClaims::default(),
            deadlines: Mutex::default(),
        }
    }

    /// Sets the agent that finds other nodes.
    pub(crate) fn set_agent(self: &Arc<Self>, agent: AgentHandle) {
        // There is only one agent, so its handle is set only once.
        let _ = self.agent.set(agent);
        let finder: Weak<Self> = Arc::downgrade(self);
        self.engine.registry().set_peers(finder);
    }

    /// Returns `None` until the agent exists.
    pub(super) fn agent(&self) -> Option<&AgentHandle> {
        self.agent.get()
    }

    pub(super) fn cluster(&self) -> ClusterId {
        self.identity.cluster_id()
    }

    /// Returns whether a task of this node names an image.
    pub(crate) fn is_claimed(&self, image: &Digest) -> bool {
        let store = self.engine.images();
        let claimed = self.claims.names();
        claimed.iter().any(|name| store.is_name_of(name, image))
    }

    /// Obtains an image if this node does not have it, or if its tag has moved in the registry.
    pub(crate) async fn ensure(
        self: &Arc<Self>,
        image: &str,
        auth: &RegistryAuth,
    ) -> Result<(), Failure> {
        // No other node or registry can be asked for an image ID.
        let is_id = matches!(AnyReference::parse(image), Ok(AnyReference::Id(_)));
        let missing = match self.check(image) {
            Ok(()) if is_id => return Ok(()),
            Ok(()) if !self.is_foreign(image) => {
                self.follow_tag(image, auth).await;
                return Ok(());
            }
            Ok(()) => None,
            Err(missing) if is_id || missing.kind != ErrorKind::NotFound => return Err(missing),
            Err(missing) => Some(missing),
        };
        let Err(failure) = self.shared(image, auth, Self::obtain_or_restore).await else {
            return Ok(());
        };
        match missing {
            Some(missing) => Err(Failure {
                message: format!("{}: {}", missing.message, failure.message),
                ..failure
            }),
            None => {
                tracing::warn!(image, %failure, "using an image for another platform");
                Ok(())
            }
        }
    }

    /// Returns whether an image from a registry is for another platform. The registry may also have it for
    /// this node's.
    fn is_foreign(&self, image: &str) -> bool {
        let images = self.engine.images();
        let Ok(found) = images.resolve(image) else {
            return false;
        };
        let best = images.resolve_for(image, &Platform::host());
        let is_own = Reference::parse(image).is_ok_and(|name| images.is_own(&name.or_latest()));
        !best.is_ok_and(|best| best.id == found.id) && !is_own
    }

    /// Updates an image that has come from a registry or another node, and is named without a digest. A failure only
    /// leaves the image as it is: tasks have to start while the registry is away.
    async fn follow_tag(self: &Arc<Self>, image: &str, auth: &RegistryAuth) {
        let Ok(tag) = Reference::parse(image).map(Reference::or_latest) else {
            return;
        };
        let is_silent = {
            let mut silent = self.silent.lock();
            silent.retain(|_, since| since.elapsed() < SILENCE);
            silent.contains_key(tag.domain())
        };
        if is_silent || tag.digest().is_some() || self.engine.images().is_own(&tag) {
            return;
        }
        if let Err(failure) = self.shared(image, auth, Self::pull_if_moved).await {
            tracing::info!(image, %failure, "using the image on this node, because its registry has sent no other");
        }
    }

    async fn pull_if_moved(
        self: Arc<Self>,
        image: String,
        auth: RegistryAuth,
    ) -> Result<(), Failure> {
        let tag = Reference::parse(&image).map_err(|error| Failure::invalid(error.to_string()))?;
        let credentials = self.credentials(&image, &auth).await;
        let ask = self.digest_of(&image, &credentials);
        let Ok(digest) = timeout(REGISTRY_TIMEOUT, ask).await else {
            let mut silent = self.silent.lock();
            silent.insert(tag.domain().to_owned(), Instant::now());
            return Err(Failure::unavailable("the registry does not answer"));
        };
        let id = |name: &str| {
            self.engine
                .images()
                .resolve(name)
                .ok()
                .map(|image| image.id)
        };
        let newest = digest?.and_then(|digest| id(&format!("{}@{digest}", tag.name())));
        if newest.is_some() && newest == id(&image) {
            return Ok(());
        }
        self.pull_from_registry(&image, &credentials).await
    }

    /// Returns the running pull of an image, or the one that `start` begins.
    fn shared<F>(
        self: &Arc<Self>,
        image: &str,
        auth: &RegistryAuth,
        start: impl FnOnce(Arc<Self>, String, RegistryAuth) -> F,
    ) -> Shared<Pull>
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let mut running = self.running.lock();
        running.retain(|_, pull| pull.upgrade().is_some());
        let key = (image.to_owned(), auth.clone());
        if let Some(pull) = running.get(&key).and_then(WeakShared::upgrade) {
            return pull;
        }
        let pull = start(Arc::clone(self), image.to_owned(), auth.clone());
        let pulls = Arc::clone(self);
        let pull = pull.inspect(move |_| pulls.claims.news.notify_one());
        let pull = pull.boxed().shared();
        running.extend(pull.downgrade().map(|weak| (key, weak)));
        pull
    }

    /// Fails unless the registry of a name with a digest has that image. A mirror does not count, because it may
    /// drop the image at any time.
    pub(crate) async fn find_in_registry(&self, exact: &Reference) -> Result<(), Failure> {
        let credentials = match self.claims.login_for(exact) {
            Some(login) => self.credentials(&login.image, &login.auth).await,
            None => Credentials::default(),
        };
        let name = exact.to_string();
        let registry = self.engine.registry();
        let request = |login: Credentials| registry.distribution_at_origin(&name, login);
        self.ask_registry(&name, &credentials, request).await?;
        Ok(())
    }

    /// Returns whether a task waits for an image with this name.
    pub(crate) fn is_pulling(&self, image: &str) -> bool {
        let running = self.running.lock();
        running
            .iter()
            .any(|((name, _), pull)| name == image && pull.upgrade().is_some())
    }

    /// Loads an image with a digest from other nodes, unless this node has it. Asks no registry.
    pub(crate) async fn copy(&self, image: &str) -> Result<(), Failure> {
        let registry = self.engine.registry();
        if self.check(image).is_ok() || registry.recognise(image).await && self.is_ready(image) {
            return Ok(());
        }
        let search = registry.search_for_task(image);
        let peers = self.peers(image).await;
        if peers.is_empty() {
            return Err(Failure::not_found("no reachable node has the image"));
        }
        self.pull_from(peers, image, &Credentials::default())
            .await?;
        if let Some(search) = search {
            search.finish();
        }
        Ok(())
    }

    /// Obtains an image. If neither a node nor a registry has its tag, gives the tag to the copy that nodes keep.
    async fn obtain_or_restore(
        self: Arc<Self>,
        image: String,
        auth: RegistryAuth,
    ) -> Result<(), Failure> {
        let obtained = self.obtain(image.clone(), auth).await;
        if obtained.is_err()
            && !image.contains('@')
            && let Some(agent) = self.agent.get()
            && let Some(exact) = agent.kept_name(&image).await
            && self.copy(&exact).await.is_ok()
        {
            return self.add_tag_of(&exact).await;
        }
        obtained
    }

    async fn obtain(&self, image: String, auth: RegistryAuth) -> Result<(), Failure> {
        let registry = self.engine.registry();
        if registry.recognise(&image).await && self.is_ready(&image) {
            return Ok(());
        }
        // Other nodes may ask this node as soon as it has asked a manager.
        let search = registry.search_for_task(&image);
        let (credentials, peers) =
            tokio::join!(self.credentials(&image, &auth), self.peers(&image));
        let from_peers = if peers.is_empty() {
            None
        } else {
            self.pull_from(peers, &image, &credentials).await.err()
        };
        if let Some(failure) = &from_peers {
            let reason = &failure.message;
            tracing::info!(image, reason, "no other node has sent the image");
        }
        if from_peers.is_some() || !self.is_ready(&image) {
            let pulled = self.pull_from_registry(&image, &credentials).await;
            pulled
                .map_err(with_cure)
                .map_err(|failure| match from_peers {
                    Some(other) => Failure {
                        message: format!(
                            "{} (and no other node has sent the image: {})",
                            failure.message, other.message
                        ),
                        ..failure
                    },
                    None => failure,
                })?;
        }
        if let Some(search) = search {
            search.finish();
        }
        Ok(())
    }

    /// Returns the credentials for the image of a service. Those that the service has may have expired, and a
    /// helper on this node or on a manager has new ones.
    async fn credentials(&self, image: &str, auth: &RegistryAuth) -> Credentials {
        if self.engine.registry().has_helper(image) || auth.is_empty() {
            return Credentials::default();
        }
        let renewed = match self.agent.get() {
            Some(agent) => agent.registry_login(image).await,
            None => None,
        };
        Credentials::from_header(renewed.as_deref().unwrap_or(auth.header()))
    }

    /// Sends a request to the registry of an image. Every request with the login of a service takes this way.
    async fn ask_registry<T, F>(
        &self,
        image: &str,
        credentials: &Credentials,
        request: impl Fn(Credentials) -> F,
    ) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        if credentials.is_empty() {
            return request(Credentials::default()).await;
        }

        let name = Reference::parse(image).map_err(|error| Failure::invalid(error.to_string()))?;
        let login = (name.name(), credentials.clone());
        let send = |has_login: bool| match has_login {
            true => request(credentials.clone()),
            false => request(Credentials::default()),
        };
        self.refused.ask(&login, send).await
    }

    async fn digest_of(
        &self,
        image: &str,
        credentials: &Credentials,
    ) -> Result<Option<Digest>, Failure> {
        let registry = self.engine.registry();
        let request = |login: Credentials| registry.digest_of(image, login);
        self.ask_registry(image, credentials, request).await
    }

    async fn pull_from_registry(
        &self,
        image: &str,
        credentials: &Credentials,
    ) -> Result<(), Failure> {
        let request = |login: Credentials| {
            self.pull(PullRequest {
                name: image.to_owned(),
                credentials: login,
                ..PullRequest::default()
            })
            .boxed()
        };
        self.ask_registry(image, credentials, request).await
    }

    /// Loads an image from other nodes. If the image has no digest, the registry says which version is
    /// the right one, because other nodes may have an old one.
    async fn pull_from(
        &self,
        peers: Vec<Peer>,
        image: &str,
        credentials: &Credentials,
    ) -> Result<(), Failure> {
        let mut name = image.to_owned();
        if !image.contains('@') {
            let digest = self.digest_of(image, credentials);
            if let Ok(Ok(Some(digest))) = timeout(REGISTRY_TIMEOUT, digest).await
                && let Ok(reference) = Reference::parse(image)
            {
                name = format!("{}@{digest}", reference.or_latest());
            }
        }
        let request = PullRequest {
            name: name.clone(),
            peers,
            ..PullRequest::default()
        };
        self.pull(request).await?;
        if name == image {
            return Ok(());
        }
        self.add_tag_of(&name).await
    }

    /// Lets the tag in `NAME:TAG@DIGEST` mean the image with that digest.
    async fn add_tag_of(&self, name: &str) -> Result<(), Failure> {
        let images = self.engine.images().clone();
        let exact = Reference::parse(name).map_err(|error| Failure::invalid(error.to_string()))?;
        blocking::try_run(move || images.add_tag_of(&exact)).await
    }

    /// Returns the nodes that can send an image.
    async fn peers(&self, image: &str) -> Vec<Peer> {
        let Some(agent) = self.agent.get() else {
            return Vec::new();
        };
        let senders = agent.image_senders(image).await;
        let peer = |sender: ImageSender| match node_client_config(&self.identity, sender.node) {
            Ok(tls) => Some(Peer {
                address: SocketAddr::new(sender.addr, IMAGE_PORT),
                tls: Arc::new(tls),
                at_once: sender.at_once,
            }),
            Err(error) => {
                tracing::warn!(error = chain(&error), "cannot ask other nodes for an image");
                None
            }
        };
        senders.into_iter().filter_map(peer).collect()
    }

    /// Returns whether this node has an image, and its index has no better platform for this node.
    fn is_ready(&self, image: &str) -> bool {
        self.check(image).is_ok() && !self.engine.images().lists_better_for_host(image)
    }

    /// Fails unless this node has an image with the files of all its layers.
    pub(crate) fn check(&self, image: &str) -> Result<(), Failure> {
        let found = self.engine.images().resolve(image)?;
        let layers = self.engine.images().layers();
        if found.layers.iter().any(|layer| layers.is_lost(layer)) {
            let text = format!("No such image: {image} has lost layers");
            return Err(Failure::not_found(text));
        }
        Ok(())
    }

    async fn pull(&self, request: PullRequest) -> Result<(), Failure> {
        let request = PullRequest {
            is_for_task: true,
            ..request
        };
        self.engine.registry().pull_quietly(request).await
    }
}

/// The logins that a manager on this node gives to other nodes for their tasks.
pub struct HelperLogins(pub Registry);

impl FindLogin for HelperLogins {
    fn find_login<'a>(&'a self, image: &'a str) -> BoxFuture<'a, Option<String>> {
        self.0.helper_login(image).boxed()
    }
}

impl FindPeers for Pulls {
    fn find_peers<'a>(&'a self, image: &'a str) -> BoxFuture<'a, Vec<Peer>> {
        self.peers(image).boxed()
    }
}
