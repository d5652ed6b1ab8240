//! The registry as a service: it listens, reads new certificates and deletes unneeded content. `shoal
//! registry` runs it alone, and the daemon runs it if its configuration file has the key `registry`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, ensure};
use arc_swap::ArcSwap;
use clap::Args;
use futures::future::select_all;
use rustix::net::sockopt;
use rustls::ServerConfig;
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use shoal_engine::image::content::ContentStore;
use shoal_engine::registry::RegistryOptions;
use shoal_kit::clock::SystemClock;
use shoal_registry_server::{AccessFiles, CacheOptions, Server, ServerOptions};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::cluster::is_cluster;
use super::listen::{self, Listen};
use crate::daemon::{TlsFiles, size};

/// Interval at which new certificates are read.
const REST: Duration = Duration::from_secs(60);

/// Number of these intervals after which unneeded content is deleted. After deletions by clients, the next
/// interval counts.
const COLLECTION: u32 = 60;

/// Time limit for a TLS handshake.
const HANDSHAKE: Duration = Duration::from_secs(10);

/// Time after which a connection ends whose client does not read.
const STALLED: Duration = Duration::from_secs(60);

/// Time that running requests get to complete after a signal to stop.
const FAREWELL: Duration = Duration::from_secs(10);

/// Options of the registry, as flags of `shoal registry` and as keys below `registry` in `daemon.json`.
#[derive(Debug, Clone, Default, Args, Deserialize)]
#[serde(
    rename_all = "kebab-case",
    deny_unknown_fields,
    default,
    expecting = "an object with options such as \"listen\""
)]
pub(crate) struct RegistryConfig {
    /// Host and port. Without a host, such as ':5000', all addresses of this machine
    #[arg(long, value_name = "ADDRESS", default_value_t)]
    #[serde(deserialize_with = "address_in_file")]
    pub(crate) listen: Listen,
    /// Certificate of the registry with its chain, as PEM
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    pub(super) tls_cert: Option<PathBuf>,
    /// Private key of the certificate, as PEM
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    pub(super) tls_key: Option<PathBuf>,
    /// Users and passwords, as 'htpasswd -B' writes them
    #[arg(long, value_name = "FILE")]
    pub(super) users: Option<PathBuf>,
    /// Rights of the users. By default, each user may do everything
    #[arg(long, value_name = "FILE", requires = "users")]
    pub(super) rights: Option<PathBuf>,
    /// Maximum size of all images, such as 500g
    #[arg(long, value_name = "SIZE", value_parser = size)]
    #[serde(deserialize_with = "size_in_file")]
    pub(super) quota: Option<i64>,
    /// Delete images that have had no tag for this number of days
    #[arg(long, value_name = "DAYS")]
    pub(super) untagged_days: Option<u32>,
    /// Keep copies of the images of another registry, such as docker.io. Can be repeated. Clients
    /// that name no registry get images of the first one
    #[arg(long, value_name = "REGISTRY")]
    pub(super) cache_of: Vec<String>,
    /// Program that knows the credentials for another registry: 'docker-credential-NAME'. Can be repeated
    #[arg(long, value_name = "REGISTRY=NAME")]
    pub(super) credential_helper: Vec<String>,
    /// Accept clients from other machines without passwords or without TLS
    #[arg(long)]
    pub(super) insecure: bool,
}

/// Reads an address from a configuration file.
fn address_in_file<'de, D: Deserializer<'de>>(source: D) -> Result<Listen, D::Error> {
    let text = String::deserialize(source)?;
    let invalid = |reason| serde::de::Error::custom(format!("listen: {reason}"));
    text.parse().map_err(invalid)
}

/// Reads a size from a configuration file: a number of bytes, or a text such as `500g`.
fn size_in_file<'de, D: Deserializer<'de>>(source: D) -> Result<Option<i64>, D::Error> {
    match Value::deserialize(source)? {
        Value::Null => Ok(None),
        Value::String(text) => size(&text).map(Some).map_err(serde::de::Error::custom),
        other => other.as_i64().map(Some).ok_or_else(|| {
            serde::de::Error::custom(format!("invalid size {other}: use a text such as \"500g\""))
        }),
    }
}

