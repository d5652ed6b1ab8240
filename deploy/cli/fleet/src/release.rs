//! The files that the client installs on machines: a release in a folder or at an address, or its own program.
//!
//! ## Design notes
//! The client downloads, so servers need no internet. `curl` does that, with the user's proxies and authorities.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, bail, ensure};
use sha2::{Digest as _, Sha256};
use shoal_provision::probe::Facts;
use shoal_provision::release::{Architecture, DIGESTS, File, Listing};
use tempfile::TempDir;
use tokio::process::Command;

/// A stalled download ends after a minute, and no redirection leaves HTTPS.
const CURL_OPTIONS: &str = "--fail --silent --show-error --location --globoff --proto =https --proto-redir =https \
                            --retry 2 --connect-timeout 20 --speed-limit 1 --speed-time 60";

/// The release that the running program belongs to.
#[derive(Debug, Clone, Copy)]
pub enum Own {
    /// The program contains the daemon.
    Program,
    /// The program is the client of a release. `digests` is its list of the servers' files.
    Published {
        address: &'static str,
        digests: &'static str,
    },
    /// The program is a client that was built from source.
    Unknown,
}

/// A file of this machine.
#[derive(Debug, Clone)]
pub(crate) struct Source {
    pub(crate) path: PathBuf,
    pub(crate) digest: String,
}

#[derive(Debug)]
pub struct Release(Place);

#[derive(Debug)]
enum Place {
    Folder(PathBuf, Listing),
    /// [`Release::fetch`] brings files from the address into the folder.
    Address(String, TempDir, Listing),
    ThisProgram(Source),
}

impl Release {
    /// Reads the release in a folder, and checks the digests of all its files. Of an address, reads only the digests.
    pub async fn open(location: &Path) -> anyhow::Result<Self> {
        let Some(address) = location.to_str().filter(|text| text.contains("://")) else {
            return Self::in_folder(location);
        };
        ensure!(
            address.starts_with("https://"),
            "the address of a release begins with https://, but this one is {address}"
        );

        let folder = download_folder()?;
        let path = folder.path().join(DIGESTS);
        download(address, DIGESTS, &path).await?;
        let text = shoal_proto::syntax::text::decode_unchecked(&std::fs::read(&path)?);
        let listing =
            Listing::parse(&text).with_context(|| format!("cannot read {DIGESTS} of {address}"))?;
        Ok(Self(Place::Address(address.to_owned(), folder, listing)))
    }

    fn in_folder(folder: &Path) -> anyhow::Result<Self> {
        let path = folder.join(DIGESTS);
        let text = shoal_proto::syntax::text::read(&path).with_context(|| {
            format!("{} is no release, which is a folder that deploy/package writes: cannot read {DIGESTS}", folder.display())
        })?;
        let listing =
            Listing::parse(&text).with_context(|| format!("cannot read {}", path.display()))?;

        for file in &listing.files {
            let path = folder.join(&file.name);
            ensure!(
                digest(&path)? == file.digest,
                "{} is damaged: its digest is not that in {DIGESTS}",
                path.display()
            );
        }
        Ok(Self(Place::Folder(folder.to_owned(), listing)))
    }

    pub fn own(own: Own) -> anyhow::Result<Self> {
        match own {
            Own::Program => {
                let path = std::env::current_exe().context("cannot find this program")?;
                let digest = digest(&path)?;
                Ok(Self(Place::ThisProgram(Source { path, digest })))
            }
            Own::Published { address, digests } => {
                let listing =
                    Listing::parse(digests).context("cannot read this client's digests")?;
                Ok(Self(Place::Address(
                    address.to_owned(),
                    download_folder()?,
                    listing,
                )))
            }
            Own::Unknown => bail!(
                "this client has no daemon, and belongs to no release: add --release with the HTTPS address or the \
                 folder of one"
            ),
        }
    }

