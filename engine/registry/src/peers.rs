//! Exchange of images between the nodes of a cluster, without a registry.
//!
//! A node asks other nodes with the requests of the distribution specification, as it asks a mirror.
//! Each request names the image as the task does. `offers.rs` decides what a node sends, and `serve.rs`
//! answers the requests.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use http::HeaderMap;
use reqwest::Url;
use shoal_kit::call_format;
use shoal_proto::error::Failure;
use shoal_proto::level::FIRST_LEVEL;

use crate::endpoint::{Endpoint, Role};

pub(crate) mod offers;
pub(crate) mod pace;
pub(crate) mod serve;

pub use offers::Search;

/// Parameter of a request that names the image.
const IMAGE: &str = "image";

/// Time to wait for a connection to another node.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Finds nodes of the cluster that have an image.
pub trait FindPeers: std::fmt::Debug + Send + Sync {
    fn find_peers<'a>(&'a self, image: &'a str) -> BoxFuture<'a, Vec<Peer>>;
}

/// Decides which images the node at the other end of a connection may load.
pub trait PeerGuard: std::fmt::Debug + Send + Sync {
    /// Returns whether the other node may load an image. `names` are the names by which tasks know the
    /// image. `None` means that this cannot be decided now, and the other node has to ask again.
    fn allows(&self, names: Vec<String>) -> BoxFuture<'_, Option<bool>>;
}

/// Another node that may have an image.
#[derive(Debug, Clone)]
pub struct Peer {
    pub address: SocketAddr,
    /// Settings that prove this node's identity and accept only the other node.
    pub tls: Arc<rustls::ClientConfig>,
    /// Whether to load layers from this node and from the others with this mark at the same time. The nodes
    /// without it are asked only if these fail.
    pub at_once: bool,
}

impl Peer {
    /// Returns the node as a server of the image that a task calls `image`.
    pub(crate) fn endpoint(&self, image: &str) -> Result<Endpoint, Failure> {
        let base = Url::parse(&format!("https://{}/", self.address))
            .map_err(|error| Failure::internal(&error))?;
        let http = reqwest::Client::builder()
            .tls_backend_preconfigured((*self.tls).clone())
            .redirect(reqwest::redirect::Policy::none())
            .referer(false)
            .connect_timeout(CONNECT_TIMEOUT)
            .no_proxy()
            .build()
            .map_err(|error| Failure::internal(&error))?;
        let mut headers = HeaderMap::new();
        call_format::set(&mut headers, FIRST_LEVEL);
        Ok(Endpoint {
            base,
            prefix: "v2/",
            is_for_digests: false,
            insecure: false,
            role: Role::Peer,
            parameter: Some((IMAGE, image.to_owned())),
            headers,
            http,
            proxies: None,
        })
    }
}