impl RegistryConfig {
    /// Reads the value of `registry` in a configuration file.
    pub(crate) fn read(value: &Value) -> anyhow::Result<Self> {
        let config = Self::deserialize(value).context("invalid value for registry")?;
        config.check()?;
        Ok(config)
    }

    fn check(&self) -> anyhow::Result<()> {
        ensure!(
            self.tls_cert.is_some() == self.tls_key.is_some(),
            "the registry needs both tls-cert and tls-key, or none of them"
        );
        ensure!(
            self.rights.is_none() || self.users.is_some(),
            "the rights of the registry need a file with users"
        );
        helpers(&self.credential_helper)?;
        self.check_safety(self.listen.is_local().unwrap_or(true))
    }

    /// Fails if other machines could read and write images without a password. `is_local` tells whether only
    /// this machine can connect.
    fn check_safety(&self, is_local: bool) -> anyhow::Result<()> {
        let is_safe = self.tls_cert.is_some() && self.users.is_some();
        ensure!(
            is_local || is_safe || self.insecure,
            "refusing to serve images to other machines without TLS and passwords: set tls-cert, \
             tls-key and users, or insecure"
        );
        Ok(())
    }

    /// Lets relative paths begin in the folder of the configuration file that has them.
    pub(crate) fn begin_paths_in(&mut self, folder: &Path) {
        let paths = [
            &mut self.tls_cert,
            &mut self.tls_key,
            &mut self.users,
            &mut self.rights,
        ];
        for path in paths.into_iter().flatten() {
            if !is_cluster(path) {
                *path = folder.join(&*path);
            }
        }
    }

    /// Checks the content of all files that the options name.
    ///
    /// # Errors
    /// Names the file that is missing or invalid, and the reason.
    pub(crate) fn check_files(&self) -> anyhow::Result<()> {
        if let Some(files) = self.tls_files() {
            files.server_config()?;
        }
        // The users and rights of the cluster arrive after the start of the daemon.
        let AccessFiles { users, rights } = self.access_files();
        Server::check_access(AccessFiles {
            users: users.filter(|path| !is_cluster(path)),
            rights: rights.filter(|path| !is_cluster(path)),
        })?;
        Ok(())
    }

    fn tls_files(&self) -> Option<TlsFiles> {
        Some(TlsFiles {
            authority: None,
            certificate: self.tls_cert.clone()?,
            key: self.tls_key.clone()?,
        })
    }

    fn access_files(&self) -> AccessFiles {
        AccessFiles {
            users: self.users.clone(),
            rights: self.rights.clone(),
        }
    }

    /// Opens the registry with its images in the folder `root`, and begins to listen.
    pub(crate) async fn open(self, root: PathBuf) -> anyhow::Result<Service> {
        self.check()?;
        let addresses = self.listen.addresses().await?;
        self.check_safety(addresses.iter().all(|address| address.ip().is_loopback()))?;
        let tls = match self.tls_files() {
            Some(files) => {
                let config = ArcSwap::new(files.server_config()?);
                Some(Arc::new(Tls { files, config }))
            }
            None => None,
        };
        let options = ServerOptions {
            root,
            access: self.access_files(),
            quota: self.quota.and_then(|quota| u64::try_from(quota).ok()),
            cache: CacheOptions {
                registries: upstreams(self.cache_of)?,
                client: RegistryOptions {
                    credential_helpers: helpers(&self.credential_helper)?,
                    ..client_options()
                },
            },
            untagged_life: self
                .untagged_days
                .map(|days| Duration::from_secs(u64::from(days) * 24 * 3600)),
            clock: Arc::new(SystemClock),
        };
        let server = tokio::task::spawn_blocking(move || Server::open(options)).await??;
        let listeners = listen::bind(&addresses).await?;
        let scheme = if tls.is_some() { "https" } else { "http" };
        for listener in &listeners {
            tracing::info!("serving images on {scheme}://{}", listener.local_addr()?);
        }
        Ok(Service {
            server,
            listeners,
            tls,
            images: None,
        })
    }
}

/// Certificates that are read again when their files change.
struct Tls {
    files: TlsFiles,
    config: ArcSwap<ServerConfig>,
}

