//! Secrets for the steps of a build.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::{Context as _, bail};
use shoal_buildkit::secrets::{GetSecretRequest, GetSecretResponse};
use tonic::{Request, Response, Status};

use super::call::failed;

/// Largest secret in bytes. BuildKit has the same limit.
const LARGEST: u64 = 500 * 1024;

/// Origin of a secret. It is read when a step asks for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Secret {
    File(PathBuf),
    /// Name of an environment variable.
    Variable(String),
    /// The content itself, such as that of a variable from a Compose project's `.env`.
    Value(String),
}

/// The secrets that the build may have, by their ids.
#[derive(Debug, Clone, Default)]
pub struct Secrets(BTreeMap<String, Secret>);

impl Secrets {
    /// Checks the secrets, so that a missing file is noticed before the build.
    ///
    /// # Errors
    /// Fails if a file cannot be read or is too large.
    pub fn new(secrets: BTreeMap<String, Secret>) -> anyhow::Result<Self> {
        for (id, secret) in &secrets {
            let Secret::File(path) = secret else { continue };
            let shown = path.display();
            let file = std::fs::metadata(path)
                .with_context(|| format!("cannot read the secret {id:?} from {shown}"))?;
            if file.is_dir() {
                bail!("the secret {id:?} must be a file, and {shown} is a folder");
            }
            if file.len() > LARGEST {
                bail!("the secret {id:?} in {shown} is larger than 500 KiB");
            }
        }
        Ok(Self(secrets))
    }
}

#[tonic::async_trait]
impl shoal_buildkit::secrets::secrets_server::Secrets for Secrets {
    async fn get_secret(
        &self,
        request: Request<GetSecretRequest>,
    ) -> Result<Response<GetSecretResponse>, Status> {
        use std::os::unix::ffi::OsStringExt as _;

        let id = request.into_inner().id;
        let missing = || Status::not_found(format!("secret {id}: not found"));
        let data = match self.0.get(&id).ok_or_else(missing)? {
            Secret::File(path) => tokio::fs::read(path)
                .await
                .map_err(|error| failed("read the secret in", path, &error))?,
            Secret::Value(content) => content.clone().into_bytes(),
            Secret::Variable(name) => std::env::var_os(name)
                .map(OsString::into_vec)
                .ok_or_else(missing)?,
        };
        Ok(Response::new(GetSecretResponse { data: data.into() }))
    }
}

#[cfg(test)]
mod tests {
    use shoal_buildkit::secrets::secrets_server::Secrets as _;

    use super::*;

    async fn get(secrets: &Secrets, id: &str) -> Result<Vec<u8>, Status> {
        let request = GetSecretRequest {
            id: id.to_owned(),
            annotations: BTreeMap::new(),
        };
        let answer = secrets.get_secret(Request::new(request)).await?;
        Ok(answer.into_inner().data.to_vec())
    }

    #[tokio::test]
    async fn secrets_come_from_files_and_variables() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("token");
        std::fs::write(&path, "s3cret\n").unwrap();
        let secrets = Secrets::new(BTreeMap::from([
            ("file".to_owned(), Secret::File(path)),
            ("variable".to_owned(), Secret::Variable("PATH".to_owned())),
            (
                "unset".to_owned(),
                Secret::Variable("NO_SUCH_VARIABLE".to_owned()),
            ),
        ]))
        .unwrap();
        assert_eq!(get(&secrets, "file").await.unwrap(), b"s3cret\n");
        let path = std::env::var("PATH").unwrap();
        assert_eq!(get(&secrets, "variable").await.unwrap(), path.as_bytes());
        for id in ["unset", "other"] {
            let missing = get(&secrets, id).await.unwrap_err();
            assert_eq!(missing.code(), tonic::Code::NotFound, "{id}");
        }
    }

    #[test]
    fn unusable_files_are_named_before_the_build() {
        let folder = tempfile::tempdir().unwrap();
        let secret = |path| Secrets::new(BTreeMap::from([("a".to_owned(), Secret::File(path))]));
        let missing = secret(folder.path().join("none")).unwrap_err();
        assert!(format!("{missing:#}").contains("none"), "{missing:#}");
        assert!(secret(folder.path().to_owned()).is_err());
        let large = folder.path().join("large");
        std::fs::File::create(&large)
            .unwrap()
            .set_len(LARGEST + 1)
            .unwrap();
        assert!(secret(large).is_err());
    }
}
