use shoal_buildkit::content::content_client::ContentClient;

use super::*;
use crate::session::tests::{connect, services};

/// SHA-256 of `hello`.
const DIGEST: &str = "sha256:2cf24dba5fb0a30e26e83b2ac5b9e29e1b161e5c1fa7425e73043362938b9824";

fn in_store<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    let name = "local:cache".parse().unwrap();
    request.metadata_mut().insert(STORE, name);
    request
}

async fn client(folder: &Path) -> ContentClient<tonic::transport::Channel> {
    let store = Store::create(folder).unwrap();
    let mut services = services();
    services.stores.insert("local:cache".to_owned(), store);
    ContentClient::new(connect(services).await)
}

/// Writes `hello` in two parts.
fn parts(expected: &str) -> Vec<WriteContentRequest> {
    let part = |action: WriteAction, offset, data: &'static str| WriteContentRequest {
        action: action.into(),
        offset,
        data: data.into(),
        total: 5,
        expected: expected.to_owned(),
        ..WriteContentRequest::default()
    };
    vec![
        part(WriteAction::Stat, 0, ""),
        part(WriteAction::Write, 0, "hel"),
        part(WriteAction::Commit, 3, "lo"),
    ]
}

#[tokio::test]
async fn a_written_blob_can_be_read() {
    let folder = tempfile::tempdir().unwrap();
    let mut client = client(folder.path()).await;
    let request = in_store(futures::stream::iter(parts(DIGEST)));
    let mut answers = client.write(request).await.unwrap().into_inner();
    let mut last = WriteContentResponse::default();
    while let Some(answer) = answers.message().await.unwrap() {
        last = answer;
    }
    assert_eq!((last.offset, last.digest.as_str()), (5, DIGEST));

    let digest = DIGEST.to_owned();
    let info = client.info(in_store(InfoRequest { digest })).await.unwrap();
    assert_eq!(info.into_inner().info.unwrap().size, 5);
    let read = ReadContentRequest {
        digest: DIGEST.to_owned(),
        offset: 1,
        size: 3,
    };
    let mut parts = client.read(in_store(read)).await.unwrap().into_inner();
    assert_eq!(&parts.message().await.unwrap().unwrap().data[..], b"ell");
    assert_eq!(parts.message().await.unwrap(), None);
}

#[tokio::test]
async fn a_damaged_blob_is_refused_and_removed() {
    let folder = tempfile::tempdir().unwrap();
    let mut client = client(folder.path()).await;
    let wrong = DIGEST.replace("2cf2", "0000");
    let request = in_store(futures::stream::iter(parts(&wrong)));
    let mut answers = client.write(request).await.unwrap().into_inner();
    let error = loop {
        match answers.message().await {
            Ok(answer) => assert!(answer.is_some()),
            Err(error) => break error,
        }
    };
    assert!(error.message().contains(&wrong), "{error}");
    let blobs = std::fs::read_dir(folder.path().join("blobs/sha256")).unwrap();
    assert_eq!(blobs.count(), 0);
}

#[tokio::test]
async fn names_lead_to_no_other_file() {
    let folder = tempfile::tempdir().unwrap();
    let mut client = client(folder.path()).await;
    for digest in ["sha256:../../oci-layout", "", "sha256:"] {
        let digest = digest.to_owned();
        let info = client.info(in_store(InfoRequest { digest })).await;
        assert_eq!(info.unwrap_err().code(), tonic::Code::InvalidArgument);
    }
    let digest = DIGEST.to_owned();
    let info = client.info(Request::new(InfoRequest { digest })).await;
    assert!(info.is_err());
}

#[test]
fn images_are_found_by_their_tags() {
    let folder = tempfile::tempdir().unwrap();
    assert!(Store::open(folder.path()).is_err());
    let store = Store::create(folder.path()).unwrap();
    store.tag(&json!({"digest": "a"}), "latest").unwrap();
    assert_eq!(store.digest("any").unwrap(), "a");
    store.tag(&json!({"digest": "b"}), "next").unwrap();
    store.tag(&json!({"digest": "c"}), "latest").unwrap();
    assert_eq!(store.digest("latest").unwrap(), "c");
    assert_eq!(store.digest("next").unwrap(), "b");
    assert!(store.digest("any").is_err());
    assert!(Store::open(folder.path()).is_ok());
}

#[test]
fn a_damaged_index_is_replaced() {
    let folder = tempfile::tempdir().unwrap();
    let store = Store::create(folder.path()).unwrap();
    for damaged in ["[]", "1", "{}"] {
        std::fs::write(folder.path().join("index.json"), damaged).unwrap();
        store.tag(&json!({"digest": "a"}), "latest").unwrap();
        assert_eq!(store.digest("latest").unwrap(), "a", "{damaged}");
    }
}
