//! A release: the folder that `deploy/package` writes, with a program and a package for each architecture.

use strum::IntoStaticStr;

/// The file with the digests, in the format of `sha256sum`.
pub const DIGESTS: &str = "SHA256SUMS";

/// The names are Debian's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum Architecture {
    Amd64,
    Arm64,
}

impl Architecture {
    /// Reads the name that `uname -m` prints.
    pub fn of_processor(name: &str) -> Option<Self> {
        match name {
            "x86_64" => Some(Self::Amd64),
            "aarch64" => Some(Self::Arm64),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct File {
    pub name: String,
    /// SHA-256, in lower case.
    pub digest: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listing {
    pub files: Vec<File>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ListingError {
    #[error("line {0} is not a digest and the name of a file")]
    Line(usize),
    #[error("it names no program")]
    Empty,
}

impl Listing {
    /// Reads the file [`DIGESTS`].
    pub fn parse(text: &str) -> Result<Self, ListingError> {
        let mut files = Vec::new();
        for (index, line) in text.lines().enumerate() {
            if !line.trim().is_empty() {
                files.push(file(line.trim()).ok_or(ListingError::Line(index + 1))?);
            }
        }

        let listing = Self { files };
        let has_program = [Architecture::Amd64, Architecture::Arm64]
            .into_iter()
            .any(|architecture| listing.program(architecture).is_some());
        has_program.then_some(listing).ok_or(ListingError::Empty)
    }

    pub fn program(&self, architecture: Architecture) -> Option<&File> {
        let name = format!("shoal-{}", architecture.into_str());
        self.files.iter().find(|file| file.name == name)
    }

    pub fn package(&self, architecture: Architecture) -> Option<&File> {
        let end = format!("_{}.deb", architecture.into_str());
        self.files.iter().find(|file| file.name.ends_with(&end))
    }
}

fn file(line: &str) -> Option<File> {
    let (digest, name) = line.split_once(' ')?;
    // A star marks the binary mode of sha256sum.
    let name = name.trim_start_matches([' ', '*']);
    let name = name.trim_start_matches("./");
    let is_digest = digest.len() == 64 && digest.bytes().all(|byte| byte.is_ascii_hexdigit());
    (is_digest && !name.contains('/')).then(|| File {
        name: name.to_owned(),
        digest: digest.to_ascii_lowercase(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_that_windows_has_saved_is_read() {
        let digest = "A".repeat(64);
        let text =
            format!("\u{feff}{digest} *shoal-arm64\r\n\r\n{digest}  shoal_0.4.0_arm64.deb\r\n");
        let text = shoal_proto::syntax::text::decode(text.as_bytes()).unwrap();
        let listing = Listing::parse(&text).unwrap();

        assert_eq!(
            listing.program(Architecture::Arm64).unwrap().digest,
            "a".repeat(64)
        );
        assert!(listing.package(Architecture::Arm64).is_some());
        assert_eq!(listing.program(Architecture::Amd64), None);
    }

    #[test]
    fn a_name_may_begin_with_its_folder() {
        let digest = "a".repeat(64);
        let listing = Listing::parse(&format!("{digest}  ./shoal-amd64\n{digest} *./shoal-arm64"));
        let names = Vec::from_iter(listing.unwrap().files.into_iter().map(|file| file.name));
        assert_eq!(names, ["shoal-amd64", "shoal-arm64"]);
    }

    #[test]
    fn a_listing_names_only_files_of_its_folder() {
        let digest = "a".repeat(64);
        let second = |line: &str| Listing::parse(&format!("{digest}  shoal-amd64\n{line}"));
        assert_eq!(
            second(&format!("{digest}  ./../x_amd64.deb")),
            Err(ListingError::Line(2))
        );
        assert_eq!(second("abc  shoal-arm64"), Err(ListingError::Line(2)));
        assert_eq!(Listing::parse(""), Err(ListingError::Empty));
    }
}
