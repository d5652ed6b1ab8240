//! Java archives, and the archives in them.

use std::io::{self, BufReader, Cursor, Read, Seek, SeekFrom};

use zip::ZipReadOptions;
use zip::read::Config;
use zip::result::ZipError;
// The stable reader keeps all entries in memory, and reserves as many as the archive claims.
use zip::unstable::read::ZipIterable;

use super::FileInventory;
use crate::format::is_java_archive;
use crate::limits::{ARCHIVE_DEPTH, Budget, FINDINGS_BYTES, NESTED_BYTES, invalid, reason};
use crate::package::{Kind, Package};

/// The reader seeks before each entry of the directory, which empties a buffer.
const BUFFER_BYTES: usize = 512;

pub(super) fn read(
    path: &str,
    mut file: impl Read + Seek,
    budget: &mut Budget,
) -> io::Result<FileInventory> {
    budget.spend(file.seek(SeekFrom::End(0))?);
    let mut reader = Reader {
        found: FileInventory::default(),
        memory_bytes: 0,
        budget,
    };
    let outermost = Archive::new(path, 1, NESTED_BYTES);

    let read = reader.archive(outermost, BufReader::with_capacity(BUFFER_BYTES, file));
    reader.note_error(path, read)?;
    Ok(reader.found)
}

/// The entries of an archive that tell of packages.
#[derive(Clone, Copy)]
enum Member {
    Archive,
    Manifest,
    /// Maven writes one for the archive, and one for each library that is merged into it.
    Properties,
}

impl Member {
    fn of(name: &str) -> Option<Self> {
        if name == "META-INF/MANIFEST.MF" {
            Some(Self::Manifest)
        } else if name.ends_with("/pom.properties") && name.contains("META-INF/maven/") {
            Some(Self::Properties)
        } else {
            is_java_archive(name).then_some(Self::Archive)
        }
    }
}

/// An archive while it is read.
struct Archive<'a> {
    path: &'a str,
    depth: usize,
    /// Memory that is left for the archives in this one.
    free_bytes: u64,
    manifest_version: Option<String>,
    /// The last part of the manifest's `Bundle-SymbolicName`.
    bundle: Option<String>,
}

impl<'a> Archive<'a> {
    fn new(path: &'a str, depth: usize, free_bytes: u64) -> Self {
        Self {
            path,
            depth,
            free_bytes,
            manifest_version: None,
            bundle: None,
        }
    }

    /// Takes the artifact from a file name such as `spring-core-5.3.17.jar`, because only Maven writes properties.
    fn guess(&self) -> Option<Package> {
        let (stem, _) = self.path.rsplit('/').next()?.rsplit_once('.')?;
        let splits = stem
            .match_indices('-')
            .map(|(at, _)| (&stem[..at], &stem[at + 1..]));
        let mut splits =
            splits.filter(|(_, version)| version.starts_with(|first: char| first.is_ascii_digit()));

        // The manifest decides where the version begins in `log4j-1.2-api-2.19.0`.
        let stated = self.manifest_version.as_deref();
        let confirmed = splits.clone().find(|(_, version)| Some(*version) == stated);
        // Tomcat installs `tomcat-catalina` as `catalina.jar`.
        let bundle = self.bundle.as_deref().filter(|name| name.ends_with(stem));
        let (name, version) = confirmed
            .or(splits.next())
            .or(bundle.or(Some(stem)).zip(stated))?;
        Some(Package::new(Kind::Maven, name, version))
    }
}

struct Reader<'a> {
    found: FileInventory,
    memory_bytes: usize,
    budget: &'a mut Budget,
}

