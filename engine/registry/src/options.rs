//! Options of the registry client.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;

/// Options of the registry client. The daemon can replace them while it runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryOptions {
    /// URLs of the mirrors of Docker Hub, such as `https://mirror.example/`.
    pub mirrors: Vec<String>,
    /// Names of registries, with a port if they have one, that may lack valid TLS.
    pub insecure_hosts: Vec<String>,
    /// Subnets of registries that may lack valid TLS. The daemon always includes loopback.
    pub insecure_subnets: Vec<IpNet>,
    /// Folders with certificates per registry, in the layout that dockerd reads: `HOST/*.crt`,
    /// `HOST/*.cert` and `HOST/*.key`. The client reads them anew for each operation.
    pub certificates: Vec<PathBuf>,
    /// Programs that know the credentials for registries, by the address of the registry: the `NAME` of
    /// `docker-credential-NAME`, or a path. They count for operations without other credentials.
    pub credential_helpers: BTreeMap<String, String>,
    /// Whether other nodes may get the logins of these programs for their tasks.
    pub shares_helper_logins: bool,
    /// URL of the proxy for HTTP; empty without a proxy.
    pub http_proxy: String,
    /// URL of the proxy for HTTPS; empty without a proxy.
    pub https_proxy: String,
    /// Comma-separated hosts to connect to without a proxy.
    pub no_proxy: String,
    /// Maximum number of layers that the daemon downloads at the same time.
    pub max_downloads: usize,
    /// Maximum number of layers that the daemon uploads at the same time.
    pub max_uploads: usize,
    /// Maximum number of attempts to transfer a layer.
    pub max_attempts: usize,
    /// Maximum number of bytes per second that this node sends to other nodes of the cluster for images;
    /// `None` for no limit.
    pub send_rate: Option<u64>,
    /// Value of the header `User-Agent`.
    pub user_agent: String,
    /// Whether to keep the packed layers of pulled images. Otherwise they are loaded again when a push, an
    /// archive or another node needs them.
    pub keep_packed: bool,
    /// Time in which all packed content is checked once; `None` for no checks.
    pub check_period: Option<Duration>,
}

impl Default for RegistryOptions {
    fn default() -> Self {
        Self {
            mirrors: Vec::new(),
            insecure_hosts: Vec::new(),
            insecure_subnets: Vec::new(),
            certificates: vec![PathBuf::from("/etc/docker/certs.d")],
            credential_helpers: BTreeMap::new(),
            shares_helper_logins: false,
            http_proxy: String::new(),
            https_proxy: String::new(),
            no_proxy: String::new(),
            max_downloads: 3,
            max_uploads: 5,
            max_attempts: 5,
            send_rate: None,
            user_agent: format!("shoal/{}", env!("CARGO_PKG_VERSION")),
            keep_packed: true,
            check_period: None,
        }
    }
}
