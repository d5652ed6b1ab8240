//! The user's credentials for registries. They are stored in docker's configuration file or by
//! programs that the file names, so that `docker login` and `shoal login` share them.

pub mod config_file;
mod helper;
mod registry;

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE;
use serde_json::{Map, Value};

use config_file::ConfigFile;
pub use registry::Registry;

/// Header with the credentials for the registry of a request's image.
pub const AUTH_HEADER: &str = "x-registry-auth";

/// Header with the credentials for several registries, by their addresses.
pub const CONFIG_HEADER: &str = "x-registry-config";

/// Returns the value of the header [`CONFIG_HEADER`]. Leaves out registries without credentials.
pub fn header(logins: &[Login]) -> String {
    let known = logins.iter().filter(|login| !login.credentials.is_empty());
    let documents: Map<_, _> = known
        .map(|login| {
            let document = login.credentials.document(&login.registry);
            (login.registry.key().to_owned(), document)
        })
        .collect();
    URL_SAFE.encode(Value::Object(documents).to_string())
}

/// Variable that contains logins in the format of the configuration file. They take precedence over
/// the file.
const VARIABLE: &str = "DOCKER_AUTH_CONFIG";

fn variable() -> Option<String> {
    std::env::var(VARIABLE)
        .ok()
        .filter(|value| !value.trim().is_empty())
}

/// Credentials for one registry. All fields are empty for anonymous access.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Credentials {
    pub username: String,
    pub password: String,
    /// Token that replaces the password. A registry may return one on login.
    pub identity_token: String,
    /// Access token that is sent to the registry unchanged.
    pub registry_token: String,
}

impl std::fmt::Debug for Credentials {
    /// Shows the user, but no secrets.
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("Credentials")
            .field("username", &self.username)
            .finish_non_exhaustive()
    }
}

impl Credentials {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the API's JSON document, which names the registry that may receive the credentials.
    pub fn document(&self, registry: &Registry) -> Value {
        if self.is_empty() {
            return Value::Object(Map::new());
        }

        let fields = [
            ("username", self.username.as_str()),
            ("password", &self.password),
            ("identitytoken", &self.identity_token),
            ("registrytoken", &self.registry_token),
            ("serveraddress", registry.key()),
        ];
        let given = fields.into_iter().filter(|(_, value)| !value.is_empty());
        given
            .map(|(name, value)| (name.to_owned(), Value::from(value)))
            .collect()
    }
}

/// Result of a search for the credentials of one registry.
#[derive(Debug)]
pub struct Login {
    registry: Registry,
    pub credentials: Credentials,
    /// Reason why stored credentials could not be read. Access continues without them, because a
    /// public image needs none.
    problem: Option<String>,
}

impl Login {
    /// Returns the value of the header [`AUTH_HEADER`].
    pub fn header(&self) -> String {
        URL_SAFE.encode(self.credentials.document(&self.registry).to_string())
    }

    /// Returns whether the credentials could be read. A registry without a login counts as known.
    pub fn is_known(&self) -> bool {
        self.problem.is_none()
    }

    /// Returns a warning if the credentials could not be read.
    pub fn warning(&self) -> Option<String> {
        let problem = self.problem.as_ref()?;
        Some(format!("No credentials are sent: {problem}"))
    }

    /// Returns a remark for a failure if the credentials could not be read, because this may be its cause.
    pub fn remark(&self) -> Option<String> {
        let problem = self.problem.as_ref()?;
        Some(format!(
            "No credentials were sent to the registry: {problem}"
        ))
    }
}

/// Place where new credentials were stored.
#[derive(Debug, PartialEq, Eq)]
pub enum Stored {
    /// In this file, without encryption.
    File(PathBuf),
    /// By the program of this name.
    Helper(String),
}

/// The credentials of one user.
#[derive(Debug, Clone)]
pub struct Logins {
    /// Path of the configuration file, which may not exist.
    path: PathBuf,
}

impl Logins {
    /// `folder` is the folder with the client's configuration.
    pub fn new(folder: &Path) -> Self {
        Self {
            path: folder.join("config.json"),
        }
    }

    /// Returns the proxies for containers and builds, by their names in the configuration file, such as
    /// `httpProxy`. Those of the daemon at `host` take precedence over the default ones.
    pub fn proxies(&self, host: &str) -> anyhow::Result<Vec<(String, String)>> {
        Ok(ConfigFile::read(&self.path)?.proxies(host))
    }

    /// Returns the keys that detach from a container: those of the flag, else `detachKeys` of the
    /// configuration file. A broken file does not keep anybody from a container.
    pub fn detach_keys(&self, flag: Option<&str>) -> Option<String> {
        let stored = || Some(ConfigFile::read(&self.path).ok()?.detach_keys()?.to_owned());
        flag.map(str::to_owned).or_else(stored)
    }

    /// Returns the filters of a prune command: its flags, and `pruneFilters` of the configuration file.
    pub fn prune_filters(&self, flags: &[String]) -> anyhow::Result<Vec<String>> {
        let has_until = flags.iter().any(|flag| flag.starts_with("until="));
        let mut filters = ConfigFile::read(&self.path)?.prune_filters();
        filters
            .retain(|filter| filter.contains('=') && !(has_until && filter.starts_with("until=")));
        // The daemon spares only objects with all labels of `label!`, so one would cancel the other.
        let spares = |filter: &&String| filter.starts_with("label!=");
        if let Some(stored) = filters.iter().find(spares)
            && let Some(flag) = flags
                .iter()
                .filter(spares)
                .find(|flag| !filters.contains(flag))
        {
            anyhow::bail!(
                "--filter {flag} conflicts with {stored} of pruneFilters in {}",
                self.path.display()
            );
        }
        filters.extend_from_slice(flags);
        Ok(filters)
    }

