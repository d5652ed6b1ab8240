//! Docker's configuration file `config.json`. Only the logins and the current context are changed. All
//! other content belongs to the user or to other programs and is kept.

use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use base64::Engine as _;
use base64::alphabet;
use base64::engine::DecodePaddingMode;
use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig, STANDARD};
use serde_json::{Map, Value};

use super::{Credentials, Registry};
use crate::look::{Look as _, object_at};

/// Fields of a login that contain secrets or the user's name.
const LOGIN_FIELDS: [&str; 5] = [
    "auth",
    "username",
    "password",
    "identitytoken",
    "registrytoken",
];

/// Fields of the file that this program reads.
const FIELDS: [&str; 7] = [
    "auths",
    "credHelpers",
    "credsStore",
    "currentContext",
    "detachKeys",
    "proxies",
    "pruneFilters",
];

/// Gives fields the letter case of `names`. The docker CLI reads every spelling, and writes this one.
fn respell(object: &mut Map<String, Value>, names: &[&str]) {
    for name in names {
        let other = object
            .keys()
            .find(|key| key.eq_ignore_ascii_case(name))
            .cloned();
        if !object.contains_key(*name)
            && let Some(value) = other.and_then(|key| object.remove(&key))
        {
            object.insert((*name).to_owned(), value);
        }
    }
}

/// Content of a configuration file.
#[derive(Debug, Clone, PartialEq)]
pub struct ConfigFile(Value);

impl ConfigFile {
    /// Parses a file. An empty file has no logins.
    pub(super) fn parse(bytes: &[u8]) -> anyhow::Result<Self> {
        let text = shoal_proto::syntax::text::decode(bytes)?;
        if text.trim_ascii().is_empty() {
            return Ok(Self(Value::Object(Map::new())));
        }

        let mut content: Map<String, Value> = serde_json::from_str(&text)?;
        respell(&mut content, &FIELDS);
        let logins = content.get_mut("auths").and_then(Value::as_object_mut);
        let logins = logins.into_iter().flat_map(Map::values_mut);
        for login in logins.filter_map(Value::as_object_mut) {
            respell(login, &LOGIN_FIELDS);
        }
        Ok(Self(Value::Object(content)))
    }

