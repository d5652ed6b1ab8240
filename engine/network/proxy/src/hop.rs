//! The encrypted way to a task on another node, through the proxy there.
//!
//! Both sides show the cluster's certificate for the hop in TLS 1.3, and accept only its exact
//! bytes. The caller sends [`VERSION`], the task's id in 16 bytes and the port in two, all
//! big-endian. The other side connects to the task and answers with one byte. After [`CONNECTED`]
//! it copies bytes both ways.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error,
    PeerIncompatible, ServerConfig, SignatureScheme,
};
use shoal_proto::id::TaskId;
use shoal_proto::network::route::KeyPair;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

use crate::early_answer::ReadToEnd;
use crate::target::{ConnectError, connect_far};
use crate::tls::{PairError, parse_pair, provider};

const VERSION: u8 = 1;

const CONNECTED: u8 = 0;
/// The task is not in the other side's table, or that side is at its limits.
const UNAVAILABLE: u8 = 1;
/// The task did not accept the connection.
const REFUSED: u8 = 2;

/// Both ends of the hop, for one certificate.
pub(crate) struct Hop {
    pub(crate) pair: KeyPair,
    connector: TlsConnector,
    acceptor: TlsAcceptor,
}

/// An authenticated connection from another proxy, which waits for the answer.
pub(crate) struct Call {
    pub(crate) task: TaskId,
    pub(crate) port: u16,
    stream: server::TlsStream<TcpStream>,
}

impl Hop {
    pub(crate) fn new(pair: &KeyPair) -> Result<Self, PairError> {
        let key = parse_pair(pair)?;
        let pinned = Arc::new(Pinned {
            certificate: key.end_entity_cert()?.clone().into_owned(),
            algorithms: provider().signature_verification_algorithms,
        });
        let own = Arc::new(SingleCertAndKey::from(key));

        let mut client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(pinned.clone())
            .with_client_cert_resolver(own.clone());
        client.resumption = Resumption::disabled();

        let mut server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(pinned)
            .with_cert_resolver(own);
        server.send_tls13_tickets = 0;

        Ok(Self {
            pair: pair.clone(),
            connector: Arc::new(client).into(),
            acceptor: Arc::new(server).into(),
        })
    }

    /// Returns a stream to the task. After an error, the task has got no byte.
    pub(crate) async fn connect(
        &self,
        proxy: SocketAddr,
        task: TaskId,
        port: u16,
    ) -> Result<client::TlsStream<TcpStream>, ConnectError> {
        let ask = async {
            let name = ServerName::from(proxy.ip());
            let mut stream = self
                .connector
                .connect(name, connect_far(proxy).await?)
                .await?;
            let call = [
                &[VERSION][..],
                &task.bits().to_be_bytes(),
                &port.to_be_bytes(),
            ];
            stream.write_all(&call.concat()).await?;
            stream.flush().await?;
            io::Result::Ok((stream.read_u8().await?, stream))
        };

        match ask.await {
            Ok((CONNECTED, stream)) => Ok(stream),
            Ok((REFUSED, _)) => Err(ConnectError::Task),
            Ok(_) => Err(ConnectError::Unavailable),
            Err(_) => Err(ConnectError::Node),
        }
    }

    pub(crate) async fn accept(&self, stream: TcpStream) -> io::Result<Call> {
        let mut stream = self.acceptor.accept(stream).await?;
        if stream.read_u8().await? != VERSION {
            return Err(io::ErrorKind::InvalidData.into());
        }

        Ok(Call {
            task: TaskId::from_bits(stream.read_u128().await?),
            port: stream.read_u16().await?,
            stream,
        })
    }
}

impl Call {
    /// Tells the caller the result of connecting to the task, and copies until both have closed.
    ///
    /// The caller limits the idle time, and TCP's probes notice a caller that has vanished.
    pub(crate) async fn answer(mut self, task: Result<TcpStream, ConnectError>) -> io::Result<()> {
        let answer = match task {
            Ok(_) => CONNECTED,
            Err(ConnectError::Task) => REFUSED,
            Err(_) => UNAVAILABLE,
        };
        self.stream.write_u8(answer).await?;
        self.stream.flush().await?;

        if let Ok(mut task) = task.map(ReadToEnd::new) {
            tokio::io::copy_bidirectional(&mut self.stream, &mut task).await?;
        }
        Ok(())
    }
}

/// Accepts one certificate whatever the time is, so that a wrong clock does not cut a node off.
#[derive(Debug)]
struct Pinned {
    certificate: CertificateDer<'static>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Pinned {
    fn check(&self, shown: &CertificateDer<'_>) -> Result<(), Error> {
        match *shown == self.certificate {
            true => Ok(()),
            false => Err(CertificateError::UnknownIssuer.into()),
        }
    }
}

/// The methods that rustls demands of both kinds of verifier. They prove that the peer has the key.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls12NotOfferedOrEnabled.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, certificate, signature, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(shown).map(|()| ServerCertVerified::assertion())
    }

    verify_signatures!();
}

impl ClientCertVerifier for Pinned {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(shown).map(|()| ClientCertVerified::assertion())
    }

    verify_signatures!();
}