impl Tls {
    fn modified(&self) -> Option<SystemTime> {
        let files = [&self.files.certificate, &self.files.key];
        let times = files.map(|path| std::fs::metadata(path).ok()?.modified().ok());
        times.into_iter().flatten().max()
    }

    fn reload(&self) {
        match self.files.server_config() {
            Ok(config) => self.config.store(config),
            Err(error) => {
                let error = format!("{error:#}");
                tracing::error!(error, "keeping the old certificate");
            }
        }
    }
}

/// Parses the option `credential-helper`.
fn helpers(options: &[String]) -> anyhow::Result<BTreeMap<String, String>> {
    let pair = |option: &String| {
        let (registry, name) = option.split_once('=')?;
        let is_whole = !registry.is_empty() && !name.is_empty();
        is_whole.then(|| (registry.to_owned(), name.to_owned()))
    };
    let parsed = options.iter().map(|option| {
        pair(option).with_context(|| {
            format!("invalid credential-helper {option:?}: expected REGISTRY=NAME")
        })
    });
    parsed.collect()
}

/// Refuses URLs and paths as values of `--cache-of`, with which every request would fail.
fn upstreams(names: Vec<String>) -> anyhow::Result<Vec<String>> {
    if let Some(wrong) = names.iter().find(|name| name.contains('/')) {
        anyhow::bail!("invalid --cache-of {wrong}: expected HOST or HOST:PORT, such as docker.io");
    }
    Ok(names)
}

/// Returns how this registry reaches others: through the proxy in the environment, and on loopback also
/// without TLS.
fn client_options() -> RegistryOptions {
    let variable = |name: &str| {
        let upper = std::env::var(name.to_uppercase());
        upper.or_else(|_| std::env::var(name)).unwrap_or_default()
    };
    let loopback = ["127.0.0.0/8", "::1/128"].map(|subnet| subnet.parse().ok());
    RegistryOptions {
        insecure_subnets: loopback.into_iter().flatten().collect(),
        http_proxy: variable("http_proxy"),
        https_proxy: variable("https_proxy"),
        no_proxy: variable("no_proxy"),
        ..RegistryOptions::default()
    }
}

/// A registry that listens.
pub(crate) struct Service {
    server: Server,
    listeners: Vec<TcpListener>,
    tls: Option<Arc<Tls>>,
    /// Content of the node's images, which shares files with the registry.
    images: Option<Arc<ContentStore>>,
}

impl Service {
    /// Lets content that both the node and the registry have occupy the disk only once.
    pub(crate) fn share_with(&mut self, images: Arc<ContentStore>) {
        self.images = Some(images);
    }

    /// Serves clients until `stop` is cancelled.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let tracker = TaskTracker::new();
        let maintenance = maintain(
            self.server.clone(),
            self.tls.clone(),
            self.images,
            stop.clone(),
        );
        tracker.spawn(maintenance);
        let serving = TaskTracker::new();
        loop {
            let (stream, client) = tokio::select! {
                () = stop.cancelled() => break,
                accepted = accept(&self.listeners) => match accepted {
                    Ok(accepted) => accepted,
                    Err(error) => {
                        tracing::warn!(%error, "cannot accept a connection");
                        tokio::time::sleep(Duration::from_millis(100)).await;
                        continue;
                    }
                },
            };
            serving.spawn(connection(
                self.server.clone(),
                self.tls.clone(),
                stream,
                client,
                stop.clone(),
            ));
        }
        drop(self.listeners);
        tracker.close();
        serving.close();
        let end = async {
            serving.wait().await;
            tracker.wait().await;
        };
        // A client may be slow, and a deletion of unneeded content may take long.
        drop(timeout(FAREWELL, end).await);
    }
}

/// Returns the next connection of any listener.
async fn accept(listeners: &[TcpListener]) -> std::io::Result<(TcpStream, SocketAddr)> {
    let waiting = listeners.iter().map(|listener| Box::pin(listener.accept()));
    select_all(waiting).await.0
}

