//! Who may do what: the users in a file of `htpasswd`, and their rights in a second file.
//!
//! Clients are asked to send their password with each request. Where `anonymous` has rights, they are asked to
//! exchange it for a token instead, because otherwise most programs cannot pull without a password. Tokens are the
//! exception, because buildx asks for them itself, without the authorities in `/etc/docker/certs.d`. Both are
//! always accepted.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::StatusCode;
use http::header::{AUTHORIZATION, HeaderMap};
use parking_lot::Mutex;
use shoal_image::Digest;
use shoal_image::reference::glob;
use tokio::time::Instant;

use crate::reply::Refusal;
use crate::route::Action;

/// Name of clients without a password, in the file with the rights and in the log.
const ANONYMOUS: &str = "anonymous";

/// Time for which a password that was right is not hashed again. The hash is slow on purpose.
const PASSWORD_LIFE: Duration = Duration::from_secs(300);

/// Time for which a token is valid.
pub(crate) const TOKEN_LIFE: Duration = Duration::from_secs(300);

/// Time for which a user gets the same token. A token is valid for longer by this time.
const TOKEN_REST: Duration = Duration::from_secs(60);

/// Files that limit the access to a registry.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AccessFiles {
    /// Users and the bcrypt hashes of their passwords, as `htpasswd -B` writes them. Without this
    /// file, everybody has all rights.
    pub users: Option<PathBuf>,
    /// Rights of the users. Without this file, every user has all rights, and clients without a
    /// password have none.
    pub rights: Option<PathBuf>,
}

