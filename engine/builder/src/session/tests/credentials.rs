//! Secrets, logins, SSH agents and uploads.

use futures::StreamExt;
use futures::stream::BoxStream;
use shoal_buildkit::filesync::auth_server::{Auth, AuthServer};
use shoal_buildkit::filesync::{
    CredentialsRequest, CredentialsResponse, FetchTokenRequest, FetchTokenResponse,
    GetTokenAuthorityRequest, GetTokenAuthorityResponse, VerifyTokenAuthorityRequest,
    VerifyTokenAuthorityResponse,
};
use shoal_buildkit::secrets::secrets_server::{Secrets, SecretsServer};
use shoal_buildkit::secrets::{GetSecretRequest, GetSecretResponse};
use shoal_buildkit::ssh::ssh_server::{Ssh, SshServer};
use shoal_buildkit::ssh::{BytesMessage, CheckAgentRequest, CheckAgentResponse};
use shoal_buildkit::upload;
use shoal_buildkit::upload::upload_server::{Upload, UploadServer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::{Request, Response, Status, Streaming};

use super::*;

struct User;

type Answer<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl Secrets for User {
    async fn get_secret(&self, request: Request<GetSecretRequest>) -> Answer<GetSecretResponse> {
        match request.into_inner().id.as_str() {
            "password" => Ok(Response::new(GetSecretResponse {
                data: "geheim".into(),
            })),
            "locked" => Err(Status::permission_denied("open file: permission denied")),
            "hangs" => std::future::pending().await,
            _ => Err(Status::not_found("secret not found")),
        }
    }
}

#[tonic::async_trait]
impl Auth for User {
    async fn credentials(
        &self,
        request: Request<CredentialsRequest>,
    ) -> Answer<CredentialsResponse> {
        let host = request.into_inner().host;
        Ok(Response::new(CredentialsResponse {
            username: format!("user of {host}"),
            secret: "word".to_owned(),
        }))
    }

    async fn fetch_token(&self, request: Request<FetchTokenRequest>) -> Answer<FetchTokenResponse> {
        let request = request.into_inner();
        Ok(Response::new(FetchTokenResponse {
            token: format!("{}@{}", request.scopes.join("+"), request.host),
            expires_in: 60,
            issued_at: 1,
        }))
    }

    async fn get_token_authority(
        &self,
        _: Request<GetTokenAuthorityRequest>,
    ) -> Answer<GetTokenAuthorityResponse> {
        Err(Status::unavailable("client side tokens disabled"))
    }

    async fn verify_token_authority(
        &self,
        request: Request<VerifyTokenAuthorityRequest>,
    ) -> Answer<VerifyTokenAuthorityResponse> {
        let signed = request.into_inner().payload;
        Ok(Response::new(VerifyTokenAuthorityResponse { signed }))
    }
}

/// An agent that answers in capitals.
#[tonic::async_trait]
impl Ssh for User {
    async fn check_agent(&self, request: Request<CheckAgentRequest>) -> Answer<CheckAgentResponse> {
        match request.into_inner().id.as_str() {
            "default" => Ok(Response::new(CheckAgentResponse {})),
            other => Err(Status::unknown(format!("unset ssh forward key {other}"))),
        }
    }

    type ForwardAgentStream = BoxStream<'static, Result<BytesMessage, Status>>;

    async fn forward_agent(
        &self,
        request: Request<Streaming<BytesMessage>>,
    ) -> Answer<Self::ForwardAgentStream> {
        assert_eq!(
            request.metadata().get("buildkit.ssh.id").expect("id"),
            "default"
        );
        let answers = request.into_inner().map(|message| {
            let data = message?.data.to_ascii_uppercase().into();
            Ok(BytesMessage { data })
        });
        Ok(Response::new(answers.boxed()))
    }
}

#[tonic::async_trait]
impl Upload for User {
    type PullStream = BoxStream<'static, Result<upload::BytesMessage, Status>>;

    async fn pull(
        &self,
        request: Request<Streaming<upload::BytesMessage>>,
    ) -> Answer<Self::PullStream> {
        if request.metadata().get("urlpath").expect("path") != "/abc" {
            return Err(Status::unknown("unknown or already consumed"));
        }
        let parts = ["an ", "archive"].map(|part| Ok(upload::BytesMessage { data: part.into() }));
        Ok(Response::new(futures::stream::iter(parts).boxed()))
    }
}

fn all() -> Routes {
    Routes::new(SecretsServer::new(User))
        .add_service(AuthServer::new(User))
        .add_service(SshServer::new(User))
        .add_service(UploadServer::new(User))
}

#[tokio::test]
async fn secrets_and_logins_come_from_the_client() {
    let folder = tempfile::tempdir().expect("folder");
    let services = open(folder.path());
    let client = connect(&services, "a", all()).await;
    let session = &client.session;

    let secret = session.secret("password").await.expect("secret");
    assert_eq!(secret.as_deref(), Some(&b"geheim"[..]));
    assert_eq!(session.secret("missing").await.expect("answer"), None);
    let locked = session.secret("locked").await.expect_err("an error");
    assert!(locked.to_string().contains("locked: open file"), "{locked}");

    let login = session.login("docker.io").await.expect("answer");
    let login = login.expect("login");
    assert_eq!(login.username, "user of registry-1.docker.io");
    assert_eq!(login.password, "word");
    let request = TokenRequest {
        registry: "r:5000".to_owned(),
        scopes: vec!["repository:a:pull".to_owned()],
        ..TokenRequest::default()
    };
    let token = session.token(request).await.expect("token");
    assert_eq!(token.token, "repository:a:pull@r:5000");
    let fixed = session.fixed_token("r").await.expect("token");
    assert_eq!(fixed.registrytoken, "@r");
}

#[tokio::test]
async fn clients_without_services_have_nothing() {
    let folder = tempfile::tempdir().expect("folder");
    let services = open(folder.path());
    let client = connect(&services, "a", Routes::default()).await;
    assert_eq!(client.session.secret("x").await.expect("answer"), None);
    assert_eq!(client.session.fixed_token("r").await, None);
    assert_eq!(client.session.login("r").await.expect("answer"), None);
    assert!(!client.session.has_agent("").await.expect("answer"));
}

#[tokio::test]
async fn programs_talk_with_the_ssh_agent() {
    let folder = tempfile::tempdir().expect("folder");
    let services = open(folder.path());
    let client = connect(&services, "a", all()).await;
    assert!(client.session.has_agent("").await.expect("answer"));
    assert!(!client.session.has_agent("other").await.expect("answer"));

    let (mut program, socket) = UnixStream::pair().expect("socket pair");
    let session = Arc::clone(&client.session);
    let forwarding = tokio::spawn(async move { session.forward_agent("", socket).await });
    program.write_all(b"sign this").await.expect("write");
    let mut answer = [0; 9];
    program.read_exact(&mut answer).await.expect("answer");
    assert_eq!(&answer, b"SIGN THIS");
    program.shutdown().await.expect("shutdown");
    forwarding.await.expect("task").expect("a clean end");
    assert_eq!(program.read(&mut answer).await.expect("end"), 0);
}

#[tokio::test]
async fn uploads_are_read_as_a_stream() {
    let folder = tempfile::tempdir().expect("folder");
    let services = open(folder.path());
    let client = connect(&services, "a", all()).await;
    let mut text = String::new();
    let mut upload = client.session.upload("/abc").await.expect("upload");
    upload.read_to_string(&mut text).await.expect("content");
    assert_eq!(text, "an archive");
    assert!(client.session.upload("/other").await.is_err());
}

#[tokio::test]
async fn everything_that_waits_ends_with_the_client() {
    let folder = tempfile::tempdir().expect("folder");
    let services = open(folder.path());
    let client = connect(&services, "a", all()).await;
    let session = Arc::clone(&client.session);
    let waiting = tokio::spawn(async move { session.secret("hangs").await });
    // The answer to this later request shows that the client has the first one.
    client.session.secret("password").await.expect("secret");
    client.client.abort();
    waiting
        .await
        .expect("task")
        .expect_err("the client is gone");
}
