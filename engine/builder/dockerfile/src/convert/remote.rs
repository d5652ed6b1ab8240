//! Files from outside: repositories and downloads.

use shoal_buildkit::pb;
use shoal_proto::syntax::boolean;

use crate::Error;
use crate::llb::{Files, NONE, Step, file, source};

/// A repository, as `ADD` and build contexts name it.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Repository {
    /// URL without the parts after `#` and `?`.
    pub(crate) url: String,
    /// Host and path, which are equal for all protocols.
    place: String,
    is_ssh: bool,
    /// Branch, tag or commit; empty for the default branch.
    pub(crate) reference: String,
    pub(crate) folder: String,
    /// Commit that the reference must have.
    pub(crate) checksum: String,
    pub(crate) keeps_git_folder: Option<bool>,
    pub(crate) has_submodules: Option<bool>,
}

impl Repository {
    /// Parses the URL of a repository. Returns `None` for other URLs and for paths.
    pub(crate) fn parse(text: &str) -> Result<Option<Self>, Error> {
        let (address, fragment) = text.split_once('#').unwrap_or((text, ""));
        let (address, query) = address.split_once('?').unwrap_or((address, ""));
        let Some((url, place, is_ssh)) = address_of(address) else {
            return Ok(None);
        };
        let fragment = decoded(fragment);
        let (reference, folder) = fragment.split_once(':').unwrap_or((&fragment, ""));
        let mut repository = Self {
            url,
            place,
            is_ssh,
            reference: reference.to_owned(),
            folder: folder.trim_matches('/').to_owned(),
            ..Self::default()
        };
        repository.read_query(query).map_err(|reason| {
            Error::new(format!("invalid URL of a repository {text:?}: {reason}"))
        })?;
        Ok(Some(repository))
    }

    fn read_query(&mut self, query: &str) -> Result<(), String> {
        for part in query.split('&').filter(|part| !part.is_empty()) {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            let is_flag = ["keep-git-dir", "submodules"].contains(&name);
            let value = &*decoded(value);
            if value.is_empty() && !is_flag {
                return Err(format!("{name:?} has no value"));
            }
            let flag = || match value {
                "" => Ok(Some(true)),
                value => boolean::parse(value)
                    .map(Some)
                    .ok_or_else(|| format!("{name:?} must be true or false")),
            };
            let mut reference = |value: String| match self.reference.as_str() {
                "" => {
                    self.reference = value;
                    Ok(())
                }
                known if known == value => Ok(()),
                known => Err(format!("it names both {known:?} and {value:?}")),
            };
            match name {
                "ref" => reference(value.to_owned())?,
                "tag" => reference(with_prefix("refs/tags/", value))?,
                "branch" => reference(with_prefix("refs/heads/", value))?,
                "subdir" => value.trim_matches('/').clone_into(&mut self.folder),
                "checksum" | "commit" => value.clone_into(&mut self.checksum),
                "keep-git-dir" => self.keeps_git_folder = flag()?,
                "submodules" => self.has_submodules = flag()?,
                _ => return Err(format!("{name:?} is unknown")),
            }
        }
        // Servers do not find a commit by the beginning of its digest.
        if self.reference.is_empty() && [40, 64].contains(&self.checksum.len()) {
            self.reference.clone_from(&self.checksum);
        }
        Ok(())
    }

    pub(crate) fn step(&self, title: String) -> Step {
        let mut identifier = format!("git://{}", self.place);
        if !self.reference.is_empty() || !self.folder.is_empty() {
            identifier.push('#');
            identifier.push_str(&self.reference);
        }
        if !self.folder.is_empty() {
            identifier.push(':');
            identifier.push_str(&self.folder);
        }
        let set = |is_set: bool, value: &str| if is_set { value } else { "" }.to_owned();
        let attributes = [
            ("git.fullurl", self.url.clone()),
            ("git.authtokensecret", "GIT_AUTH_TOKEN".to_owned()),
            ("git.authheadersecret", "GIT_AUTH_HEADER".to_owned()),
            (
                "git.keepgitdir",
                set(self.keeps_git_folder == Some(true), "true"),
            ),
            (
                "git.skipsubmodules",
                set(self.has_submodules == Some(false), "true"),
            ),
            ("git.checksum", self.checksum.clone()),
            ("git.mountsshsock", set(self.is_ssh, "default")),
        ];
        let mut capabilities = vec!["source.git", "source.git.fullurl"];
        let optional = [
            (self.keeps_git_folder == Some(true), "source.git.keepgitdir"),
            (
                self.has_submodules == Some(false),
                "source.git.skipsubmodules",
            ),
            (!self.checksum.is_empty(), "source.git.checksum"),
            (self.is_ssh, "source.git.mountsshsock"),
        ];
        let optional = optional.into_iter().filter(|(is_needed, _)| *is_needed);
        capabilities.extend(optional.map(|(_, name)| name));
        source::source(identifier, attributes, title, &capabilities)
    }
}

