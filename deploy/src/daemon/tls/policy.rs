//! The settings of TLS for each connection to the API.
//!
//! ## Design notes
//! The settings follow from the manager's store at the time of the connection, and the listener for users issues its
//! certificate anew for each handshake. So nothing has to be renewed, no key lies on the disk, and a promotion, an
//! unlock, a restore or a new address needs no step here.
//!
//! The certificate has whichever DNS name the client asks for. Only users trust its authority, and they need proof
//! that they have reached a manager of their cluster, under any name.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::{Arc, OnceLock};

use rustls::ServerConfig;
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::CertificateDer;
use shoal_api::{NodeControl as _, TlsClient, TlsPolicy};
use shoal_manager::ca::users::UserSigner;
use shoal_node::Node;

use super::TlsFiles;
use super::clients::{Clients, Verifier, classify};

/// The daemon opens its sockets before its node, and fills this cell before it accepts connections.
pub(crate) type NodeCell = Arc<OnceLock<Node>>;

#[derive(Debug)]
pub(crate) struct Policy {
    node: NodeCell,
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    /// `--tls`: clients need no certificate.
    Open(Arc<ServerConfig>),
    /// `--tlsverify`: accepts operators and users.
    Verifying {
        identity: Arc<dyn ResolvesServerCert>,
        operators: Verifier,
    },
    /// `--users-addr`: accepts only users.
    Users { advertised_host: Option<String> },
}

impl Policy {
    pub(crate) fn of_files(files: &TlsFiles, node: NodeCell) -> anyhow::Result<Self> {
        let config = files.server_config()?;
        let kind = match &files.authority {
            None => Kind::Open(config),
            Some(authority) => Kind::Verifying {
                identity: Arc::clone(&config.cert_resolver),
                operators: super::verifier(authority)?,
            },
        };
        Ok(Self { node, kind })
    }

    pub(crate) fn for_users(advertised_host: Option<String>, node: NodeCell) -> Self {
        let kind = Kind::Users { advertised_host };
        Self { node, kind }
    }

    fn config_with(
        &self,
        signer: Option<UserSigner>,
        addresses: &[IpAddr],
    ) -> anyhow::Result<Arc<ServerConfig>> {
        let users = signer.as_ref().map(|signer| &signer.ca);

        let mut config = match &self.kind {
            Kind::Open(config) => return Ok(Arc::clone(config)),
            Kind::Verifying {
                identity,
                operators,
            } => {
                let clients = Clients::new(users, Some(Arc::clone(operators)))?;
                super::config(Arc::new(clients), Arc::clone(identity))?
            }
            Kind::Users { advertised_host } => {
                let clients = Clients::new(users, None)?;
                let names = addresses.iter().map(IpAddr::to_string);
                let names = names.chain(advertised_host.clone()).collect();
                super::config(Arc::new(clients), Arc::new(FreshIdentity { signer, names }))?
            }
        };

        // The next connection has other settings, so it could not resume a session.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }
}

impl TlsPolicy for Policy {
    fn config(&self, local: IpAddr) -> Option<Arc<ServerConfig>> {
        let node = self.node.get()?;
        let signer = node.manager().and_then(|manager| manager.user_signer());

        // A client does not say which IP address it has dialled. It is the advertised one behind NAT, and loopback
        // through a tunnel.
        let mut addresses = vec![
            local,
            Ipv4Addr::LOCALHOST.into(),
            Ipv6Addr::LOCALHOST.into(),
        ];
        addresses.extend(node.status().node_addr);

        self.config_with(signer, &addresses)
            .inspect_err(|error| tracing::warn!("cannot set up TLS for a client: {error:#}"))
            .ok()
    }

    fn client(&self, chain: &[CertificateDer<'_>]) -> Option<TlsClient> {
        match self.kind {
            Kind::Open(_) => Some(TlsClient::Anonymous),
            Kind::Verifying { .. } | Kind::Users { .. } => classify(chain.first()?),
        }
    }
}

/// The daemon's certificate for one handshake with a user.
#[derive(Debug)]
struct FreshIdentity {
    /// `None` unless the node is an unlocked manager of a cluster with users. The client then gets the alert
    /// "access denied".
    signer: Option<UserSigner>,
    names: Vec<String>,
}

impl ResolvesServerCert for FreshIdentity {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let names = match hello.server_name() {
            Some(name) => vec![name.to_owned()],
            None => self.names.clone(),
        };

        issue(self.signer.as_ref()?, names)
            .inspect_err(|error| tracing::warn!("cannot issue the API's certificate: {error:#}"))
            .ok()
    }
}

fn issue(signer: &UserSigner, names: Vec<String>) -> anyhow::Result<Arc<CertifiedKey>> {
    let (certificate, key) = signer.server(names)?;
    let provider = shoal_kit::tls::provider();
    Ok(Arc::new(CertifiedKey::from_der(
        vec![certificate],
        key,
        &provider,
    )?))
}

#[cfg(test)]
mod tests;
