//! Rotated log files: `log` is the current file, `log.1`, `log.2` and so on are older ones.
//! Compressed files have `.gz` appended.
//!
//! ## Design notes
//! - A child process compresses each rotated file, while the shim continues. When the child is
//!   done, the compressed file appears with the same number, and the plain file is deleted. The
//!   gzip header identifies the original file, so that a log reader recognizes the file that it was
//!   reading.
//! - A reader holds a shared lock ([`lock_for_reading`]) on the files that it has not finished. The writer
//!   deletes and compresses only files without a lock, so a reader that follows the log misses nothing,
//!   however often the log is rotated meanwhile. But the container never waits for a reader, and a reader
//!   must not fill the disk. So at most [`MAX_KEPT_BYTES`] stay beyond `max-file`, or one file.
//! - Each file has a number ([`sequence`]) that is one higher than that of the file before. By these
//!   numbers a reader that was too slow notices that lines are missing.
//! - If a full disk interrupts a write, the next write begins with the missing bytes. So only the
//!   last record of a file can be incomplete.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::FlockOperation;
use rustix::process::{WaitId, WaitIdOptions};
use shoal_engine_sys::fs::{if_present, ignore_missing};
use shoal_engine_sys::namespace::open_process;
use shoal_engine_sys::process::{self, Fork, SingleThread};

use crate::shim::config::LogFile;

/// Increase in niceness for the process that compresses a log file. Other processes thus have
/// precedence.
const COMPRESSION_NICENESS: i32 = 10;

/// Maximum size of the files that are kept beyond `max-file` for readers.
const MAX_KEPT_BYTES: u64 = 64 << 20;
/// Maximum number of these files. Each rotation renames all of them.
const MAX_KEPT_FILES: u64 = 100;
/// Extended attribute with the number of a log file in the order of writing.
const SEQUENCE: &str = "user.shoal.sequence";

/// The current log file and its rotated predecessors.
#[derive(Debug)]
pub struct RotatedFile {
    options: LogFile,
    file: File,
    /// Number of files beyond `max_file` that are kept for readers.
    kept: u32,
    length: u64,
    /// Complete log records that are not written yet.
    pending: Vec<u8>,
    /// Bytes that are still missing from the file after an interrupted write.
    unwritten: Vec<u8>,
    /// Pidfd of the process that compresses the last rotated file.
    compression: Option<OwnedFd>,
}

impl RotatedFile {
    /// Opens the current log file for appending.
    pub fn open(options: &LogFile) -> io::Result<Self> {
        let file = open(&options.path)?;
        let length = file.metadata()?.len();
        if sequence(&file).is_none() {
            // A crash may have interrupted a rotation.
            let last = [false, true].map(|packed| numbered(&options.path, 1, packed));
            let last = last
                .iter()
                .find_map(|path| sequence(&File::open(path).ok()?));
            set_sequence(&file, last.map_or(0, |last| last + 1));
        }
        let mut kept = 0;
        while is_there(&options.path, options.max_file.max(1) + kept) {
            kept += 1;
        }
        Ok(Self {
            options: options.clone(),
            file,
            kept,
            length,
            pending: Vec::new(),
            unwritten: Vec::new(),
            compression: None,
        })
    }

    /// Path of the current log file.
    pub(super) fn path(&self) -> &Path {
        &self.options.path
    }

    /// File descriptor of the current log file.
    pub(super) fn as_raw_fd(&self) -> i32 {
        std::os::fd::AsRawFd::as_raw_fd(&self.file)
    }

    /// Truncates the current log file to `length` bytes.
    pub(super) fn cut(&mut self, length: u64) -> io::Result<()> {
        self.file.set_len(length)?;
        self.length = length;
        Ok(())
    }

    /// Ends the last line before the next write, if an earlier writer has left it incomplete.
    pub(super) fn end_last_line(&mut self) {
        let Some(offset) = self.length.checked_sub(1) else {
            return;
        };
        let mut last = [b'\n'];
        // A file that cannot be read is no reason to keep the container from starting.
        let _ = File::open(self.path()).and_then(|file| file.read_exact_at(&mut last, offset));
        if last != *b"\n" {
            self.unwritten = b"\n".to_vec();
        }
    }

