//! [`Registry`], which pulls and pushes images for the engine.

use std::sync::{Arc, Weak};

use arc_swap::{ArcSwap, ArcSwapOption};
use futures::StreamExt;
use shoal_image::oci::platform::Platform;
use shoal_image::reference::Reference;
use shoal_image::{Digest, ImageStore, ImportRequest, ProgressStream};
use shoal_proto::error::Failure;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::artifact::{self, Artifact, ArtifactUpload};
use crate::auth::Tokens;
use crate::credentials::{Credentials, registry_of};
use crate::endpoint::{DOCKER_HUB, client};
use crate::helper::helper_for;
use crate::layers::{Layers, Transfer};
use crate::operation::Operation;
use crate::options::RegistryOptions;
use crate::peers::offers::{Offers, Search};
use crate::peers::pace::Pace;
use crate::peers::{FindPeers, Peer, PeerGuard, serve};
use crate::platform_list::{self, ListRequest};
use crate::proxy::Proxies;
use crate::remote::{FindRequest, Located};
use crate::restore::{Restored, restore_images};
use crate::search::{SearchRequest, SearchResult};
use crate::verify::{VerifyRequest, verify};
use crate::{helper, own, pull, push, remote, scrub, search, web};

/// Maximum number of redirects of a download that is no image.
const MAX_REDIRECTS: usize = 10;

/// An image to pull.
#[derive(Debug, Clone, Default)]
pub struct PullRequest {
    /// Name of the image, with or without a tag or digest.
    pub name: String,
    /// Tag or digest, which replaces that of `name`; empty for the one in `name`, or `latest`.
    pub tag: String,
    /// Whether to pull all tags of the repository. Otherwise, a missing tag means `latest`.
    pub all_tags: bool,
    /// Platform of the image; `None` selects this host's.
    pub platform: Option<Platform>,
    pub credentials: Credentials,
    /// Nodes of the cluster to ask instead of the registry, in this order; empty for the registry.
    pub peers: Vec<Peer>,
    /// Whether a task needs the image. A tag before a digest is not stored then, so that the image is
    /// dangling after the task.
    pub is_for_task: bool,
}

/// An image to push.
#[derive(Debug, Clone, Default)]
pub struct PushRequest {
    /// Name of the image without a tag.
    pub name: String,
    /// Tag to push; empty for all tags of the repository.
    pub tag: String,
    /// Digest of the manifest to push without a tag; `None` pushes tags.
    pub digest: Option<shoal_image::Digest>,
    /// Content to push under the name, which may belong to another image by now; `None` pushes the named image.
    pub content: Option<Arc<shoal_image::store::packed::PackedImage>>,
    /// Platform to push of an image for several platforms; `None` pushes all that are stored.
    pub platform: Option<Platform>,
    pub credentials: Credentials,
    /// Whether the registry may lack valid TLS, whatever the options of this node say.
    pub is_insecure: bool,
}

/// Result of a successful login.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Login {
    pub status: String,
    /// Token that clients store instead of the password; empty if the registry issues none.
    pub identity_token: String,
}

/// What a registry says of an image without a pull.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Distribution {
    pub descriptor: shoal_image::oci::Descriptor,
    pub platforms: Vec<Platform>,
    /// The manifest or index as the registry has it.
    pub manifest: Vec<u8>,
}

/// Options, and the limits that follow from them.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) options: RegistryOptions,
    pub(crate) downloads: Transfer,
    pub(crate) uploads: Transfer,
}

impl Settings {
    fn new(options: RegistryOptions) -> Self {
        let transfer = |permits: usize| Transfer {
            permits: Arc::new(Semaphore::new(permits.clamp(1, 1000))),
            attempts: options.max_attempts.max(1),
        };
        Self {
            downloads: transfer(options.max_downloads),
            uploads: transfer(options.max_uploads),
            options,
        }
    }
}

/// What all operations share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) images: ImageStore,
    pub(crate) settings: ArcSwap<Settings>,
    pub(crate) tokens: Arc<Tokens>,
    pub(crate) layers: Layers,
    pub(crate) offers: Arc<Offers>,
    pub(crate) pace: Arc<Pace>,
    /// Held while a list of signatures in a registry is read and written back.
    pub(crate) signing: tokio::sync::Mutex<()>,
    /// Finds other nodes while this node is in a cluster.
    pub(crate) peers: ArcSwapOption<Weak<dyn FindPeers>>,
}

