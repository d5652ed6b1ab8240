//! Names of images, as users write them.

use crate::credentials::Registry;

/// Parts of an image's name. The daemon checks whether the name is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Name<'a> {
    pub repository: &'a str,
    /// Empty if the name has no tag.
    tag: &'a str,
    /// Empty if the name has no digest.
    digest: &'a str,
}

impl<'a> Name<'a> {
    pub fn parse(name: &'a str) -> Self {
        let (rest, digest) = name.split_once('@').unwrap_or((name, ""));
        let (repository, tag) = split_name(rest);
        Self {
            repository,
            tag,
            digest,
        }
    }

    /// Returns whether the name has neither a tag nor a digest.
    pub fn is_name_only(&self) -> bool {
        self.tag.is_empty() && self.digest.is_empty()
    }

    /// Returns the name with the tag `latest` if the name has neither a tag nor a digest.
    pub fn or_latest(self) -> Self {
        let tag = if self.is_name_only() {
            "latest"
        } else {
            self.tag
        };
        Self { tag, ..self }
    }

    /// Returns the value of the API's parameter `tag`: the digest if the name has one, else the tag.
    pub fn version(&self) -> &'a str {
        if self.digest.is_empty() {
            self.tag
        } else {
            self.digest
        }
    }

    /// Returns the complete name, such as `docker.io/library/busybox:latest`.
    pub fn full(&self) -> String {
        let registry = Registry::of_image(self.repository);
        let path = match self.repository.split_once('/') {
            Some((first, path)) if Registry::at(first) == registry => path,
            Some(_) | None => self.repository,
        };
        let user = if registry == Registry::docker_hub() && !path.contains('/') {
            "library/"
        } else {
            ""
        };
        let mut text = format!("{}/{user}{path}", registry.domain());
        for (mark, part) in [(':', self.tag), ('@', self.digest)] {
            if !part.is_empty() {
                text.push(mark);
                text.push_str(part);
            }
        }
        text
    }

    /// Returns the name as docker shows it, without the parts that Docker Hub's images share.
    pub fn familiar(&self) -> String {
        let full = self.full();
        let short = full
            .strip_prefix("docker.io/library/")
            .or_else(|| full.strip_prefix("docker.io/"));
        short.unwrap_or(&full).to_owned()
    }
}

/// Splits an image's name into repository and tag. A colon before a slash belongs to the registry's
/// port, not to a tag.
pub fn split_name(name: &str) -> (&str, &str) {
    match name.rsplit_once(':') {
        Some((repository, tag)) if !tag.contains('/') => (repository, tag),
        _ => (name, ""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_completed_and_shortened() {
        for (name, full, familiar) in [
            (
                "busybox",
                "docker.io/library/busybox:latest",
                "busybox:latest",
            ),
            (
                "docker.io/busybox:1",
                "docker.io/library/busybox:1",
                "busybox:1",
            ),
            ("me/app", "docker.io/me/app:latest", "me/app:latest"),
            ("reg:5000/app", "reg:5000/app:latest", "reg:5000/app:latest"),
            (
                "reg:5000/a/b@sha256:00",
                "reg:5000/a/b@sha256:00",
                "reg:5000/a/b@sha256:00",
            ),
            (
                "a:1@sha256:00",
                "docker.io/library/a:1@sha256:00",
                "a:1@sha256:00",
            ),
        ] {
            let name = Name::parse(name).or_latest();
            assert_eq!(name.full(), full);
            assert_eq!(name.familiar(), familiar);
        }
    }

    #[test]
    fn digests_select_the_version_before_tags() {
        assert_eq!(Name::parse("a").version(), "");
        assert_eq!(Name::parse("a").or_latest().version(), "latest");
        assert_eq!(Name::parse("a:1@sha256:00").version(), "sha256:00");
    }
}