    /// Returns a warning for a login or logout if the environment contains other logins.
    pub fn variable_warning() -> Option<String> {
        variable().map(|_| format!("{VARIABLE} is set and takes precedence."))
    }

    /// Finds the credentials for the registry of an image.
    pub async fn for_image(&self, image: &str) -> Login {
        self.find(Registry::of_image(image)).await
    }

    /// Finds the credentials for a registry. A failure is stored in the result.
    pub async fn find(&self, registry: Registry) -> Login {
        let found = self.search(&registry).await;
        let (credentials, problem) = match found {
            Ok(credentials) => (credentials, None),
            Err(error) => (Credentials::default(), Some(format!("{error:#}"))),
        };
        Login {
            registry,
            credentials,
            problem,
        }
    }

    async fn search(&self, registry: &Registry) -> anyhow::Result<Credentials> {
        if let Some(text) = variable() {
            let file = ConfigFile::parse(text.as_bytes())
                .with_context(|| format!("the variable {VARIABLE} is invalid"))?;
            if let Some(credentials) = file.credentials(registry) {
                return Ok(credentials);
            }
        }

        let file = ConfigFile::read(&self.path)?;
        let Some(name) = file.helper(registry) else {
            return Ok(file.credentials(registry).unwrap_or_default());
        };

        // The file may still contain a login from the time before the helper was configured.
        match (
            helper::get(name, registry).await,
            file.credentials(registry),
        ) {
            (Ok(Some(credentials)), _) | (_, Some(credentials)) => Ok(credentials),
            (Ok(None), None) => Ok(Credentials::default()),
            (Err(error), None) => Err(error),
        }
    }

    /// Stores credentials after a successful login.
    pub async fn store(
        &self,
        registry: &Registry,
        credentials: &Credentials,
    ) -> anyhow::Result<Stored> {
        let file = ConfigFile::read(&self.path)?;
        let Some(name) = file.helper(registry) else {
            ConfigFile::edit(&self.path, |file| file.set(registry, credentials))?;
            return Ok(Stored::File(self.path.clone()));
        };

        helper::store(name, registry, credentials).await?;
        // As docker does, keep an entry without secrets. Other programs list the logins by it.
        ConfigFile::edit(&self.path, |file| {
            file.set(registry, &Credentials::default());
        })?;
        Ok(Stored::Helper(name.to_owned()))
    }

    /// Removes the credentials for a registry from the file and from the helper program.
    pub async fn erase(&self, registry: &Registry) -> anyhow::Result<()> {
        let file = ConfigFile::read(&self.path)?;
        if file.has(registry) {
            ConfigFile::edit(&self.path, |file| file.remove(registry))?;
        }

        match file.helper(registry) {
            Some(name) => helper::erase(name, registry).await,
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use serde_json::json;

    use super::*;

    fn user(name: &str) -> Credentials {
        Credentials {
            username: name.to_owned(),
            password: "pass".to_owned(),
            ..Credentials::default()
        }
    }

    fn logins(content: &Value) -> (tempfile::TempDir, Logins) {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("config.json"), content.to_string()).unwrap();
        let logins = Logins::new(folder.path());
        (folder, logins)
    }

    #[test]
    fn documents_name_their_registry() {
        let registry = Registry::of_image("busybox");
        assert_eq!(
            user("me").document(&registry),
            json!({
                "username": "me",
                "password": "pass",
                "serveraddress": "https://index.docker.io/v1/",
            })
        );
        assert_eq!(Credentials::default().document(&registry), json!({}));
    }

    #[tokio::test]
    async fn a_missing_helper_is_named_only_in_failures() {
        let (_folder, logins) = logins(&json!({"credsStore": "not-installed"}));
        let login = logins.for_image("reg.test/app").await;
        assert_eq!(login.credentials, Credentials::default());
        let remark = login.remark().unwrap();
        assert!(
            remark.contains("docker-credential-not-installed"),
            "{remark}"
        );
    }

    #[tokio::test]
    async fn a_login_from_before_the_helper_still_counts() {
        let auth = json!({"username": "me", "password": "pass"});
        let (_folder, logins) =
            logins(&json!({"credsStore": "not-installed", "auths": {"reg.test": auth}}));
        let login = logins.for_image("reg.test/app").await;
        assert_eq!(login.credentials, user("me"));
    }

    #[tokio::test]
    async fn helpers_store_find_and_erase() {
        // This helper keeps one login in a file beside itself.
        const HELPER: &str = "#!/bin/sh
file=$(dirname \"$0\")/stored
case $1 in
store) cat >\"$file\";;
erase) cat >/dev/null; rm \"$file\";;
get) cat \"$file\" 2>/dev/null || { echo credentials not found in native keychain; exit 1; };;
esac
";
        let folder = tempfile::tempdir().unwrap();
        let program = folder.path().join("docker-credential-test");
        std::fs::write(&program, HELPER).unwrap();
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
        // A name with a path selects the program without a change of PATH, which all tests share.
        let name = format!("{}/docker-credential-test", folder.path().display());
        let registry = Registry::at("reg.test");

        assert_eq!(helper::get(&name, &registry).await.unwrap(), None);
        helper::store(&name, &registry, &user("me")).await.unwrap();
        let found = helper::get(&name, &registry).await.unwrap();
        assert_eq!(found, Some(user("me")));

        let token = Credentials {
            identity_token: "IDENTITY".to_owned(),
            ..Credentials::default()
        };
        helper::store(&name, &registry, &token).await.unwrap();
        let found = helper::get(&name, &registry).await.unwrap();
        assert_eq!(found, Some(token));
        helper::erase(&name, &registry).await.unwrap();
        assert_eq!(helper::get(&name, &registry).await.unwrap(), None);
    }
}