/// Pulls and pushes images. Clones are cheap and share tokens and transfers.
#[derive(Debug, Clone)]
pub struct Registry(pub(crate) Arc<Shared>);

impl Registry {
    /// Creates the client for the images of this node.
    pub fn new(images: ImageStore, options: RegistryOptions) -> Self {
        images.set_keep_packed(options.keep_packed);
        Self(Arc::new(Shared {
            layers: Layers::new(images.clone()),
            images,
            settings: ArcSwap::from_pointee(Settings::new(options)),
            tokens: Arc::default(),
            offers: Arc::default(),
            pace: Arc::default(),
            signing: tokio::sync::Mutex::default(),
            peers: ArcSwapOption::empty(),
        }))
    }

    /// Replaces the options. Running operations continue with the old ones.
    pub fn configure(&self, options: RegistryOptions) {
        if self.0.settings.load().options != options {
            self.0.images.set_keep_packed(options.keep_packed);
            self.0.settings.store(Arc::new(Settings::new(options)));
        }
    }

    /// Returns whether a program on this node knows the credentials for the registry of an image.
    pub fn has_helper(&self, image: &str) -> bool {
        let settings = self.0.settings.load();
        let image = Reference::parse(image);
        image.is_ok_and(|image| helper_for(&settings.options, image.domain()).is_some())
    }

    /// Returns new credentials for the registry of an image as the header `X-Registry-Auth`, if a program on
    /// this node knows them and the node may share them.
    pub async fn helper_login(&self, image: &str) -> Option<String> {
        let settings = self.0.settings.load_full();
        if !settings.options.shares_helper_logins {
            return None;
        }

        let image = Reference::parse(image).ok()?;
        let found = helper::ask(&settings.options, image.domain()).await;
        let account = found
            .inspect_err(|reason| {
                let registry = image.domain();
                tracing::warn!(
                    registry,
                    reason,
                    "cannot renew the credentials of a service"
                );
            })
            .ok()?;
        (!account.is_anonymous()).then(|| account.header(image.domain()))
    }

    /// Starts to pull an image. Returns as soon as the registry has answered with the image's
    /// manifest; the stream reports the rest. Dropping the stream stops the pull.
    ///
    /// # Errors
    /// Fails if the name is invalid, or the registry cannot be reached or has no such image.
    pub async fn pull(&self, request: PullRequest) -> Result<ProgressStream, Failure> {
        pull::pull(Arc::clone(&self.0), request).await
    }

    /// Pulls an image to the end, for callers that show no progress.
    ///
    /// # Errors
    /// Fails like [`Self::pull`], and if a layer cannot be fetched or stored.
    pub async fn pull_quietly(&self, request: PullRequest) -> Result<(), Failure> {
        let mut messages = self.pull(request).await?;
        while let Some(message) = messages.next().await {
            if let Some(error) = message.error {
                return Err(Failure::unavailable(error));
            }
        }
        Ok(())
    }

    /// Finds an image without a pull, with its configuration.
    ///
    /// # Errors
    /// Fails if the name is invalid, or the registry cannot be reached or has no such image.
    pub async fn find(&self, request: FindRequest) -> Result<Located, Failure> {
        remote::locate(Arc::clone(&self.0), request).await
    }

    /// Finds a manifest or an index that need not describe an image, such as the cache of a build. The registry may
    /// lack valid TLS if `is_insecure`, or if the options of this node allow it.
    ///
    /// # Errors
    /// Fails if the registry cannot be reached or has no such manifest.
    pub async fn artifact(
        &self,
        name: &Reference,
        credentials: Credentials,
        is_insecure: bool,
    ) -> Result<Artifact, Failure> {
        artifact::find(Arc::clone(&self.0), name, credentials, is_insecure).await
    }

    /// Prepares to store contents that are no image under a name. `is_insecure` is as for [`Self::artifact`].
    ///
    /// # Errors
    /// Fails if the registry's name, a proxy or a certificate is invalid.
    pub async fn upload_artifact(
        &self,
        name: Reference,
        credentials: Credentials,
        is_insecure: bool,
    ) -> Result<ArtifactUpload, Failure> {
        artifact::upload(Arc::clone(&self.0), name, credentials, is_insecure).await
    }