    /// Reads a file. A file that does not exist has no logins.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let bytes = match std::fs::read(path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
            result => result.with_context(|| format!("cannot read {}", path.display()))?,
        };
        Self::parse(&bytes).with_context(|| format!("{} is invalid", path.display()))
    }

    /// Returns the entry of the object at `field` that fits the registry best: docker's own key,
    /// then a key without a path, then the others. Entries that `read` rejects are skipped.
    fn find<'a, T>(
        &'a self,
        field: &str,
        registry: &Registry,
        read: impl Fn(&'a Value) -> Option<T>,
    ) -> Option<T> {
        let mut entries = self.0.entries(field);
        entries.retain(|(key, _)| registry.fits(key));
        entries.sort_by_key(|(key, _)| (*key != registry.key(), key.matches('/').count()));
        entries.into_iter().find_map(|(_, value)| read(value))
    }

    pub(super) fn prune_filters(&self) -> Vec<String> {
        self.0.texts("pruneFilters")
    }

    pub(super) fn detach_keys(&self) -> Option<&str> {
        Some(self.0.text("detachKeys")).filter(|keys| !keys.is_empty())
    }

    /// Returns the proxies for the daemon at `host`, or the default ones.
    pub(super) fn proxies(&self, host: &str) -> Vec<(String, String)> {
        // An address contains dots, so a path cannot name it.
        let all = self.0.at("proxies");
        let own = all.get(host).unwrap_or_else(|| all.at("default"));
        let proxies = own.entries("").into_iter();
        let text =
            |(name, value): (&String, &Value)| Some((name.clone(), value.as_str()?.to_owned()));
        proxies.filter_map(text).collect()
    }

    /// Returns the credentials that the file contains for a registry.
    pub(super) fn credentials(&self, registry: &Registry) -> Option<Credentials> {
        self.find("auths", registry, credentials)
    }

    /// Returns the name of the program that stores the credentials for a registry.
    pub(super) fn helper(&self, registry: &Registry) -> Option<&str> {
        self.find("credHelpers", registry, name_of_program)
            .or_else(|| name_of_program(self.0.at("credsStore")))
    }

    /// Returns whether the file has an entry for a registry.
    pub(super) fn has(&self, registry: &Registry) -> bool {
        self.find("auths", registry, Some).is_some()
    }

    /// Sets the login of a registry. Empty credentials leave an entry without a login.
    pub(super) fn set(&mut self, registry: &Registry, credentials: &Credentials) {
        // A key contains dots, so a path cannot name it.
        let login = object_at(&mut self.0, "auths")
            .entry(registry.key())
            .or_insert(Value::Null);
        let login = object_at(login, "");
        login.retain(|field, _| !LOGIN_FIELDS.contains(&field.as_str()));
        if !(credentials.username.is_empty() && credentials.password.is_empty()) {
            let both = format!("{}:{}", credentials.username, credentials.password);
            login.insert("auth".to_owned(), STANDARD.encode(both).into());
        }
        for (field, token) in [
            ("identitytoken", &credentials.identity_token),
            ("registrytoken", &credentials.registry_token),
        ] {
            if !token.is_empty() {
                login.insert(field.to_owned(), token.as_str().into());
            }
        }
    }

    /// Removes the login of a registry. Logins for parts of it, such as `reg.test/team`, stay.
    pub(super) fn remove(&mut self, registry: &Registry) {
        object_at(&mut self.0, "auths").retain(|key, _| !registry.is_whole(key));
    }

    /// Returns the name of the context that `shoal context use` has selected. The docker CLI has a selection
    /// of its own, which must not lead the scripts for `shoal` to another daemon.
    pub fn current_context(&self) -> Option<&str> {
        Some(self.0.text("plugins.shoal.currentContext")).filter(|name| !name.is_empty())
    }

    /// Selects a context. `None` selects the default one.
    pub fn set_current_context(&mut self, name: Option<&str>) {
        // The docker CLI keeps the settings of plugins when it writes the file.
        let plugins = object_at(&mut self.0, "plugins");
        match name {
            Some(name) => {
                let settings = plugins.entry("shoal").or_insert(Value::Null);
                object_at(settings, "").insert("currentContext".to_owned(), name.into());
            }
            None => {
                if let Some(settings) = plugins.get_mut("shoal") {
                    object_at(settings, "").remove("currentContext");
                }
            }
        }
    }

    /// Returns whether `shoal` or the docker CLI has selected a context.
    pub fn selects(&self, name: &str) -> bool {
        self.current_context() == Some(name) || self.0.text("currentContext") == name
    }

    /// Lets both programs use the default context instead of `name`.
    pub fn deselect(&mut self, name: &str) {
        if self.current_context() == Some(name) {
            self.set_current_context(None);
        }
        object_at(&mut self.0, "").retain(|key, value| key != "currentContext" || value != name);
    }

    /// Formats the file as docker does, with tabs.
    fn to_bytes(&self) -> anyhow::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let formatter = serde_json::ser::PrettyFormatter::with_indent(b"\t");
        serde::Serialize::serialize(
            &self.0,
            &mut serde_json::Serializer::with_formatter(&mut bytes, formatter),
        )?;
        Ok(bytes)
    }

    /// Changes the file at `path`. Only the user can read the result. A file that cannot be parsed
    /// is an error and stays as it is.
    pub fn edit(path: &Path, change: impl FnOnce(&mut Self)) -> anyhow::Result<()> {
        let path = target(path);
        let folder = path.parent().unwrap_or(Path::new("."));
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(folder)
            .with_context(|| format!("cannot create {}", folder.display()))?;

        // Two logins at the same time must not overwrite each other's entry. Some network file
        // systems cannot lock a folder, and the change is still safe for a single login.
        let lock = std::fs::File::open(folder);
        let _ = lock.as_ref().map(std::fs::File::lock);

        let mut file = Self::read(&path)?;
        change(&mut file);
        write(&path, &file.to_bytes()?).with_context(|| format!("cannot write {}", path.display()))
    }
}