/// Finds the URL and the place of a repository. By HTTP, only a path that ends with `.git` is one.
fn address_of(address: &str) -> Option<(String, String, bool)> {
    if let Some((scheme, rest)) = address.split_once("://") {
        let is_repository = match scheme {
            "http" | "https" => rest.ends_with(".git"),
            "git" | "ssh" => true,
            _ => false,
        };
        let place = rest.rsplit_once('@').map_or(rest, |(_, place)| place);
        return is_repository.then(|| (address.to_owned(), place.to_owned(), scheme == "ssh"));
    }
    // The short form of SSH: user@host:path.
    let (user, rest) = address.split_once('@')?;
    let (host, path) = rest.split_once(':')?;
    let is_name = |text: &str| !text.is_empty() && !text.contains('/');
    (is_name(user) && is_name(host)).then(|| (address.to_owned(), format!("{host}/{path}"), true))
}

fn with_prefix(prefix: &str, name: &str) -> String {
    match name.starts_with(prefix) {
        true => name.to_owned(),
        false => format!("{prefix}{name}"),
    }
}

pub(crate) fn is_download(text: &str) -> bool {
    text.starts_with("http://") || text.starts_with("https://")
}

/// A step that downloads one file.
pub(crate) fn download(url: &str, file_name: &str, checksum: &str, title: String) -> Step {
    let mut capabilities = vec!["source.http"];
    if !checksum.is_empty() {
        capabilities.push("source.http.checksum");
    }
    let attributes = [
        ("http.filename", file_name.to_owned()),
        ("http.checksum", checksum.to_owned()),
    ];
    source::source(url.to_owned(), attributes, title, &capabilities)
}

/// A step that gets a repository or a download, which then has the name `file_name`. Returns `None` for other
/// texts.
pub(crate) fn source(url: &str, file_name: &str, title: String) -> Result<Option<Step>, Error> {
    if let Some(repository) = Repository::parse(url)? {
        return Ok(Some(repository.step(title)));
    }
    Ok(is_download(url).then(|| download(url, file_name, "", title)))
}

/// Returns the name that a download gets: the last part of the path in its URL.
pub(crate) fn file_name(url: &str) -> String {
    let path = url.split(['?', '#']).next().unwrap_or(url);
    let path = path.split_once("://").map_or(path, |(_, path)| path);
    let path = decoded(path);
    let name = path.trim_end_matches('/').rsplit_once('/');
    name.map_or("__unnamed__", |(_, name)| name).to_owned()
}

/// Replaces the percent codes in a part of a URL.
fn decoded(text: &str) -> std::borrow::Cow<'_, str> {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy()
}

/// Unpacks a download into an empty folder. With `as_root`, the files do not keep their owners.
pub(crate) fn unpack(files: Files, path: &str, as_root: bool) -> Step {
    let action = pb::FileActionCopy {
        attempt_unpack_docker_compatibility: true,
        dir_copy_contents: false,
        owner: as_root.then(|| file::owner("0:0", NONE)),
        ..file::copy(path, "/")
    };
    prepare(files, action)
}

/// Moves a folder of a context to the top.
pub(crate) fn subfolder(files: Files, path: &str) -> Step {
    let action = pb::FileActionCopy {
        dir_copy_contents: true,
        ..file::copy(path, "/")
    };
    prepare(files, action)
}

fn prepare(files: Files, action: pb::FileActionCopy) -> Step {
    let mut step = file::FileStep::new(None, "[internal] prepare remote build context");
    step.copy(files, action);
    step.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identifier(url: &str) -> Option<String> {
        let repository = Repository::parse(url).unwrap()?;
        match repository.step(String::new()).operation {
            pb::op::Op::Source(source) => Some(source.identifier),
            _ => None,
        }
    }

    #[test]
    fn repositories_are_told_from_downloads_and_paths() {
        for (url, expected) in [
            (
                "https://example.com/a/b.git",
                Some("git://example.com/a/b.git"),
            ),
            (
                "https://example.com/b.git#v1:docs/",
                Some("git://example.com/b.git#v1:docs"),
            ),
            (
                "https://me:secret@example.com/b.git",
                Some("git://example.com/b.git"),
            ),
            (
                "git@example.com:a/b.git#main",
                Some("git://example.com/a/b.git#main"),
            ),
            ("ssh://git@example.com/b", Some("git://example.com/b")),
            (
                "https://example.com/b.git?tag=v1",
                Some("git://example.com/b.git#refs/tags/v1"),
            ),
            (
                "https://example.com/b.git?checksum=abcd1234",
                Some("git://example.com/b.git"),
            ),
            ("https://example.com/b.tar.gz", None),
            ("./git@example.com:a", None),
            ("folder/file", None),
        ] {
            assert_eq!(identifier(url).as_deref(), expected, "{url}");
        }
    }

    #[test]
    fn a_malformed_query_is_refused() {
        for query in ["tag", "submodules=perhaps", "color=red", "branch=a&tag=b"] {
            let url = format!("https://example.com/b.git?{query}");
            assert!(Repository::parse(&url).is_err(), "{query}");
        }
    }

    #[test]
    fn a_folder_of_a_repository_may_be_encoded() {
        for rest in ["#main:a%20b", "?subdir=a%20b"] {
            let found = Repository::parse(&format!("https://example.com/b.git{rest}"));
            assert_eq!(found.unwrap().unwrap().folder, "a b");
        }
    }

    #[test]
    fn a_download_keeps_its_name() {
        assert_eq!(file_name("https://example.com/a/b.tgz?x=/y"), "b.tgz");
        assert_eq!(file_name("https://example.com/a/"), "a");
        assert_eq!(file_name("https://example.com/a%2B1%20b+c"), "a+1 b+c");
        assert_eq!(file_name("https://example.com"), "__unnamed__");
    }
}