async fn connection(
    server: Server,
    tls: Option<Arc<Tls>>,
    stream: TcpStream,
    client: SocketAddr,
    stop: CancellationToken,
) {
    // Small answers must not wait for more data, and clients that no longer read must not occupy the
    // registry.
    let limit = u32::try_from(STALLED.as_millis()).unwrap_or(u32::MAX);
    let set = stream.set_nodelay(true);
    let set = set.and(sockopt::set_tcp_user_timeout(&stream, limit).map_err(Into::into));
    if let Err(error) = set {
        tracing::debug!(%client, %error, "cannot set socket options");
    }
    let Some(tls) = tls else {
        return server.serve(stream, client, "http", stop).await;
    };
    let acceptor = TlsAcceptor::from(tls.config.load_full());
    match timeout(HANDSHAKE, acceptor.accept(stream)).await {
        Ok(Ok(stream)) => server.serve(stream, client, "https", stop).await,
        Ok(Err(error)) => tracing::info!(%client, %error, "the TLS handshake has failed"),
        Err(_) => tracing::info!(%client, "the TLS handshake took too long"),
    }
}

/// Deletes unneeded content, shares files and reads new certificates until `stop` is cancelled.
async fn maintain(
    server: Server,
    tls: Option<Arc<Tls>>,
    images: Option<Arc<ContentStore>>,
    stop: CancellationToken,
) {
    let mut known = tls.as_ref().and_then(|tls| tls.modified());
    for round in 0u32.. {
        if round % COLLECTION == 0 || server.has_deletions() {
            server.collect().await;
        }
        if let Some(images) = &images {
            server.share_with(images, &stop).await;
        }
        if let Some(tls) = &tls {
            let now = tls.modified();
            if now != known {
                known = now;
                tls.reload();
            }
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(REST) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Writes the files of a registry with passwords and TLS. Returns its options.
    fn write_files(folder: &Path) -> Value {
        let key = rcgen::KeyPair::generate().expect("key");
        let params = rcgen::CertificateParams::new(vec!["registry".to_owned()]).expect("names");
        let certificate = params.self_signed(&key).expect("certificate").pem();
        let hash = "$2y$05$abcdefghijklmnopqrstuu8xaCxxL82bnl.UY74PMksDxIJShppPC";
        let files = [
            ("tls-cert", certificate),
            ("tls-key", key.serialize_pem()),
            ("users", format!("anna:{hash}\n")),
            ("rights", "anna push team/**\n".to_owned()),
        ];
        let options = files.into_iter().map(|(option, text)| {
            let path = folder.join(option);
            std::fs::write(&path, text).expect("write");
            (option.to_owned(), json!(path))
        });
        Value::Object(options.collect())
    }

    #[test]
    fn errors_name_the_invalid_file_and_the_reason() {
        let folder = tempfile::tempdir().expect("folder");
        let options = write_files(folder.path());
        let check = || {
            let checked = RegistryConfig::read(&options).and_then(|config| config.check_files());
            checked.map_err(|error| format!("{error:#}"))
        };
        assert_eq!(check(), Ok(()));
        for (option, wrong, reason) in [
            ("tls-cert", "nothing", "no certificate in"),
            ("tls-key", "nothing", "the file has none"),
            ("users", "anna:plain", "htpasswd -B"),
            ("rights", "anna push", "expected USER ACTION REPOSITORIES"),
        ] {
            let path = folder.path().join(option);
            let whole = std::fs::read(&path).expect("read");
            std::fs::write(&path, wrong).expect("write");
            let said = check().expect_err(option);
            let name = path.display().to_string();
            assert!(said.contains(&name) && said.contains(reason), "{said}");

            std::fs::remove_file(&path).expect("remove");
            let said = check().expect_err(option);
            assert!(
                said.contains(&name) && said.contains("No such file"),
                "{said}"
            );
            std::fs::write(&path, whole).expect("write");
        }
        assert_eq!(check(), Ok(()));
    }

    #[test]
    fn invalid_credential_helpers_are_refused() {
        let options = json!({ "credential-helper": ["reg.test"] });
        let said = RegistryConfig::read(&options)
            .expect_err("accepted")
            .to_string();
        assert!(said.contains("expected REGISTRY=NAME"), "{said}");
    }

    #[test]
    fn the_original_of_a_cache_is_no_url() {
        assert!(upstreams(vec!["reg.test:5000".to_owned()]).is_ok());
        assert!(upstreams(vec!["https://reg.test".to_owned()]).is_err());
    }
}