/// Returns the file that a path leads to. People link their configuration file to a repository, and
/// the link must stay.
fn target(path: &Path) -> PathBuf {
    let Ok(link) = std::fs::read_link(path) else {
        return path.to_owned();
    };
    std::fs::canonicalize(path)
        .unwrap_or_else(|_| path.parent().unwrap_or(Path::new("")).join(link))
}

/// Replaces a file in one step, so that a crash or a full disk leaves the old content.
pub fn write(path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    let temporary = path.with_extension(format!("json.{}", std::process::id()));
    // A crashed process may have left a file with this name.
    let _ = std::fs::remove_file(&temporary);
    let result = (|| {
        let mut file = std::fs::OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&temporary)?;
        if let Ok(before) = std::fs::metadata(path) {
            // With sudo the file still belongs to the user. Without it, the owner is already right.
            let _ = fchown(&file, Some(before.uid()), Some(before.gid()));
        }
        file.write_all(bytes)?;
        file.sync_all()?;
        std::fs::rename(&temporary, path)
    })();
    if result.is_err() {
        let _ = std::fs::remove_file(&temporary);
    }
    result
}

fn name_of_program(value: &Value) -> Option<&str> {
    value.as_str().filter(|name| !name.is_empty())
}

/// Reads one login of the file. Returns `None` if it contains no credentials.
fn credentials(login: &Value) -> Option<Credentials> {
    let (username, password) = decode(login.text("auth")).unwrap_or_else(|| {
        (
            login.text("username").to_owned(),
            login.text("password").to_owned(),
        )
    });
    let credentials = Credentials {
        username,
        password,
        identity_token: login.text("identitytoken").to_owned(),
        registry_token: login.text("registrytoken").to_owned(),
    };
    (!credentials.is_empty()).then_some(credentials)
}