    /// Makes sure that the files for a machine are here, and whole. Call it for all machines before the first changes.
    pub(crate) async fn fetch(&self, machine: &Facts) -> anyhow::Result<()> {
        let (program, package) = self.files(machine)?;
        let Place::Address(address, ..) = &self.0 else {
            return Ok(());
        };
        for source in [program].into_iter().chain(package) {
            if source.path.exists() {
                continue;
            }
            let name = source
                .path
                .file_name()
                .unwrap_or_default()
                .to_string_lossy();
            download(address, &name, &source.path).await?;
            ensure!(
                digest(&source.path)? == source.digest,
                "{name} of {address} is damaged: its digest is not that of the release"
            );
        }
        Ok(())
    }

    /// Returns the program for a machine, and the package if dpkg owns the installed program.
    pub(crate) fn files(&self, machine: &Facts) -> anyhow::Result<(Source, Option<Source>)> {
        let architecture = machine.fitness()?;
        let program = self.program(architecture)?;
        let package = machine.is_package.then(|| {
            let found = self.listed(|listing| listing.package(architecture));
            found.context("it has Shoal as a Debian package, which only a package replaces: name a release that has one")
        });
        Ok((program, package.transpose()?))
    }

    pub(crate) fn program(&self, architecture: Architecture) -> anyhow::Result<Source> {
        let found = match &self.0 {
            Place::ThisProgram(program) => (Architecture::of_processor(std::env::consts::ARCH)
                == Some(architecture))
            .then(|| program.clone()),
            Place::Folder(..) | Place::Address(..) => {
                self.listed(|listing| listing.program(architecture))
            }
        };
        found.with_context(|| {
            let name = architecture.into_str();
            format!(
                "its architecture is {name}, for which there is no program: write a release with \
                 'SHOAL_ARCHITECTURE={name} deploy/package', and name its folder"
            )
        })
    }

    fn listed(&self, find: impl Fn(&Listing) -> Option<&File>) -> Option<Source> {
        let (folder, listing) = match &self.0 {
            Place::Folder(folder, listing) => (folder.as_path(), listing),
            Place::Address(_, folder, listing) => (folder.path(), listing),
            Place::ThisProgram(_) => return None,
        };
        find(listing).map(|file| Source {
            path: folder.join(&file.name),
            digest: file.digest.clone(),
        })
    }
}

/// Only this user can replace a file there after its check.
fn download_folder() -> anyhow::Result<TempDir> {
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    let folder = tempfile::Builder::new().permissions(private).tempdir();
    folder.context("cannot create a folder for the download")
}

async fn download(address: &str, name: &str, target: &Path) -> anyhow::Result<()> {
    let url = format!("{}/{name}", address.trim_end_matches('/'));
    let mut curl = Command::new("curl");
    curl.args(CURL_OPTIONS.split_whitespace());
    curl.arg("--output").arg(target).arg("--url").arg(&url);
    let result = curl.stdin(Stdio::null()).kill_on_drop(true).output().await;
    let result = result.context("cannot run curl, which downloads a release")?;
    ensure!(
        result.status.success(),
        "cannot download {url}: {}",
        String::from_utf8_lossy(&result.stderr).trim()
    );
    Ok(())
}

fn digest(path: &Path) -> anyhow::Result<String> {
    let cannot_read = || format!("cannot read {}", path.display());
    let mut file = std::fs::File::open(path).with_context(cannot_read)?;
    let mut hasher = Sha256::new();
    let mut buffer = vec![0; 1 << 18];
    loop {
        match file.read(&mut buffer).with_context(cannot_read)? {
            0 => break,
            length => hasher.update(&buffer[..length]),
        }
    }
    Ok(hasher
        .finalize()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_never_installs_itself() {
        let refusal = Release::own(Own::Unknown).unwrap_err();
        assert!(refusal.to_string().contains("--release"), "{refusal}");
    }

    #[tokio::test]
    async fn only_https_is_trusted() {
        let refusal = Release::open(Path::new("http://localhost/v1"))
            .await
            .unwrap_err();
        assert!(refusal.to_string().contains("https://"), "{refusal}");
    }
}
