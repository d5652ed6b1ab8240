//! [`Address`], the URL of a repository with a reference and a folder.

use crate::BuildError;

/// A repository, and the part of it that a build uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    /// URL in a form that `git` understands.
    pub url: String,
    /// Branch, tag or commit; empty for the default branch.
    pub reference: String,
    /// Folder in the repository; empty for all files.
    pub folder: String,
}

/// Protocols of repositories. Others, such as `ext`, can run programs.
const SCHEMES: [&str; 4] = ["https://", "http://", "ssh://", "git://"];

impl Address {
    /// Reads the address of a build step: `git://HOST/PATH#REFERENCE:FOLDER`, and the URL that the client has
    /// used, which is empty in the steps of old clients.
    pub(crate) fn of_source(identifier: &str, url: &str) -> Result<Self, BuildError> {
        let rest = identifier.trim_start_matches("git://");
        let (place, fragment) = rest.split_once('#').unwrap_or((rest, ""));
        let url = if url.is_empty() {
            let place = place.trim_start_matches("https://");
            format!("https://{place}")
        } else {
            url.split('#').next().unwrap_or_default().to_owned()
        };
        Self::new(url, fragment)
    }

    fn new(url: String, fragment: &str) -> Result<Self, BuildError> {
        let (reference, folder) = fragment.split_once(':').unwrap_or((fragment, ""));
        let has_scheme = SCHEMES.iter().any(|scheme| url.starts_with(scheme));
        if !has_scheme && !is_scp(&url) {
            return Err(BuildError::invalid(format!(
                "invalid address of a git repository {url:?}: use https, http, ssh or git"
            )));
        }
        // `git` would take it for an option.
        if reference.starts_with('-') {
            let text = format!("invalid reference {reference:?} of a git repository");
            return Err(BuildError::invalid(text));
        }
        Ok(Self {
            url,
            reference: reference.to_owned(),
            folder: folder.to_owned(),
        })
    }

    /// Returns the URL without the user and password of HTTP, which must not get into the repository.
    pub(crate) fn plain_url(&self) -> String {
        match self.url.split_once("://") {
            Some((scheme @ ("http" | "https"), rest)) => {
                let (server, path) = rest.split_once('/').unwrap_or((rest, ""));
                let server = server.rsplit_once('@').map_or(server, |(_, server)| server);
                format!("{scheme}://{server}/{path}")
            }
            _ => self.url.clone(),
        }
    }

    /// Returns the host of the repository, without a port.
    pub(crate) fn host(&self) -> &str {
        self.server().split(':').next().unwrap_or_default()
    }

    /// Returns the host in a URL with a scheme, and its port if the URL has one.
    pub(crate) fn server(&self) -> &str {
        let place = self
            .url
            .split_once("://")
            .map_or(&*self.url, |(_, place)| place);
        let place = place.split('/').next().unwrap_or_default();
        place.rsplit_once('@').map_or(place, |(_, host)| host)
    }

    /// Returns the URL and the reference without a password, for messages.
    pub(crate) fn shown(&self) -> String {
        let mut url = self.url.clone();
        if let Some((scheme, rest)) = self.url.split_once("://")
            && let Some((user, place)) = rest.split_once('@')
            && !user.contains('/')
        {
            url = format!("{scheme}://{place}");
        }
        if self.reference.is_empty() {
            url
        } else {
            format!("{url}#{}", self.reference)
        }
    }
}

/// Returns whether an address has the form `user@host:path`, which means SSH.
fn is_scp(url: &str) -> bool {
    let Some((host, path)) = url.split_once(':') else {
        return false;
    };
    let is_name = |text: &str| {
        let is_letter = |letter: char| letter.is_ascii_alphanumeric() || "._-".contains(letter);
        !text.is_empty() && !text.starts_with('-') && text.chars().all(is_letter)
    };
    host.split_once('@')
        .is_some_and(|(user, host)| is_name(user) && is_name(host))
        && !path.is_empty()
        && !path.starts_with("//")
}

/// Returns whether a text is the whole digest of a commit.
pub(crate) fn is_commit(text: &str) -> bool {
    [40, 64].contains(&text.len())
        && text
            .bytes()
            .all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_with_reference_and_folder() {
        for (identifier, url, expected) in [
            (
                "git://host.test/a.git",
                "",
                ("https://host.test/a.git", "", ""),
            ),
            (
                "git://host.test/a.git#main:sub/dir",
                "http://host.test:80/a.git",
                ("http://host.test:80/a.git", "main", "sub/dir"),
            ),
            (
                "git://host.test/a.git#:dir",
                "git@host.test:a.git",
                ("git@host.test:a.git", "", "dir"),
            ),
        ] {
            let address = Address::of_source(identifier, url).unwrap();
            let read = (&*address.url, &*address.reference, &*address.folder);
            assert_eq!(read, expected, "{identifier}");
            assert_eq!(address.host(), "host.test");
        }
    }

    #[test]
    fn passwords_are_no_part_of_the_plain_address() {
        for (url, plain) in [
            (
                "https://me:token@host.test/a.git",
                "https://host.test/a.git",
            ),
            ("https://host.test/a@b.git", "https://host.test/a@b.git"),
            ("git@host.test:a.git", "git@host.test:a.git"),
        ] {
            let address = Address::of_source("git://host.test/a.git", url).unwrap();
            assert_eq!(address.plain_url(), plain);
        }
    }

    #[test]
    fn addresses_that_run_programs_or_read_files_are_refused() {
        for url in [
            "ext::sh -c true",
            "file:///etc",
            "/etc",
            "--upload-pack=x",
            "-x@host:path",
            "user@-oProxyCommand=x:path",
            "fd::3",
        ] {
            assert!(
                Address::of_source("git://host.test/a", url).is_err(),
                "{url}"
            );
        }
        assert!(Address::of_source("git://host.test/a#--all", "").is_err());
    }

    #[test]
    fn passwords_are_not_shown() {
        let address = Address::of_source("git://h/a#main", "https://me:secret@h/a").unwrap();
        assert_eq!(address.shown(), "https://h/a#main");
    }
}
