//! Finds the records in a zip file, a tar file or a single JSON file. Only one record is in memory at a time.

use std::fmt::Display;
use std::io::{BufRead, BufReader, Read, Seek};

use shoal_api_types::{ADVISORY_LIMIT_BYTES, check_advisory_size};
use shoal_proto::time::Timestamp;
use zip::ZipReadOptions;
use zip::read::Config;
use zip::unstable::read::ZipIterable;

use crate::advisory::Advisory;
use crate::{Error, osv};

type Visit<'a> = dyn FnMut(&str, &mut dyn Read) -> Result<(), Error> + 'a;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    Download,
    User,
}

pub(crate) enum Found {
    Valid(Advisory),
    Invalid {
        /// Begins with the name of the file.
        reason: String,
        /// See [`osv::stand_in`].
        stand_in: Option<Advisory>,
    },
}

/// Passes each record to `take`.
///
/// Databases publish zip files, whose invalid records no user can mend, so these are passed on, too. Other invalid
/// records are errors, and so is a user's file for which no gap can stand.
pub(crate) fn read(
    input: impl Read + Seek,
    origin: Origin,
    now: Timestamp,
    mut take: impl FnMut(Found) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut input = BufReader::new(input);
    let start = input.fill_buf()?;
    let is_zip = start.starts_with(b"PK");
    let is_tar = start.get(257..262) == Some(b"ustar") && start.contains(&0);

    let mut visit = |name: &str, file: &mut dyn Read| -> Result<(), Error> {
        if !is_record(name) {
            return Ok(());
        }
        let bytes = content(file).map_err(|error| invalid(format!("{name}: {error}")))?;
        let reason = match parse(&bytes, now) {
            Ok(advisory) => return take(Found::Valid(advisory)),
            Err(reason) => format!("{name}: {reason}"),
        };

        let stand_in = osv::stand_in(&bytes, now);
        if !is_zip || (stand_in.is_none() && origin == Origin::User) {
            return Err(invalid(reason));
        }
        take(Found::Invalid { reason, stand_in })
    };

    if is_zip {
        read_zip(input, &mut visit)
    } else if is_tar {
        read_tar(input, &mut visit)
    } else {
        let advisory = parse(&content(&mut input)?, now).map_err(invalid)?;
        take(Found::Valid(advisory))
    }
}

fn read_zip(input: impl Read + Seek, visit: &mut Visit<'_>) -> Result<(), Error> {
    // `ZipArchive` would hold the directory of some 100,000 files in memory.
    let mut archive = ZipIterable::try_new(input, Config::default()).map_err(damaged)?;
    let files = archive.files().map_err(damaged)?;
    while let Some(entry) = files.next() {
        let entry = entry.map_err(damaged)?;
        let name = String::from_utf8_lossy(entry.name_raw()).into_owned();

        let file = entry.with_reader(files.reader_mut(), ZipReadOptions::default());
        let mut file = file.map_err(|error| invalid(format!("{name}: {error}")))?;
        visit(&name, &mut file)?;
    }
    Ok(())
}

fn read_tar(input: impl Read, visit: &mut Visit<'_>) -> Result<(), Error> {
    for entry in tar::Archive::new(input).entries().map_err(damaged)? {
        let mut entry = entry.map_err(damaged)?;
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        visit(&name, &mut entry)?;
    }
    Ok(())
}

/// Hidden files are no records. macOS adds `__MACOSX/._NAME` for each file, for example.
fn is_record(path: &str) -> bool {
    let is_hidden = |name: &str| name.starts_with('.') && !matches!(name, "." | "..");
    path.to_lowercase().ends_with(".json") && !path.split(['/', '\\']).any(is_hidden)
}

/// Reads at most one byte more than a record may have.
fn content(file: &mut dyn Read) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut file = file.take(ADVISORY_LIMIT_BYTES + 1);
    file.read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn parse(bytes: &[u8], now: Timestamp) -> Result<Advisory, String> {
    check_advisory_size(bytes.len() as u64).map_err(|failure| failure.message)?;
    osv::parse(bytes, now).map_err(|reason| format!("invalid OSV record: {reason}"))
}

fn damaged(error: impl Display) -> Error {
    invalid(format!("the archive is damaged or incomplete: {error}"))
}

/// Messages quote the input, and end up on terminals.
fn invalid(message: String) -> Error {
    Error::Invalid(message.replace(char::is_control, "\u{fffd}"))
}