    /// Returns the buffer for the next record, which [`Self::flush`] writes to the file. If the
    /// file has already reached its maximum size, rotates the file before returning. As with
    /// dockerd, a file may therefore exceed the maximum by one message.
    pub fn begin_record(&mut self) -> io::Result<&mut Vec<u8>> {
        let length = self.length + self.pending.len() as u64;
        if self
            .options
            .max_size_bytes
            .is_some_and(|limit| length >= limit)
        {
            self.flush()?;
            self.rotate()?;
        }
        Ok(&mut self.pending)
    }

    /// Writes all buffered log records to the file.
    pub fn flush(&mut self) -> io::Result<()> {
        let unwritten = std::mem::take(&mut self.unwritten);
        let pending = std::mem::take(&mut self.pending);

        if let Err(error) = self.write(&unwritten) {
            if self.unwritten.is_empty() {
                self.unwritten = unwritten;
            }
            return Err(error);
        }
        self.write(&pending)
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut written = 0;
        while written < bytes.len() {
            match self.file.write(&bytes[written..]) {
                Ok(count) => written += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    self.length += written as u64;
                    if written > 0 {
                        self.unwritten = bytes[written..].to_vec();
                    }
                    return Err(error);
                }
            }
        }
        self.length += written as u64;
        Ok(())
    }

    /// Renames `log` to `log.1`, `log.1` to `log.2` and so on, and deletes the oldest files.
    fn rotate(&mut self) -> io::Result<()> {
        self.finish();
        let max_file = self.options.max_file.max(1);
        for number in (1..max_file + self.kept).rev() {
            for packed in [false, true] {
                let from = numbered(self.path(), number, packed);
                let to = numbered(self.path(), number + 1, packed);
                ignore_missing(std::fs::rename(from, to))?;
            }
        }
        let first = numbered(self.path(), 1, false);
        ignore_missing(std::fs::rename(self.path(), first))?;
        self.kept += 1;
        self.delete_oldest()?;

        let sequence = sequence(&self.file);
        self.file = open(self.path())?;
        set_sequence(&self.file, sequence.map_or(0, |sequence| sequence + 1));
        self.length = 0;
        self.unwritten = Vec::new();

        if self.options.compress && max_file > 1 {
            self.compression = start_compression(self.path(), max_file + self.kept)?;
        }
        Ok(())
    }

    /// Deletes the files beyond `max_file`, the oldest first, up to a file that a reader still needs.
    fn delete_oldest(&mut self) -> io::Result<()> {
        let size = self.options.max_size_bytes.unwrap_or_default().max(1);
        let most = (MAX_KEPT_BYTES / size).clamp(1, MAX_KEPT_FILES);
        while self.kept > 0 {
            let number = self.options.max_file.max(1) + self.kept - 1;
            let may_stay = u64::from(self.kept) <= most;
            for packed in [false, true] {
                let path = numbered(self.path(), number, packed);
                if may_stay && !remove_if_unread(&path)? {
                    return Ok(());
                }
                ignore_missing(std::fs::remove_file(&path))?;
            }
            self.kept -= 1;
        }
        Ok(())
    }

    /// Waits until the last rotated file is compressed.
    pub fn finish(&mut self) {
        let Some(child) = self.compression.take() else {
            return;
        };
        // `NOWAIT` leaves the child's exit status for the shim's main loop, which reaps all child
        // processes.
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        while let Err(rustix::io::Errno::INTR) =
            rustix::process::waitid(WaitId::PidFd(child.as_fd()), options)
        {}
    }
}

/// Starts to compress the rotated files with numbers below `end`.
fn start_compression(path: &Path, end: u32) -> io::Result<Option<OwnedFd>> {
    let Ok(single) = SingleThread::prove() else {
        return compress_all(path, end).map(|()| None);
    };
    match single.fork()? {
        Fork::Parent(pid) => Ok(open_process(pid).ok()),
        Fork::Child => {
            // Close the container's streams and client connections, which only the shim may hold
            // open.
            let _ = process::close_all_but(&[0, 1, 2]);
            let _ = rustix::process::nice(COMPRESSION_NICENESS);
            let packed = compress_all(path, end);
            if let Err(error) = &packed {
                crate::shim::say(&format!(
                    "cannot compress the rotated files of the log {path:?}: {error}"
                ));
            }
            process::exit_now(i32::from(packed.is_err()))
        }
    }
}