/// Error in one of the [`AccessFiles`].
#[derive(Debug, thiserror::Error)]
pub enum AccessError {
    #[error("cannot read {}", .0.display())]
    Unreadable(PathBuf, #[source] std::io::Error),
    #[error("{}, line {line}: {reason}", .path.display())]
    Invalid {
        path: PathBuf,
        line: usize,
        reason: String,
    },
}

/// A line of the file with the rights.
#[derive(Debug, PartialEq, Eq)]
struct Rule {
    /// User name; `*` for every user with a password.
    user: String,
    /// Greatest action that the rule allows. Each action includes the ones before it.
    action: Action,
    /// Pattern for the names of repositories. `*` matches a part between two slashes, and `**` at the
    /// end matches everything.
    repositories: String,
}

impl Rule {
    fn matches(&self, repository: &str) -> bool {
        let (pattern, name) = match self.repositories.strip_suffix("**") {
            None => (self.repositories.as_str(), repository),
            Some("") => return true,
            // Compare only the part that the pattern has before the last slash.
            Some(folder) => {
                let slashes = repository.match_indices('/');
                let depth = folder.matches('/').count();
                match slashes.map(|(position, _)| position + 1).nth(depth - 1) {
                    Some(end) => (folder, &repository[..end]),
                    None => return false,
                }
            }
        };
        glob(pattern, name).unwrap_or(false)
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Rules {
    /// Password hashes by user; `None` without a file.
    users: Option<HashMap<String, String>>,
    rights: Option<Vec<Rule>>,
}

/// State of the files when they were read.
type Stamps = [Option<(SystemTime, u64)>; 2];

#[derive(Debug)]
struct Loaded {
    rules: Arc<Rules>,
    stamps: Stamps,
    /// Digests of headers with a right password, and the time when it was checked.
    checked: HashMap<Digest, Instant>,
    /// Users by their tokens, and the time when each token was issued.
    tokens: HashMap<String, (String, Instant)>,
}

/// The users and their rights. Changes of the files count from the next request on.
#[derive(Debug)]
pub(crate) struct Access {
    files: AccessFiles,
    loaded: Mutex<Loaded>,
}

impl Access {
    pub(crate) fn open(files: AccessFiles) -> Result<Self, AccessError> {
        let loaded = Loaded {
            stamps: stamps(&files),
            rules: Arc::new(read(&files)?),
            checked: HashMap::new(),
            tokens: HashMap::new(),
        };
        Ok(Self {
            files,
            loaded: Mutex::new(loaded),
        })
    }

    /// Returns the current rules. Keeps the old ones if the new files are invalid.
    fn rules(&self) -> Arc<Rules> {
        let now = stamps(&self.files);
        let mut loaded = self.loaded.lock();
        if loaded.stamps != now {
            loaded.stamps = now;
            match read(&self.files) {
                Ok(rules) => {
                    loaded.rules = Arc::new(rules);
                    loaded.checked.clear();
                    loaded.tokens.clear();
                }
                Err(error) => {
                    let error = shoal_proto::error::chain(&error);
                    tracing::error!(error, "keeping the old users and rights");
                }
            }
        }
        Arc::clone(&loaded.rules)
    }

    fn is_checked(&self, header: &Digest) -> bool {
        let mut loaded = self.loaded.lock();
        loaded.checked.retain(|_, at| at.elapsed() < PASSWORD_LIFE);
        loaded.checked.contains_key(header)
    }

    /// Returns the user who has sent a request.
    ///
    /// # Errors
    /// Fails if the password or the token is wrong.
    pub(crate) async fn user(&self, headers: &HeaderMap) -> Result<String, Refusal> {
        let rules = self.rules();
        let (Some(users), Some(header)) = (&rules.users, headers.get(AUTHORIZATION)) else {
            return Ok(ANONYMOUS.to_owned());
        };
        let header = header.to_str().unwrap_or_default();
        if let Some(token) = header.strip_prefix("Bearer ") {
            return self.user_of(token);
        }
        let (user, password) = credentials(header).ok_or_else(|| unauthorized("unknown scheme"))?;
        if user.is_empty() && password.is_empty() {
            return Ok(ANONYMOUS.to_owned());
        }
        // Checking the hash of another user takes as long, so the time of the answer does not tell which
        // users exist.
        let known = users.get(&user);
        let Some(hash) = known.or_else(|| users.values().next()).cloned() else {
            return Err(unauthorized("there are no users"));
        };
        let is_known = known.is_some();
        // After a change of the password, the old header counts no more.
        let key = Digest::of(format!("{hash} {header}").as_bytes());
        if is_known && self.is_checked(&key) {
            return Ok(user);
        }
        let checked =
            tokio::task::spawn_blocking(move || bcrypt::verify(password, &hash).unwrap_or(false));
        if checked.await.unwrap_or(false) && is_known {
            self.loaded.lock().checked.insert(key, Instant::now());
            return Ok(user);
        }
        Err(unauthorized("wrong user name or password"))
    }

    fn user_of(&self, token: &str) -> Result<String, Refusal> {
        let loaded = self.loaded.lock();
        let known = loaded.tokens.get(token);
        let valid = known.filter(|(_, issued)| issued.elapsed() < TOKEN_LIFE + TOKEN_REST);
        let user = valid.map(|(user, _)| user.clone());
        user.ok_or_else(|| unauthorized("the token has expired"))
    }

    /// Returns a token for a user. A user gets the same token for a while, so that nobody can fill the
    /// memory with tokens.
    pub(crate) fn token(&self, user: &str) -> String {
        let mut loaded = self.loaded.lock();
        let tokens = &mut loaded.tokens;
        tokens.retain(|_, (_, issued)| issued.elapsed() < TOKEN_LIFE + TOKEN_REST);
        let young = |issued: &Instant| issued.elapsed() < TOKEN_REST;
        let mut known = tokens.iter();
        if let Some((token, _)) = known.find(|(_, (owner, issued))| owner == user && young(issued))
        {
            return token.clone();
        }
        let token = format!(
            "{:032x}{:032x}",
            rand::random::<u128>(),
            rand::random::<u128>()
        );
        tokens.insert(token.clone(), (user.to_owned(), Instant::now()));
        token
    }

    /// Returns whether a user may do something with a repository.
    pub(crate) fn allows(&self, user: &str, action: Action, repository: &str) -> bool {
        self.rules().allow(user, action, repository)
    }

    /// Checks whether a user may do something with a repository.
    ///
    /// # Errors
    /// Asks a client without a password for one, and refuses a user without the right.
    pub(crate) fn check(
        &self,
        user: &str,
        action: Action,
        repository: &str,
    ) -> Result<(), Refusal> {
        if self.allows(user, action, repository) {
            return Ok(());
        }
        if user == ANONYMOUS {
            return Err(unauthorized("authentication required"));
        }
        let action = action.into_str();
        let text = format!("requested access to the resource is denied: {user} may not {action}");
        Err(Refusal::new(StatusCode::FORBIDDEN, "DENIED", text))
    }

    /// Checks the request by which clients find out how to log in, and whether a password is right.
    ///
    /// # Errors
    /// Refuses clients that send neither a password nor a token.
    pub(crate) fn check_login(&self, user: &str, headers: &HeaderMap) -> Result<(), Refusal> {
        let is_guest = headers.contains_key(AUTHORIZATION) && self.has_guests();
        if self.rules().users.is_none() || user != ANONYMOUS || is_guest {
            return Ok(());
        }
        Err(unauthorized("authentication required"))
    }

    /// Returns whether a rule gives rights to clients without a password.
    pub(crate) fn has_guests(&self) -> bool {
        let rules = self.rules();
        let mut rights = rules.rights.iter().flatten();
        rights.any(|rule| rule.user == ANONYMOUS)
    }
}

impl Rules {
    fn allow(&self, user: &str, action: Action, repository: &str) -> bool {
        if self.users.is_none() {
            return true;
        }
        let Some(rights) = &self.rights else {
            return user != ANONYMOUS;
        };
        rights.iter().any(|rule| {
            // A login takes no right away.
            let is_meant = [user, ANONYMOUS].contains(&rule.user.as_str())
                || rule.user == "*" && user != ANONYMOUS;
            is_meant && action <= rule.action && rule.matches(repository)
        })
    }
}

/// The server adds to this refusal how clients log in.
fn unauthorized(reason: &str) -> Refusal {
    Refusal::new(StatusCode::UNAUTHORIZED, "UNAUTHORIZED", reason)
}

/// Reads the user name and the password from the header `Authorization`.
fn credentials(header: &str) -> Option<(String, String)> {
    let (scheme, encoded) = header.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let text = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
    let (user, password) = text.split_once(':')?;
    Some((user.to_owned(), password.to_owned()))
}

fn stamps(files: &AccessFiles) -> Stamps {
    [&files.users, &files.rights].map(|path| {
        let found = std::fs::metadata(path.as_ref()?).ok()?;
        Some((found.modified().ok()?, found.len()))
    })
}

fn read(files: &AccessFiles) -> Result<Rules, AccessError> {
    let users = files.users.as_deref().map(|path| {
        let lines = lines(path)?.into_iter();
        let users = lines
            .map(|(line, text)| read_user(&text).map_err(|reason| invalid(path, line, reason)));
        users.collect::<Result<HashMap<_, _>, _>>()
    });
    let rights = files.rights.as_deref().map(|path| {
        let lines = lines(path)?.into_iter();
        let rules = lines
            .map(|(line, text)| read_rule(&text).map_err(|reason| invalid(path, line, reason)));
        rules.collect::<Result<Vec<_>, _>>()
    });
    Ok(Rules {
        users: users.transpose()?,
        rights: rights.transpose()?,
    })
}

fn invalid(path: &Path, line: usize, reason: &str) -> AccessError {
    AccessError::Invalid {
        path: path.to_owned(),
        line,
        reason: reason.to_owned(),
    }
}

/// Returns the lines of a file with their numbers, without empty lines and comments.
fn lines(path: &Path) -> Result<Vec<(usize, String)>, AccessError> {
    let text = shoal_proto::syntax::text::read(path)
        .map_err(|error| AccessError::Unreadable(path.to_owned(), error))?;
    let lines = text.lines().enumerate();
    let lines = lines.map(|(number, line)| (number + 1, line.trim().to_owned()));
    Ok(lines
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
        .collect())
}

/// Reads a line such as `anna:$2y$05$…`.
fn read_user(line: &str) -> Result<(String, String), &'static str> {
    let (user, hash) = line.split_once(':').ok_or("expected USER:HASH")?;
    let is_bcrypt = ["$2a$", "$2b$", "$2x$", "$2y$"]
        .iter()
        .any(|start| hash.starts_with(start));
    if !is_bcrypt || hash.len() != 60 {
        return Err("the password is not hashed with bcrypt: use htpasswd -B");
    }
    if user.is_empty() || user == ANONYMOUS || user == "*" {
        return Err("this user name is reserved");
    }
    Ok((user.to_owned(), hash.to_owned()))
}

/// Reads a line such as `anna push team/*`.
fn read_rule(line: &str) -> Result<Rule, &'static str> {
    let words: Vec<_> = line.split_whitespace().collect();
    let [user, action, repositories] = words[..] else {
        return Err("expected USER ACTION REPOSITORIES");
    };
    let action = [Action::Pull, Action::Push, Action::Delete]
        .into_iter()
        .find(|known| known.into_str().eq_ignore_ascii_case(action))
        .ok_or("the action must be pull, push or delete")?;
    let is_plain = |sign: char| sign.is_ascii_alphanumeric() || "._-/*".contains(sign);
    if !repositories.chars().all(is_plain) {
        return Err(
            "a pattern for repositories can contain letters, digits and the signs . _ - / *",
        );
    }
    let rest = repositories.strip_suffix("**").unwrap_or(repositories);
    if rest.contains("**")
        || rest.len() < repositories.len() && !(rest.is_empty() || rest.ends_with('/'))
    {
        return Err("** must stand at the end, alone or after a slash");
    }
    Ok(Rule {
        user: user.to_owned(),
        action,
        repositories: repositories.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(rights: &str) -> Rules {
        let rights = rights.lines().map(|line| read_rule(line).expect(line));
        Rules {
            users: Some(HashMap::new()),
            rights: Some(rights.collect()),
        }
    }

    #[test]
    fn rights_include_smaller_ones() {
        for pattern in ["team/[", "a**", "**/b"] {
            assert!(
                read_rule(&format!("anna pull {pattern}")).is_err(),
                "{pattern}"
            );
        }
        let rules = rules(
            "ci push */cache/**\nanna push team/*\n* pull team/*\nanonymous pull public\nroot delete **",
        );
        for (user, action, repository, allowed) in [
            ("anna", Action::Push, "team/app", true),
            ("anna", Action::Pull, "team/app", true),
            ("anna", Action::Delete, "team/app", false),
            ("ben", Action::Pull, "team/app", true),
            ("ben", Action::Push, "team/app", false),
            ("root", Action::Delete, "team/app", true),
            ("ci", Action::Push, "team/cache/a/b", true),
            ("ci", Action::Push, "team/cache", false),
            ("ci", Action::Push, "team/a/cache/b", false),
            (ANONYMOUS, Action::Pull, "team/app", false),
            (ANONYMOUS, Action::Pull, "public", true),
            ("ben", Action::Pull, "public", true),
            ("ben", Action::Push, "public", false),
        ] {
            let found = rules.allow(user, action, repository);
            assert_eq!(found, allowed, "{user} {action:?} {repository}");
        }
    }

    #[test]
    fn without_files_everybody_may_do_everything() {
        assert!(Rules::default().allow(ANONYMOUS, Action::Delete, "app"));
        let users = Rules {
            users: Some(HashMap::new()),
            rights: None,
        };
        assert!(users.allow("anna", Action::Delete, "app"));
        assert!(!users.allow(ANONYMOUS, Action::Pull, "app"));
    }

    #[tokio::test]
    async fn files_are_read_as_people_save_them_and_read_again_after_a_change() {
        let folder = tempfile::tempdir().expect("folder");
        let path = folder.path().join("users");
        let hash = bcrypt::hash("right", 4).expect("hash");
        let write = |text: String| std::fs::write(&path, text).expect("write");
        write(format!("\u{feff}# users\r\n\r\nanna:{hash}\r\n"));
        let files = AccessFiles {
            users: Some(path.clone()),
            rights: None,
        };
        let access = Access::open(files.clone()).expect("valid files");
        let login = |user: &str, password: &str| {
            let text = format!("Basic {}", STANDARD.encode(format!("{user}:{password}")));
            let mut headers = HeaderMap::new();
            headers.insert(AUTHORIZATION, text.parse().expect("header"));
            headers
        };
        assert_eq!(
            access.user(&login("anna", "right")).await,
            Ok("anna".to_owned())
        );
        assert_eq!(
            access.user(&login("anna", "right")).await,
            Ok("anna".to_owned())
        );
        for wrong in [
            login("anna", "wrong"),
            login("ben", "right"),
            login("anna", ""),
        ] {
            let refusal = access.user(&wrong).await.expect_err("accepted");
            assert_eq!(refusal.status, StatusCode::UNAUTHORIZED);
        }

        write("anna:plain text\n".to_owned());
        assert!(
            access.user(&login("anna", "right")).await.is_ok(),
            "the old file counts"
        );
        let error = Access::open(files)
            .expect_err("an invalid file")
            .to_string();
        assert!(
            error.contains("line 1") && error.contains("htpasswd -B"),
            "{error}"
        );
        write(format!(
            "ben:{hash}\nanna:{}\n",
            bcrypt::hash("new", 4).expect("hash")
        ));
        assert!(access.user(&login("anna", "right")).await.is_err());
        assert!(access.user(&login("ben", "right")).await.is_ok());
    }
}
