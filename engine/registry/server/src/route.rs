//! Reads what a request asks for.

use http::Method;
use shoal_image::Digest;
use shoal_image::reference::Reference;
use strum::IntoStaticStr;

use crate::digest::AnyDigest;
use crate::reply::Refusal;

/// A tag or a digest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Name {
    Tag(String),
    Digest(AnyDigest),
}

impl Name {
    /// Returns the digest that the client has used, or `stored` for a tag.
    pub(crate) fn digest_or(&self, stored: Digest) -> AnyDigest {
        match self {
            Self::Tag(_) => stored.into(),
            Self::Digest(digest) => *digest,
        }
    }
}

impl std::fmt::Display for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Tag(tag) => tag.fmt(f),
            Self::Digest(digest) => digest.fmt(f),
        }
    }
}

/// The part of a repository that a request is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Target {
    Manifest(Name),
    Blob(AnyDigest),
    /// A place for new uploads.
    Uploads,
    Upload(String),
    Tags,
    Referrers(AnyDigest),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Route {
    /// The page that load balancers check. As in registry 2, it needs no login.
    Root,
    /// The request by which clients find out whether this is a registry.
    Version,
    /// The list of all repositories.
    Catalog,
    Repository {
        name: String,
        target: Target,
    },
}

impl Route {
    pub(crate) fn parse(path: &str) -> Result<Self, Refusal> {
        if path == "/" {
            return Ok(Self::Root);
        }
        let unknown = || Refusal::missing("UNSUPPORTED", "the registry has no such page");
        let rest = path.strip_prefix("/v2").ok_or_else(unknown)?;
        let rest = match rest.strip_suffix('/').unwrap_or(rest) {
            "" => return Ok(Self::Version),
            "/_catalog" => return Ok(Self::Catalog),
            rest => rest.strip_prefix('/').ok_or_else(unknown)?,
        };
        let (name, target) = split(rest).ok_or_else(unknown)??;
        let reference = Reference::parse(&format!("registry.invalid/{name}"));
        if !reference.is_ok_and(|reference| reference.is_name_only()) {
            let text = format!("invalid repository name {name:?}");
            return Err(Refusal::invalid("NAME_INVALID", text));
        }
        let name = name.to_owned();
        Ok(Self::Repository { name, target })
    }
}

/// Separates the name of a repository from the rest of the path. Returns `None` for an unknown page.
fn split(path: &str) -> Option<Result<(&str, Target), Refusal>> {
    if let Some(name) = path.strip_suffix("/tags/list") {
        return Some(Ok((name, Target::Tags)));
    }
    if let Some((name, upload)) = path.rsplit_once("/blobs/uploads") {
        let target = match upload.strip_prefix('/').unwrap_or(upload) {
            "" => Target::Uploads,
            id if !id.contains('/') => Target::Upload(id.to_owned()),
            _ => return None,
        };
        return Some(Ok((name, target)));
    }
    let (rest, last) = path.rsplit_once('/')?;
    let (name, kind) = rest.rsplit_once('/')?;
    let digest = || AnyDigest::parse(last);
    let target = match kind {
        "blobs" => digest().map(Target::Blob),
        "referrers" => digest().map(Target::Referrers),
        "manifests" if last.contains(':') => {
            digest().map(|one| Target::Manifest(Name::Digest(one)))
        }
        "manifests" => tag(last).map(|tag| Target::Manifest(Name::Tag(tag))),
        _ => return None,
    };
    Some(target.map(|target| (name, target)))
}

fn tag(text: &str) -> Result<String, Refusal> {
    let any = Reference::parse("any").and_then(|any| any.with_tag(text));
    match any {
        Ok(_) => Ok(text.to_owned()),
        Err(_) => Err(Refusal::invalid(
            "TAG_INVALID",
            format!("invalid tag {text:?}"),
        )),
    }
}

/// What a client wants to do with a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub(crate) enum Action {
    Pull,
    Push,
    Delete,
}