/// Decodes Base64 of `username:password`. Tools write both alphabets, with and without padding and
/// line ends.
fn decode(auth: &str) -> Option<(String, String)> {
    let lenient =
        GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
    let text: String = auth.split_whitespace().collect();
    let text = text.replace('-', "+").replace('_', "/");
    let bytes = GeneralPurpose::new(&alphabet::STANDARD, lenient)
        .decode(text)
        .ok()?;
    let both = String::from_utf8(bytes).ok()?;
    let (username, password) = both.split_once(':')?;
    // Old versions of docker padded the password with zero bytes.
    let password = password.trim_matches('\0');
    (!username.is_empty()).then(|| (username.to_owned(), password.to_owned()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE};
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn file(content: Value) -> ConfigFile {
        ConfigFile::parse(content.to_string().as_bytes()).unwrap()
    }

    fn user(name: &str, password: &str) -> Credentials {
        Credentials {
            username: name.to_owned(),
            password: password.to_owned(),
            ..Credentials::default()
        }
    }

    #[test]
    fn a_daemon_can_have_its_own_proxies() {
        let file = file(json!({"proxies": {
            "default": {"httpProxy": "http://a"},
            "tcp://node.test:2375": {"noProxy": "b"},
        }}));
        let pair = |name: &str, value: &str| vec![(name.to_owned(), value.to_owned())];
        let own = file.proxies("tcp://node.test:2375");
        assert_eq!(own, pair("noProxy", "b"));
        let default = file.proxies("unix:///run/docker.sock");
        assert_eq!(default, pair("httpProxy", "http://a"));
    }

    #[test]
    fn keys_in_every_form_are_found() {
        let registry = Registry::of_image("reg.test:5000/app");
        for key in [
            "reg.test:5000",
            "https://reg.test:5000",
            "http://reg.test:5000/v2/",
            "reg.test:5000/team",
            "REG.test:5000",
        ] {
            let file = file(json!({"auths": {key: {"auth": "dXNlcjpwYXNz"}}}));
            assert_eq!(
                file.credentials(&registry),
                Some(user("user", "pass")),
                "{key}"
            );
        }
        let other = file(json!({"auths": {"reg.test": {"auth": "dXNlcjpwYXNz"}}}));
        assert_eq!(other.credentials(&registry), None);
    }

    #[test]
    fn the_best_key_with_a_login_wins() {
        let registry = Registry::at("reg.test");
        let login = |name: &str| json!({"username": name, "password": "p"});
        let mut file = file(json!({"auths": {
            "reg.test/team": login("team"),
            "https://reg.test": login("scheme"),
            "reg.test": login("exact"),
        }}));
        assert_eq!(file.credentials(&registry), Some(user("exact", "p")));
        file.set(&registry, &Credentials::default());
        assert_eq!(file.credentials(&registry), Some(user("team", "p")));
        file.remove(&registry);
        let logins = file.0.at("auths").as_object().unwrap();
        assert_eq!(logins.keys().collect::<Vec<_>>(), ["reg.test/team"]);
    }

    #[test]
    fn files_in_every_form_are_read() {
        let registry = Registry::at("reg.test");
        let text =
            "{\r\n\t\"auths\": {\r\n\"reg.test\": {\"auth\": \"dXNlcjpwYXNz\\r\\n\"}\r\n}}\r\n";
        for bytes in [
            text.as_bytes(),
            &[b"\xef\xbb\xbf", text.as_bytes()].concat(),
            text.replace("auth", "Auth").as_bytes(),
        ] {
            let file = ConfigFile::parse(bytes).unwrap();
            assert_eq!(file.credentials(&registry), Some(user("user", "pass")));
        }
        for empty in [
            "",
            " \n",
            "{}",
            "{\"auths\": null}",
            "{\"auths\": {\"reg.test\": {}}}",
        ] {
            let file = ConfigFile::parse(empty.as_bytes()).unwrap();
            assert_eq!(file.credentials(&registry), None, "{empty}");
        }
        for invalid in ["{", "[]", "null", "auths:"] {
            assert!(ConfigFile::parse(invalid.as_bytes()).is_err(), "{invalid}");
        }
    }

    #[test]
    fn one_damaged_login_does_not_hide_the_others() {
        let file = file(json!({"auths": {
            "a.test": {"auth": "?"},
            "b.test": {"auth": "dXNlcjpwYXNz"},
        }}));
        assert_eq!(file.credentials(&Registry::at("a.test")), None);
        assert!(file.credentials(&Registry::at("b.test")).is_some());
    }

    #[test]
    fn identity_tokens_are_read_and_written() {
        let registry = Registry::at("reg.test");
        let credentials = Credentials {
            username: "me".to_owned(),
            identity_token: "TOKEN".to_owned(),
            ..Credentials::default()
        };
        let mut file = file(json!({"auths": {"reg.test": {"auth": "b2xkOm9sZA==", "email": "e"}}}));
        file.set(&registry, &credentials);
        let expected = json!({"auth": "bWU6", "identitytoken": "TOKEN", "email": "e"});
        assert_eq!(file.0.at("auths").get("reg.test"), Some(&expected));
        assert_eq!(file.credentials(&registry), Some(credentials));
    }

    #[test]
    fn a_helper_for_one_registry_comes_first() {
        let file = file(json!({
            "credsStore": "all",
            "credHelpers": {"https://reg.test": "one", "none.test": ""},
        }));
        assert_eq!(file.helper(&Registry::at("reg.test")), Some("one"));
        assert_eq!(file.helper(&Registry::at("none.test")), Some("all"));
        assert_eq!(file.helper(&Registry::docker_hub()), Some("all"));
    }

    #[test]
    fn edits_keep_the_link_and_hide_the_file() {
        let folder = tempfile::tempdir().unwrap();
        let real = folder.path().join("real.json");
        std::fs::write(&real, "{\"detachKeys\": \"ctrl-a\"}").unwrap();
        std::fs::set_permissions(&real, std::fs::Permissions::from_mode(0o644)).unwrap();
        let link = folder.path().join("config.json");
        std::os::unix::fs::symlink("real.json", &link).unwrap();
        let registry = Registry::at("reg.test");
        ConfigFile::edit(&link, |file| file.set(&registry, &user("me", "p"))).unwrap();

        assert!(std::fs::symlink_metadata(&link).unwrap().is_symlink());
        assert_eq!(std::fs::metadata(&real).unwrap().mode() & 0o777, 0o600);
        let file = ConfigFile::read(&link).unwrap();
        assert_eq!(file.0.text("detachKeys"), "ctrl-a");
        assert_eq!(file.credentials(&registry), Some(user("me", "p")));
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 2);
    }

    #[test]
    fn new_files_get_their_folder_and_invalid_files_stay() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("new/config.json");
        ConfigFile::edit(&path, |_| {}).unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"{}");
        std::fs::write(&path, "{\"auths\":").unwrap();
        assert!(ConfigFile::edit(&path, |_| {}).is_err());
        assert_eq!(std::fs::read(&path).unwrap(), b"{\"auths\":");
    }

    #[test]
    fn logins_at_the_same_time_are_all_kept() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("config.json");
        let login = |number: usize| {
            let registry = Registry::at(&format!("reg{number}.test"));
            ConfigFile::edit(&path, |file| file.set(&registry, &user("me", "p"))).unwrap();
        };
        std::thread::scope(|scope| {
            for number in 0..8 {
                scope.spawn(move || login(number));
            }
        });
        let file = ConfigFile::read(&path).unwrap();
        assert_eq!(file.0.entries("auths").len(), 8);
    }

    /// Any JSON value, as other programs may store it.
    fn anything() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            any::<String>().prop_map(Value::from),
        ];
        leaf.prop_recursive(3, 16, 4, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
                prop::collection::btree_map(any::<String>(), inner, 0..4)
                    .prop_map(|map| Value::Object(map.into_iter().collect())),
            ]
        })
    }

    proptest! {
        #[test]
        fn every_login_is_read_as_it_was_written(
            name in "[^:\0]{1,16}",
            password in "[^\0]{0,16}",
        ) {
            let both = format!("{name}:{password}");
            for auth in [
                STANDARD.encode(&both),
                STANDARD_NO_PAD.encode(&both),
                URL_SAFE.encode(&both),
            ] {
                prop_assert_eq!(decode(&auth), Some((name.clone(), password.clone())));
            }
            let registry = Registry::at("reg.test");
            let mut file = file(json!({}));
            file.set(&registry, &user(&name, &password));
            let read = ConfigFile::parse(&file.to_bytes().unwrap()).unwrap();
            prop_assert_eq!(read.credentials(&registry), Some(user(&name, &password)));
        }

        #[test]
        fn login_and_logout_keep_the_rest(
            rest in prop::collection::btree_map("[a-zA-Z]{1,8}", anything(), 0..5),
            other in anything(),
        ) {
            let mut content: Map<String, Value> = rest.into_iter().collect();
            content.insert("auths".to_owned(), json!({"other.test": other}));
            let before = file(Value::Object(content));
            let registry = Registry::at("reg.test");
            let mut after = before.clone();
            after.set(&registry, &user("me", "p"));
            after = ConfigFile::parse(&after.to_bytes().unwrap()).unwrap();
            after.remove(&registry);
            prop_assert_eq!(after, before);
        }

        #[test]
        fn no_file_makes_reading_panic(content in anything()) {
            if let Ok(file) = ConfigFile::parse(json!({"auths": content}).to_string().as_bytes()) {
                file.credentials(&Registry::docker_hub());
                file.helper(&Registry::docker_hub());
            }
        }
    }
}
