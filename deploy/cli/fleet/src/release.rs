//! The files that the client installs on machines: a release, or its own program.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use sha2::{Digest as _, Sha256};
use shoal_provision::release::{Architecture, DIGESTS, File, Listing};

/// A file of this machine.
#[derive(Debug, Clone)]
pub struct Source {
    pub path: PathBuf,
    pub digest: String,
}

#[derive(Debug)]
pub enum Release {
    Folder(PathBuf, Listing),
    ThisProgram(Source),
}

impl Release {
    /// Reads a release, and checks the digests of all its files.
    pub fn open(folder: &Path) -> anyhow::Result<Self> {
        let path = folder.join(DIGESTS);
        let text = std::fs::read_to_string(&path).with_context(|| {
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
        Ok(Self::Folder(folder.to_owned(), listing))
    }

    pub fn this_program() -> anyhow::Result<Self> {
        let path = std::env::current_exe().context("cannot find this program")?;
        Ok(Self::ThisProgram(Source {
            digest: digest(&path)?,
            path,
        }))
    }

    pub fn program(&self, architecture: Architecture) -> anyhow::Result<Source> {
        let found = match self {
            Self::Folder(folder, listing) => listing
                .program(architecture)
                .map(|file| source(folder, file)),
            Self::ThisProgram(program) => (Architecture::of_processor(std::env::consts::ARCH)
                == Some(architecture))
            .then(|| program.clone()),
        };
        found.with_context(|| {
            let name = architecture.as_str();
            format!(
                "its architecture is {name}, for which there is no program: write a release with \
                 'SHOAL_ARCHITECTURE={name} deploy/package', and name its folder"
            )
        })
    }

    pub fn package(&self, architecture: Architecture) -> anyhow::Result<Source> {
        let found = match self {
            Self::Folder(folder, listing) => listing
                .package(architecture)
                .map(|file| source(folder, file)),
            Self::ThisProgram(_) => None,
        };
        found.context("it has Shoal as a Debian package, which only a package replaces: name a release that has one")
    }
}

fn source(folder: &Path, file: &File) -> Source {
    Source {
        path: folder.join(&file.name),
        digest: file.digest.clone(),
    }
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