impl Action {
    /// Returns the right that a request needs.
    pub(crate) fn of(method: &Method, target: &Target) -> Self {
        match (method, target) {
            (&Method::DELETE, Target::Upload(_)) | (_, Target::Uploads | Target::Upload(_)) => {
                Self::Push
            }
            (&Method::GET | &Method::HEAD, _) => Self::Pull,
            (&Method::DELETE, _) => Self::Delete,
            _ => Self::Push,
        }
    }
}

/// Returns a parameter of the query.
pub(crate) fn parameter(query: &str, key: &str) -> Option<String> {
    let mut pairs = form_urlencoded::parse(query.as_bytes());
    let (_, value) = pairs.find(|(name, _)| name == key)?;
    Some(value.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_name_repositories_of_any_depth() {
        let digest = AnyDigest::from(Digest::of(b"x"));
        let in_app = |target| Route::Repository {
            name: "team/app".to_owned(),
            target,
        };
        for (path, expected) in [
            ("/v2/".to_owned(), Route::Version),
            ("/v2/_catalog".to_owned(), Route::Catalog),
            ("/v2/_catalog/".to_owned(), Route::Catalog),
            ("/v2/team/app/tags/list/".to_owned(), in_app(Target::Tags)),
            ("/v2/team/app/tags/list".to_owned(), in_app(Target::Tags)),
            (
                "/v2/team/app/manifests/1.0".to_owned(),
                in_app(Target::Manifest(Name::Tag("1.0".to_owned()))),
            ),
            (
                format!("/v2/team/app/manifests/{digest}"),
                in_app(Target::Manifest(Name::Digest(digest))),
            ),
            (
                format!("/v2/team/app/blobs/{digest}"),
                in_app(Target::Blob(digest)),
            ),
            (
                "/v2/team/app/blobs/uploads/".to_owned(),
                in_app(Target::Uploads),
            ),
            (
                "/v2/team/app/blobs/uploads/a1".to_owned(),
                in_app(Target::Upload("a1".to_owned())),
            ),
            (
                // `tags` and `blobs` are also valid names.
                "/v2/tags/blobs/manifests/list".to_owned(),
                Route::Repository {
                    name: "tags/blobs".to_owned(),
                    target: Target::Manifest(Name::Tag("list".to_owned())),
                },
            ),
        ] {
            assert_eq!(Route::parse(&path), Ok(expected), "{path}");
        }
    }

    #[test]
    fn nonsense_is_refused_with_the_code_of_the_specification() {
        for (path, code) in [
            ("/v1/", "UNSUPPORTED"),
            ("/v2/app", "UNSUPPORTED"),
            ("/v2/App/tags/list", "NAME_INVALID"),
            ("/v2/../etc/tags/list", "NAME_INVALID"),
            ("/v2/a:1/tags/list", "NAME_INVALID"),
            ("/v2/a/manifests/-x", "TAG_INVALID"),
            ("/v2/a/manifests/sha512:00", "DIGEST_INVALID"),
            ("/v2/a/blobs/latest", "DIGEST_INVALID"),
        ] {
            let refusal = Route::parse(path).expect_err(path);
            assert_eq!(refusal.code, code, "{path}: {refusal:?}");
        }
    }

    #[test]
    fn each_request_needs_one_right() {
        let digest = AnyDigest::from(Digest::of(b"x"));
        for (method, target, action) in [
            (Method::HEAD, Target::Blob(digest), Action::Pull),
            (Method::GET, Target::Tags, Action::Pull),
            (Method::DELETE, Target::Blob(digest), Action::Delete),
            (Method::POST, Target::Uploads, Action::Push),
            (Method::GET, Target::Upload(String::new()), Action::Push),
            (Method::DELETE, Target::Upload(String::new()), Action::Push),
            (
                Method::PUT,
                Target::Manifest(Name::Digest(digest)),
                Action::Push,
            ),
        ] {
            assert_eq!(Action::of(&method, &target), action, "{method} {target:?}");
        }
    }
}