impl Reader<'_> {
    fn archive(&mut self, mut archive: Archive<'_>, file: impl Read + Seek) -> io::Result<()> {
        let first = self.found.packages.len();
        let mut zip = ZipIterable::try_new(file, Config::default()).map_err(plain)?;
        let entries = zip.files().map_err(plain)?;

        while let Some(entry) = entries.next() {
            if self.budget.is_spent() || self.memory_bytes > FINDINGS_BYTES / 4 {
                return Err(invalid("it contains too much data or too many packages"));
            }
            let entry = entry.map_err(plain)?;
            let name = String::from_utf8_lossy(entry.name_raw());
            let Some(member) = Member::of(&name) else {
                continue;
            };

            let path = format!("{}!/{name}", archive.path);
            self.budget.spend(entry.compressed_size());
            let read = entry
                .with_reader(entries.reader_mut(), ZipReadOptions::default())
                .map_err(plain)
                .and_then(|mut content| self.member(&mut archive, member, &path, &mut content));
            self.note_error(&path, read)?;
        }

        let mut declared = self.found.packages[first..]
            .iter()
            .filter(|package| package.path == archive.path);
        if let Some(guess) = archive.guess()
            && !declared.any(|package| explains(package, &guess))
        {
            self.add(&archive, guess);
        }
        Ok(())
    }

    fn member(
        &mut self,
        archive: &mut Archive<'_>,
        member: Member,
        path: &str,
        content: &mut dyn Read,
    ) -> io::Result<()> {
        match member {
            Member::Manifest => {
                let text = self.budget.read_text(content)?;
                let version = value(&text, "Implementation-Version")
                    .or_else(|| value(&text, "Bundle-Version"));
                archive.manifest_version = version.map(str::to_owned);
                let bundle = value(&text, "Bundle-SymbolicName");
                archive.bundle = bundle
                    .and_then(|name| name.rsplit('.').next())
                    .map(str::to_owned);
            }
            Member::Properties => {
                let package = properties(&self.budget.read_text(content)?)?;
                self.add(archive, package);
            }
            Member::Archive if archive.depth == ARCHIVE_DEPTH => {
                return Err(invalid(format!(
                    "archives are nested more than {ARCHIVE_DEPTH} levels deep"
                )));
            }
            Member::Archive => {
                let bytes = self.budget.read(content, archive.free_bytes)?;
                let free_bytes = archive.free_bytes - bytes.len() as u64;
                let nested = Archive::new(path, archive.depth + 1, free_bytes);
                self.archive(nested, Cursor::new(bytes))?;
            }
        }
        Ok(())
    }

    fn add(&mut self, archive: &Archive<'_>, mut package: Package) {
        package.path = archive.path.to_owned();
        self.memory_bytes += package.memory_bytes();
        self.found.packages.push(package);
    }

    /// An unreadable entry does not hide the others.
    fn note_error(&mut self, path: &str, read: io::Result<()>) -> io::Result<()> {
        if let Err(error) = read {
            let line = format!("{path}: {}", reason(error)?);
            self.memory_bytes += line.len();
            self.found.unreadable.push(line);
        }
        Ok(())
    }
}

/// Returns whether a declared package is the archive's own, perhaps renamed, and not only merged into it.
fn explains(declared: &Package, guess: &Package) -> bool {
    declared.version == guess.version || declared.name.rsplit(':').next() == Some(&guess.name)
}

fn properties(text: &str) -> io::Result<Package> {
    let needed = |key| value(text, key).ok_or_else(|| invalid(format!("it has no {key}")));
    let name = format!("{}:{}", needed("groupId")?, needed("artifactId")?);
    Ok(Package::new(Kind::Maven, name, needed("version")?))
}

/// Returns a value of a manifest or of properties.
fn value<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    let mut pairs = text.lines().filter_map(|line| line.split_once(['=', ':']));
    let (_, value) = pairs.find(|(name, _)| name.trim() == key)?;
    Some(value.trim()).filter(|value| !value.is_empty())
}

/// Unlike the library's conversion, this keeps the number of an error of the operating system.
fn plain(error: ZipError) -> io::Error {
    match error {
        ZipError::Io(error) => error,
        other => invalid(other),
    }
}