/// Compresses the newest rotated file, and one more that a reader has kept from being compressed before. The
/// next rotation waits for the end of this, so it must be short.
fn compress_all(path: &Path, end: u32) -> io::Result<()> {
    let mut left = 2;
    for number in 1..end {
        if left == 0 {
            break;
        }
        left -= u32::from(compress(path, number)?);
    }
    Ok(())
}

/// Compresses a rotated log file, unless it is compressed already or a reader needs it. `path` is the path
/// of the current log file. Returns whether there was anything to do.
fn compress(path: &Path, number: u32) -> io::Result<bool> {
    let plain = numbered(path, number, false);
    let Some(mut source) = open_unread(&plain)? else {
        return Ok(false);
    };
    // Readers do not have to wait for the compression.
    let _ = rustix::fs::flock(&source, FlockOperation::Unlock);
    let metadata = source.metadata()?;
    let packed = numbered(path, number, true);
    let mut temporary = plain.clone().into_os_string();
    temporary.push(".packing");

    let target = OpenOptions::new()
        .create(true)
        .write(true)
        .truncate(true)
        .mode(0o640)
        .open(&temporary)?;
    if let Some(sequence) = sequence(&source) {
        set_sequence(&target, sequence);
    }

    let identity = identity_text(&metadata);
    let mut encoder = flate2::GzBuilder::new()
        .comment(identity)
        .write(target, flate2::Compression::default());
    if let Err(error) = io::copy(&mut source, &mut encoder).and_then(|_| encoder.finish()) {
        // On a full disk, the log needs the space.
        let _ = std::fs::remove_file(temporary);
        return Err(error);
    }

    if lock_for_deletion(&source) {
        std::fs::rename(&temporary, packed)?;
        std::fs::remove_file(plain)?;
    } else {
        std::fs::remove_file(temporary)?;
    }
    Ok(true)
}

/// Protects an open log file from its writer until the file is closed. Waits while the writer deletes or
/// compresses the file.
pub fn lock_for_reading(file: &File) -> io::Result<()> {
    Ok(rustix::io::retry_on_intr(|| {
        rustix::fs::flock(file, FlockOperation::LockShared)
    })?)
}

/// Opens and locks a file; `None` if the file does not exist or a reader has locked it.
fn open_unread(path: &Path) -> io::Result<Option<File>> {
    Ok(if_present(File::open(path))?.filter(lock_for_deletion))
}

/// Locks a file, and returns whether it has no reader. Some network file systems have no locks. There,
/// readers are not protected.
fn lock_for_deletion(file: &File) -> bool {
    let locked = rustix::fs::flock(file, FlockOperation::NonBlockingLockExclusive);
    locked != Err(rustix::io::Errno::WOULDBLOCK)
}

/// Returns the position of a log file in the order of writing; `None` if the file system does not support
/// extended attributes, or an older version has written the file.
pub fn sequence(file: &File) -> Option<u64> {
    let mut number = [0; 8];
    let length = rustix::fs::fgetxattr(file, SEQUENCE, &mut number).ok()?;
    (length == number.len()).then(|| u64::from_le_bytes(number))
}

fn set_sequence(file: &File, sequence: u64) {
    // Without the attribute, a slow reader does not notice that lines are missing.
    let _ = rustix::fs::fsetxattr(
        file,
        SEQUENCE,
        &sequence.to_le_bytes(),
        rustix::fs::XattrFlags::empty(),
    );
}

/// Identifies a log file by its inode and modification time. The gzip header of the compressed file
/// contains this text.
fn identity_text(metadata: &std::fs::Metadata) -> String {
    format!(
        "{} {}.{:09}",
        metadata.ino(),
        metadata.mtime(),
        metadata.mtime_nsec()
    )
}

/// Returns whether the file `packed` is the compressed form of the file with the metadata `plain`.
pub fn packed_identity(packed: &File, plain: &std::fs::Metadata) -> io::Result<bool> {
    let decoder = flate2::read::GzDecoder::new(packed);
    let comment = decoder
        .header()
        .and_then(|header| header.comment().map(<[u8]>::to_vec));
    Ok(comment.is_some_and(|comment| comment == identity_text(plain).into_bytes()))
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .create(true)
        .append(true)
        .mode(0o640)
        .open(path)
}

/// Path of the log file with the given number; 0 is the current file.
pub fn numbered(path: &Path, number: u32, packed: bool) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    if number > 0 {
        name.push(format!(".{number}"));
    }
    if packed {
        name.push(".gz");
    }
    PathBuf::from(name)
}

