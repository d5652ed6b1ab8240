//! [`Package`], one piece of software, and its package URL.

use std::fmt::Write;

use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

use crate::Source;
use crate::read::System;

/// Where a package comes from. Package URLs name each of them.
/// The names are the types in package URLs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[derive(IntoStaticStr)]
#[strum(serialize_all = "snake_case", const_into_str)]
pub enum Kind {
    #[strum(serialize = "apk")]
    Alpine,
    Cargo,
    Composer,
    #[strum(serialize = "deb")]
    Debian,
    Gem,
    #[strum(serialize = "golang")]
    Go,
    Maven,
    Npm,
    #[strum(serialize = "pypi")]
    Python,
}

impl Kind {
    /// Returns whether the package belongs to the distribution.
    fn is_of_system(self) -> bool {
        matches!(self, Self::Alpine | Self::Debian)
    }
}

/// A package that a file of the image names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Package {
    pub kind: Kind,
    /// Full name, with the scope or the group in front: `@babel/core`, `symfony/console`.
    pub name: String,
    pub version: String,
    /// `None` except for packages of a distribution.
    pub source: Option<Source>,
    /// Architecture of a distribution's package; empty for others.
    pub architecture: String,
    /// Licence in the words of the package.
    pub licence: Option<String>,
    /// Person or organisation that maintains the package.
    pub supplier: Option<String>,
    pub homepage: Option<String>,
    /// Algorithm as SPDX names it, such as `SHA256`, and the digest of the package's archive in hexadecimal.
    pub checksum: Option<(String, String)>,
    /// The file that names the package, relative to the root of the image.
    pub path: String,
}

impl Package {
    pub(crate) fn new(kind: Kind, name: impl Into<String>, version: impl Into<String>) -> Self {
        Self {
            kind,
            name: name.into(),
            version: version.into(),
            source: None,
            architecture: String::new(),
            licence: None,
            supplier: None,
            homepage: None,
            checksum: None,
            path: String::new(),
        }
    }

    /// Returns whether the distribution's advisories cover the package. Vendors also ship packages for dpkg, often
    /// with many jars, and only the maintainer's address tells them apart.
    pub(crate) fn is_from_distribution(&self) -> bool {
        const DOMAINS: [&str; 3] = ["debian.org>", "debian.net>", "ubuntu.com>"];

        match (self.kind, &self.supplier) {
            (Kind::Debian, Some(address)) => DOMAINS.iter().any(|domain| address.contains(domain)),
            (kind, _) => kind == Kind::Alpine,
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let texts = [&self.name, &self.version, &self.architecture, &self.path]
            .into_iter()
            .chain(
                [&self.licence, &self.supplier, &self.homepage]
                    .into_iter()
                    .flatten(),
            )
            .chain(self.checksum.iter().map(|(_, digest)| digest))
            .chain(
                self.source
                    .iter()
                    .flat_map(|source| [&source.name, &source.version]),
            );
        size_of::<Self>() + texts.map(String::len).sum::<usize>()
    }

    /// Names the source package as syft does; empty if name and version are those of the package.
    fn upstream(&self) -> String {
        match &self.source {
            Some(Source { name, version }) if *version != self.version => {
                format!("{name}@{version}")
            }
            Some(Source { name, .. }) if *name != self.name => name.clone(),
            _ => String::new(),
        }
    }

    /// Returns a text that is equal for equal packages.
    pub(crate) fn identity(&self) -> String {
        let kind = self.kind.into_str();
        format!(
            "{kind} {} {} {}",
            self.name, self.version, self.architecture
        )
    }

    /// Adds what another file says of the same package.
    pub(crate) fn complete(&mut self, other: Self) {
        self.licence = self.licence.take().or(other.licence);
        self.supplier = self.supplier.take().or(other.supplier);
        self.homepage = self.homepage.take().or(other.homepage);
        self.checksum = self.checksum.take().or(other.checksum);
    }

    /// Returns the package URL: `pkg:deb/debian/libc6@2.36-9?arch=amd64&distro=debian-12`.
    pub(crate) fn url(&self, system: &System) -> String {
        let mut url = format!("pkg:{}/", self.kind.into_str());
        if self.kind.is_of_system() {
            let fallback = match self.kind {
                Kind::Alpine => "alpine",
                _ => "debian",
            };
            let distribution = Some(system.id.as_str()).filter(|id| !id.is_empty());
            encode(distribution.unwrap_or(fallback), &mut url);
            url.push('/');
        }
        let name = match self.kind {
            // The specification demands these forms.
            Kind::Python => self.name.to_lowercase().replace('_', "-"),
            Kind::Composer => self.name.to_lowercase(),
            // A group is required, too. As in syft, the artifact stands in for an unknown one.
            Kind::Maven if !self.name.contains(':') => format!("{0}/{0}", self.name),
            Kind::Maven => self.name.replace(':', "/"),
            _ => self.name.clone(),
        };
        for (position, part) in name.split('/').enumerate() {
            if position > 0 {
                url.push('/');
            }
            encode(part, &mut url);
        }
        // Go writes `(devel)` for a module whose version it does not know.
        if !matches!(self.version.as_str(), "" | "(devel)") {
            url.push('@');
            encode(&self.version, &mut url);
        }
        if self.kind.is_of_system() {
            let mut separator = '?';
            let distribution = if system.version.is_empty() {
                system.id.clone()
            } else {
                format!("{}-{}", system.id, system.version)
            };
            for (name, value) in [
                ("arch", &self.architecture),
                ("distro", &distribution),
                ("upstream", &self.upstream()),
            ] {
                if !value.is_empty() {
                    url.push(separator);
                    url.push_str(name);
                    url.push('=');
                    encode(value, &mut url);
                    separator = '&';
                }
            }
        }
        url
    }
}

fn encode(text: &str, url: &mut String) {
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~:".contains(&byte) {
            url.push(char::from(byte));
        } else {
            // Writing to a string cannot fail.
            let _ = write!(url, "%{byte:02X}");
        }
    }
}