    /// Returns an HTTP client for other servers, with the proxies and the certificate authorities that count
    /// for registries. It follows redirects, but sends credentials to no other server.
    ///
    /// # Errors
    /// Fails if a proxy is invalid.
    pub fn web_client(&self) -> Result<reqwest::Client, Failure> {
        self.web_client_with(reqwest::redirect::Policy::limited(MAX_REDIRECTS))
    }

    /// Returns a client as [`Self::web_client`] does, for which a redirect is an answer like any other.
    pub fn web_client_without_redirects(&self) -> Result<reqwest::Client, Failure> {
        self.web_client_with(reqwest::redirect::Policy::none())
    }

    fn web_client_with(
        &self,
        redirects: reqwest::redirect::Policy,
    ) -> Result<reqwest::Client, Failure> {
        client(
            &self.0.settings.load().options,
            "",
            &Default::default(),
            false,
            redirects,
        )
    }

    /// Returns the environment variables that tell a program such as `git` the daemon's proxies.
    pub fn proxy_variables(&self) -> Vec<(String, String)> {
        Proxies::of(&self.0.settings.load().options).into_variables()
    }

    /// Returns the certificate authorities of the host as PEM, for a program in a container. The first call blocks.
    pub fn host_authorities(&self) -> String {
        crate::tls::host_authorities_as_pem()
    }

    /// Starts to push an image. Dropping the stream stops the push.
    ///
    /// # Errors
    /// Fails if the name is invalid. Other errors arrive in the stream.
    pub async fn push(&self, request: PushRequest) -> Result<ProgressStream, Failure> {
        push::push(Arc::clone(&self.0), request).await
    }

    /// Starts to push a list of images for several platforms, which are already in the same registry.
    /// Dropping the stream stops the push.
    ///
    /// # Errors
    /// Fails if a name is invalid, or an image belongs to another registry. Other errors arrive in the
    /// stream.
    pub fn push_list(&self, request: ListRequest) -> Result<ProgressStream, Failure> {
        platform_list::push(Arc::clone(&self.0), request)
    }

    /// Starts to create an image from an archive on a web server.
    ///
    /// # Errors
    /// Fails if the address is invalid, or the server does not send the archive. Later errors arrive in
    /// the stream.
    pub async fn import(
        &self,
        address: &str,
        request: ImportRequest,
    ) -> Result<ProgressStream, Failure> {
        let client = self.web_client()?;
        web::import(Arc::clone(&self.0), &client, address, request).await
    }

    /// Checks credentials.
    ///
    /// # Errors
    /// Fails if the registry cannot be reached or refuses the credentials.
    pub async fn login(&self, credentials: Credentials) -> Result<Login, Failure> {
        let domain = match registry_of(&credentials.serveraddress) {
            address if address.is_empty() => DOCKER_HUB.to_owned(),
            address => address,
        };
        let shared = Arc::clone(&self.0);
        let operation = Operation::new(shared, &domain, "", credentials, false).await?;
        let repository = operation.repository()?;
        repository.ping().await?;
        // A registry that also serves clients without a password has not asked for one.
        if repository.auth().offer_password() {
            repository.ping().await?;
        }
        let identity = repository.auth().identity_token(repository.endpoint());
        Ok(Login {
            status: "Login Succeeded".to_owned(),
            identity_token: identity.await.unwrap_or_default(),
        })
    }

    /// Asks a registry, after its mirrors, for the digest and the platforms of an image.
    ///
    /// # Errors
    /// Fails if the registry cannot be reached or has no such image.
    pub async fn distribution(
        &self,
        name: &str,
        credentials: Credentials,
    ) -> Result<Distribution, Failure> {
        crate::describe::distribution(Arc::clone(&self.0), name, credentials, true).await
    }

    /// Does the same as [`Self::distribution`], but asks no mirror.
    ///
    /// # Errors
    /// Fails if the registry cannot be reached or has no such image.
    pub async fn distribution_at_origin(
        &self,
        name: &str,
        credentials: Credentials,
    ) -> Result<Distribution, Failure> {
        crate::describe::distribution(Arc::clone(&self.0), name, credentials, false).await
    }