fn is_there(path: &Path, number: u32) -> bool {
    [false, true].map(|packed| numbered(path, number, packed).exists()) != [false, false]
}

/// Deletes a file unless a reader has locked it. Returns whether the file is gone.
fn remove_if_unread(path: &Path) -> io::Result<bool> {
    // The lock lasts until the file is deleted, so that no reader can get it in between.
    let locked = open_unread(path)?;
    if locked.is_none() && path.exists() {
        return Ok(false);
    }
    ignore_missing(std::fs::remove_file(path))?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(folder: &Path, max_file: u32, compress: bool) -> RotatedFile {
        let options = LogFile {
            path: folder.join("log"),
            max_size_bytes: Some(10),
            max_file,
            compress,
        };
        RotatedFile::open(&options).unwrap()
    }

    /// Writes a record that fills a file.
    fn fill(log: &mut RotatedFile) {
        log.begin_record().unwrap().extend_from_slice(b"0123456789");
        log.flush().unwrap();
    }

    fn files(folder: &Path) -> Vec<String> {
        let entries = std::fs::read_dir(folder).unwrap();
        let name = |entry: io::Result<std::fs::DirEntry>| entry.unwrap().file_name().into_string();
        let mut names: Vec<_> = entries.map(|entry| name(entry).unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn files_stay_while_a_reader_needs_them() {
        for max_file in [1, 3] {
            let folder = tempfile::tempdir().unwrap();
            let mut log = log(folder.path(), max_file, false);
            fill(&mut log);
            let reader = File::open(log.path()).unwrap();
            lock_for_reading(&reader).unwrap();
            for _ in 0..20 {
                fill(&mut log);
            }
            assert_eq!(files(folder.path()).len(), 21);
            drop(reader);
            fill(&mut log);
            assert_eq!(files(folder.path()).len(), max_file as usize);
        }
    }

    #[test]
    fn a_reader_that_stands_still_does_not_fill_the_disk() {
        let folder = tempfile::tempdir().unwrap();
        let mut log = log(folder.path(), 2, false);
        fill(&mut log);
        let reader = File::open(log.path()).unwrap();
        lock_for_reading(&reader).unwrap();
        let most = usize::try_from(MAX_KEPT_FILES).unwrap() + 2;
        for _ in 0..2 * most {
            fill(&mut log);
            assert!(files(folder.path()).len() <= most);
        }
        assert_eq!(files(folder.path()).len(), 2);
    }

    #[test]
    fn a_file_is_compressed_after_its_last_reader() {
        let folder = tempfile::tempdir().unwrap();
        let mut log = log(folder.path(), 4, true);
        fill(&mut log);
        let reader = File::open(log.path()).unwrap();
        lock_for_reading(&reader).unwrap();
        fill(&mut log);
        log.finish();
        assert_eq!(files(folder.path()), ["log", "log.1"]);
        drop(reader);
        fill(&mut log);
        log.finish();
        assert_eq!(files(folder.path()), ["log", "log.1.gz", "log.2.gz"]);
    }

    #[test]
    fn files_are_numbered_through_rotation_and_restart() {
        let folder = tempfile::tempdir().unwrap();
        let mut writer = log(folder.path(), 4, true);
        for _ in 0..3 {
            fill(&mut writer);
        }
        let mut writer = log(folder.path(), 4, true);
        fill(&mut writer);
        let names = ["log", "log.1.gz", "log.2.gz", "log.3.gz"];
        let number = |name| sequence(&File::open(folder.path().join(name)).unwrap());
        assert_eq!(names.map(number), [Some(3), Some(2), Some(1), Some(0)]);
    }

    #[test]
    fn the_rest_of_a_record_waits_while_the_disk_is_full() {
        let folder = tempfile::tempdir().unwrap();
        let mut log = log(folder.path(), 1, false);
        log.unwritten = b"rest".to_vec();
        let full = OpenOptions::new().write(true).open("/dev/full").unwrap();
        let file = std::mem::replace(&mut log.file, full);
        log.begin_record().unwrap().extend_from_slice(b"lost");
        assert!(log.flush().is_err());
        log.file = file;
        fill(&mut log);
        assert_eq!(std::fs::read(log.path()).unwrap(), b"rest0123456789");
    }
}
