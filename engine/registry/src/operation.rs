//! A pull, a push or another operation on one repository.

use std::sync::Arc;

use shoal_image::reference::Reference;
use shoal_proto::error::Failure;

use crate::auth::Auth;
use crate::client::Repository;
use crate::credentials::{Account, Credentials};
use crate::endpoint::endpoints;
use crate::helper;
use crate::layers::{Sources, Transfer};
use crate::options::RegistryOptions;
use crate::peers::Peer;
use crate::registry::Shared;

/// Maximum number of requests to another node while the image is still arriving there.
const PEER_ATTEMPTS: usize = 12;
/// These attempts take two seconds. A deployment asks once for each service.
const BRIEF_ATTEMPTS: usize = 3;

/// What an operation needs: the repository at all servers that have it, and the limits of its
/// transfers.
#[derive(Debug)]
pub(crate) struct Operation {
    pub(crate) shared: Arc<Shared>,
    /// The repository at each mirror, and last at the registry itself; or at other nodes.
    pub(crate) repositories: Vec<Arc<Repository>>,
    pub(crate) downloads: Transfer,
    pub(crate) uploads: Transfer,
    /// Number of servers, from the first, that send layers at the same time. Mirrors and registries do so only
    /// one after the other.
    at_once: usize,
    /// Reason why credentials were not sent, for messages.
    unsent: Option<String>,
}

impl Operation {
    /// Prepares an operation on the repository `path` of the registry `domain`.
    pub(crate) async fn new(
        shared: Arc<Shared>,
        domain: &str,
        path: &str,
        credentials: Credentials,
        with_mirrors: bool,
    ) -> Result<Self, Failure> {
        let options = shared.settings.load_full().options.clone();
        Self::with_options(shared, &options, domain, path, credentials, with_mirrors).await
    }

    /// Prepares an operation like [`Self::new`] on a registry that may lack valid TLS if `is_insecure`, whatever the
    /// options of this node say.
    pub(crate) async fn new_insecure(
        shared: Arc<Shared>,
        name: &Reference,
        credentials: Credentials,
        with_mirrors: bool,
        is_insecure: bool,
    ) -> Result<Self, Failure> {
        let (domain, path) = (name.domain(), name.path());
        let mut options = shared.settings.load_full().options.clone();
        if is_insecure {
            options.insecure_hosts.push(domain.to_owned());
        }
        Self::with_options(shared, &options, domain, path, credentials, with_mirrors).await
    }

    /// Prepares an operation like [`Self::new`], with mirrors, for a client that can go on without the answer.
    pub(crate) async fn brief(
        shared: Arc<Shared>,
        name: &Reference,
        credentials: Credentials,
    ) -> Result<Self, Failure> {
        let (domain, path) = (name.domain(), name.path());
        let mut options = shared.settings.load_full().options.clone();
        options.max_attempts = options.max_attempts.min(BRIEF_ATTEMPTS);
        Self::with_options(shared, &options, domain, path, credentials, true).await
    }

    async fn with_options(
        shared: Arc<Shared>,
        options: &RegistryOptions,
        domain: &str,
        path: &str,
        credentials: Credentials,
        with_mirrors: bool,
    ) -> Result<Self, Failure> {
        if domain == shoal_image::store::sent::DOMAIN {
            return Err(Failure::not_found(format!(
                "{domain}/{path} is in no registry: 'shoal stack deploy' sends such images to a manager"
            )));
        }

        let settings = shared.settings.load_full();
        let mut account = credentials.account_for(domain);
        let owner = credentials.other_owner(domain);
        let mut unsent =
            owner.map(|owner| format!("the given credentials belong to {owner} and were not sent"));
        if account.is_anonymous() {
            match helper::ask(options, domain).await {
                Ok(found) => account = found,
                Err(reason) => {
                    tracing::warn!(registry = domain, reason, "sending no credentials");
                    unsent = Some(format!("no credentials were sent: {reason}"));
                }
            }
        }
        let repositories = endpoints(options, domain, with_mirrors)
            .await?
            .into_iter()
            .map(|endpoint| {
                let auth = Auth::new(Arc::clone(&shared.tokens), endpoint.account(&account));
                let attempts = options.max_attempts;
                Arc::new(Repository::new(endpoint, path, auth, attempts))
            })
            .collect();
        Ok(Self {
            repositories,
            downloads: settings.downloads.clone(),
            uploads: settings.uploads.clone(),
            at_once: 1,
            unsent,
            shared,
        })
    }

    /// Prepares to pull an image from nodes of the cluster. No registry is asked.
    pub(crate) fn with_peers(
        shared: Arc<Shared>,
        image: &Reference,
        peers: &[Peer],
    ) -> Result<Self, Failure> {
        let settings = shared.settings.load_full();
        let repositories = peers.iter().map(|peer| {
            let auth = Auth::new(Arc::clone(&shared.tokens), Account::default());
            let endpoint = peer.endpoint(&image.to_string())?;
            let path = image.path();
            Ok(Arc::new(Repository::new(
                endpoint,
                path,
                auth,
                PEER_ATTEMPTS,
            )))
        });
        Ok(Self {
            repositories: repositories.collect::<Result<_, Failure>>()?,
            downloads: settings.downloads.clone(),
            uploads: settings.uploads.clone(),
            at_once: peers.iter().take_while(|peer| peer.at_once).count(),
            unsent: None,
            shared,
        })
    }

    /// Adds to a failure that the client's credentials were not sent, because this may be its cause.
    pub(crate) fn explain(&self, failure: Failure) -> Failure {
        match &self.unsent {
            Some(reason) => Failure {
                message: format!("{} ({reason})", failure.message),
                ..failure
            },
            None => failure,
        }
    }

    /// Returns the repository at the registry itself.
    pub(crate) fn repository(&self) -> Result<&Arc<Repository>, Failure> {
        let last = self.repositories.last();
        last.ok_or_else(|| Failure::not_found("no registry to ask"))
    }

    /// Returns the servers that are asked what a name means, with their positions.
    pub(crate) fn resolvers(
        &self,
        name: &Reference,
    ) -> impl Iterator<Item = (usize, &Arc<Repository>)> {
        let has_digest = name.digest().is_some();
        let servers = self.repositories.iter().enumerate();
        servers.filter(move |(_, server)| has_digest || !server.endpoint().is_for_digests)
    }

    /// Returns the repository at each server before the last one.
    pub(crate) fn mirrors(&self) -> &[Arc<Repository>] {
        let split = self.repositories.split_last();
        split.map_or(&[], |(_, mirrors)| mirrors)
    }

    /// Returns the servers for the layer at `position` of an image, the first one to ask first.
    pub(crate) fn sources_of_layer(&self, sources: &Sources, position: usize) -> Sources {
        let count = self.at_once.min(sources.len());
        if count < 2 {
            return Arc::clone(sources);
        }
        let (together, others) = sources.split_at(count);
        let (later, first) = together.split_at(position % count);
        [first, later, others].concat().into()
    }

    /// Returns the servers from `position` on, behind the earlier ones that are only asked for digests.
    pub(crate) fn from(&self, position: usize) -> Sources {
        let servers = self.repositories.iter().enumerate();
        let chosen =
            servers.filter(|(at, server)| *at >= position || server.endpoint().is_for_digests);
        chosen.map(|(_, server)| Arc::clone(server)).collect()
    }
}