    /// Returns the digest and the platforms that an image of this node has for the other nodes of the
    /// cluster. Packs the image's layers first if necessary.
    ///
    /// # Errors
    /// Fails if this node does not have the image, or the disk cannot be written.
    pub async fn describe_own(&self, name: &str) -> Result<Distribution, Failure> {
        own::describe(&self.0, name).await
    }

    /// Returns whether this node has the image that a service names by tag and digest, because it was
    /// built or loaded here, or pulled before the image for another platform. From then on, the digest
    /// leads to this image.
    pub async fn recognise(&self, name: &str) -> bool {
        own::recognise(&self.0, name).await
    }

    /// Asks the registry for the digest that the tag of an image has now. Returns `None` if the
    /// registry does not tell it.
    ///
    /// # Errors
    /// Fails if the registry cannot be reached or has no such image.
    pub async fn digest_of(
        &self,
        name: &str,
        credentials: Credentials,
    ) -> Result<Option<Digest>, Failure> {
        crate::describe::digest_of(Arc::clone(&self.0), name, credentials).await
    }

    /// Starts to check images against their digests. Damaged parts are restored from other copies on
    /// this node, from the registry, or from other nodes of the cluster. The stream ends with an error if
    /// an image is still damaged.
    ///
    /// # Errors
    /// Fails if an image does not exist.
    pub fn verify(&self, request: VerifyRequest) -> Result<ProgressStream, Failure> {
        verify(Arc::clone(&self.0), request)
    }

    /// Checks the packed content of all images once in each [`RegistryOptions::check_period`], and repairs
    /// damaged images as [`Self::verify`] does. Ends when `stop` is cancelled.
    pub async fn check_regularly(&self, stop: &CancellationToken) {
        scrub::run(&self.0, stop).await;
    }

    /// Checks and repairs the content that is due now.
    pub async fn check_due(&self, stop: &CancellationToken) {
        scrub::scrub(&self.0, stop).await;
    }

    /// Sets the source of other nodes that have an image. It counts until it is dropped.
    pub fn set_peers(&self, finder: Weak<dyn FindPeers>) {
        self.0.peers.store(Some(Arc::new(finder)));
    }

    /// Searches a registry for images.
    ///
    /// # Errors
    /// Fails if the request is invalid, or if the registry cannot be reached or has no search.
    pub async fn search(&self, request: SearchRequest) -> Result<Vec<SearchResult>, Failure> {
        search::search(Arc::clone(&self.0), request).await
    }

    /// Loads the packed layers of images that this node does not keep, so that `docker save` can write
    /// them. They stay until the result is dropped. Leaves out layers that no registry sends.
    pub async fn restore(
        &self,
        names: &[String],
        platform: Option<&Platform>,
        credentials: &Credentials,
    ) -> Vec<Restored> {
        restore_images(&self.0, names, platform, credentials).await
    }

    /// Offers an image to the other nodes of the cluster if this node has it. Returns whether it does.
    pub fn offer(&self, name: &str) -> bool {
        // The other node can get layers that this one does not keep from the registry itself.
        let can_offer = self.0.images.can_offer(name);
        let Some(reference) = offered(name).filter(|_| can_offer) else {
            return false;
        };
        self.0.offers.add(reference, name);
        true
    }

    /// Begins to look for an image for a task. From now on, other nodes can ask this node for the image
    /// and get what has arrived. Returns `None` if the name is invalid.
    pub fn search_for_task(&self, name: &str) -> Option<Search> {
        offered(name).map(|reference| self.0.offers.search(reference, name))
    }

    /// Answers the requests of another node on a connection until it ends. The caller has verified that
    /// the node belongs to the cluster, and `guard` decides which images the node may load.
    pub async fn serve_peer(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        guard: Arc<dyn PeerGuard>,
    ) {
        serve::serve(Arc::clone(&self.0), stream, guard).await;
    }
}

/// Returns the reference under which an image is offered.
fn offered(name: &str) -> Option<Reference> {
    Reference::parse(name).ok().map(Reference::for_lookup)
}
