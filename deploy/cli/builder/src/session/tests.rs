//! A daemon for tests, which calls the services of a session.

use std::io;

use futures::future::BoxFuture;
use tonic::transport::{Channel, Endpoint};

use super::*;

struct NoAccounts;

impl Accounts for NoAccounts {
    fn find(&self, host: String) -> BoxFuture<'_, anyhow::Result<Account>> {
        Box::pin(async move {
            match host.as_str() {
                "reg.test" => Ok(Account {
                    username: "me".to_owned(),
                    secret: "pass".to_owned(),
                    registry_token: "fixed".to_owned(),
                }),
                _ => Ok(Account::default()),
            }
        })
    }
}

/// Returns services that have nothing to give.
pub(super) fn services() -> Services {
    Services {
        folders: BTreeMap::new(),
        upload: None,
        outputs: Vec::new(),
        secrets: secrets::Secrets::default(),
        agents: agents::Agents::default(),
        stores: BTreeMap::new(),
        accounts: Arc::new(NoAccounts),
    }
}

/// Serves a session, and returns the daemon's end of the connection.
pub(super) async fn connect(services: Services) -> Channel {
    let (daemon, client) = tokio::io::duplex(1 << 20);
    tokio::spawn(serve(Box::new(client), services.routes()));
    let mut daemon = Some(TokioIo::new(daemon));
    let connect = tower::service_fn(move |_| {
        let daemon = daemon
            .take()
            .ok_or_else(|| io::Error::other("connected twice"));
        std::future::ready(daemon)
    });
    let endpoint = Endpoint::from_static("http://client");
    endpoint.connect_with_connector(connect).await.unwrap()
}

#[tokio::test]
async fn the_daemon_sees_that_the_client_is_alive() {
    #[derive(Clone, PartialEq, prost::Message)]
    struct Answer {
        #[prost(int32, tag = "1")]
        status: i32,
    }

    let mut grpc = tonic::client::Grpc::new(connect(services()).await);
    grpc.ready().await.unwrap();
    let path = http::uri::PathAndQuery::from_static("/grpc.health.v1.Health/Check");
    let codec = tonic_prost::ProstCodec::<Answer, Answer>::default();
    let question = tonic::Request::new(Answer::default());
    let answer = grpc.unary(question, path, codec).await.unwrap();
    assert_eq!(answer.into_inner().status, 1);
}

#[tokio::test]
async fn the_daemon_gets_credentials_and_its_own_tokens() {
    use shoal_buildkit::filesync::auth_client::AuthClient;
    use shoal_buildkit::filesync::{
        CredentialsRequest, FetchTokenRequest, GetTokenAuthorityRequest,
    };

    let mut auth = AuthClient::new(connect(services()).await);
    let host = "reg.test".to_owned();
    let account = auth.credentials(CredentialsRequest { host }).await.unwrap();
    assert_eq!(account.into_inner().username, "me");
    for (host, wanted) in [("reg.test", Some("fixed")), ("other.test", None)] {
        let request = FetchTokenRequest {
            host: host.to_owned(),
            ..FetchTokenRequest::default()
        };
        let answer = auth.fetch_token(request).await.ok();
        let token = answer.map(|answer| answer.into_inner().token);
        assert_eq!(token.as_deref(), wanted);
    }
    let authority = auth
        .get_token_authority(GetTokenAuthorityRequest::default())
        .await;
    assert_eq!(authority.unwrap_err().code(), tonic::Code::Unavailable);
}

#[tokio::test]
async fn an_uploaded_context_is_read_once() {
    use shoal_buildkit::upload::BytesMessage;
    use shoal_buildkit::upload::upload_client::UploadClient;

    let content: &[u8] = b"archive";
    let mut services = services();
    services.upload = Some(Upload {
        name: "abc".to_owned(),
        content: Box::new(content),
    });
    let mut client = UploadClient::new(connect(services).await);
    let request = || {
        let mut request = tonic::Request::new(futures::stream::pending::<BytesMessage>());
        let path = "/abc".parse().unwrap();
        request.metadata_mut().insert("urlpath", path);
        request
    };
    let mut parts = client.pull(request()).await.unwrap().into_inner();
    let part = parts.message().await.unwrap().unwrap();
    assert_eq!(&part.data[..], content);
    assert_eq!(parts.message().await.unwrap(), None);
    assert!(client.pull(request()).await.is_err());
}
