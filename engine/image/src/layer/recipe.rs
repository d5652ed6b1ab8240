//! Recipes, which allow the store to rebuild the tar archive of an unpacked layer byte for byte. A
//! recipe contains the headers and padding of the archive, and refers to the unpacked files for
//! their content.
//!
//! ## Design notes
//! dockerd's tar-split uses the same idea. The content of each file is stored only once, in the
//! unpacked layer. If a later entry of the archive replaced a file, the earlier file is kept under
//! its inode number; content records therefore contain the inode number.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use shoal_engine_sys::fs::Directory;

use crate::tar::Tap;

const RAW: u8 = 1;
const CONTENT: u8 = 2;
const END: u8 = 3;

/// Size in bytes of the buffers for reading and writing recipes.
const GATHER: usize = 64 * 1024;

/// Maximum lengths of the parts of a recipe. They limit the memory use if the file on disk is
/// damaged.
const LONGEST_RAW: u32 = 4 << 20;
const LONGEST_PATH: u32 = 64 << 10;
const MAX_EXTENTS: u32 = 1 << 20;

/// Writes the recipe of a layer while the layer is unpacked.
pub struct RecipeWriter {
    output: zstd::stream::write::Encoder<'static, BufWriter<File>>,
    raw: Vec<u8>,
}

impl std::fmt::Debug for RecipeWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RecipeWriter")
    }
}

impl RecipeWriter {
    /// Creates a recipe in the empty file `file`.
    ///
    /// # Errors
    /// Fails if the compressor cannot be created.
    pub fn new(file: File) -> io::Result<Self> {
        let output = zstd::stream::write::Encoder::new(BufWriter::with_capacity(GATHER, file), 1)?;
        Ok(Self {
            output,
            raw: Vec::with_capacity(GATHER),
        })
    }

    /// Records that the content of the file `path` follows in the archive. `extents` lists the
    /// offset and length of each part of the file.
    ///
    /// # Errors
    /// Fails if the recipe cannot be written.
    pub fn content(&mut self, path: &Path, inode: u64, extents: &[(u64, u64)]) -> io::Result<()> {
        self.flush_raw()?;
        let path = path.as_os_str().as_bytes();
        self.output.write_all(&[CONTENT])?;
        self.output.write_all(&length(path.len())?)?;
        self.output.write_all(path)?;
        self.output.write_all(&inode.to_le_bytes())?;
        self.output.write_all(&length(extents.len())?)?;
        for (offset, length) in extents {
            self.output.write_all(&offset.to_le_bytes())?;
            self.output.write_all(&length.to_le_bytes())?;
        }
        Ok(())
    }

    /// Writes the end of the recipe.
    ///
    /// # Errors
    /// Fails if the recipe cannot be written.
    pub fn finish(mut self) -> io::Result<()> {
        self.flush_raw()?;
        self.output.write_all(&[END])?;
        self.output.finish()?.flush()
    }

    fn flush_raw(&mut self) -> io::Result<()> {
        if !self.raw.is_empty() {
            self.output.write_all(&[RAW])?;
            self.output.write_all(&length(self.raw.len())?)?;
            self.output.write_all(&self.raw)?;
            self.raw.clear();
        }
        Ok(())
    }
}

impl Tap for RecipeWriter {
    fn raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.raw.extend_from_slice(bytes);
        if self.raw.len() >= GATHER {
            self.flush_raw()
        } else {
            Ok(())
        }
    }
}

fn length(length: usize) -> io::Result<[u8; 4]> {
    u32::try_from(length)
        .map(u32::to_le_bytes)
        .map_err(io::Error::other)
}

/// Rebuilds the tar archive of a layer and writes it to `output`. `files` contains the unpacked
/// files, and `replaced` contains files that a later entry of the archive replaced.
///
/// # Errors
/// Fails if the recipe is damaged, a file has become shorter or is missing, or writing to `output`
/// fails.
pub fn follow(
    recipe: File,
    files: &Directory,
    replaced: Option<&Directory>,
    output: &mut dyn Write,
) -> io::Result<()> {
    let mut recipe =
        zstd::stream::read::Decoder::with_buffer(BufReader::with_capacity(GATHER, recipe))?;
    loop {
        match take::<1>(&mut recipe)?[0] {
            RAW => {
                let bytes = bytes(&mut recipe, LONGEST_RAW)?;
                output.write_all(&bytes)?;
            }
            CONTENT => {
                let path = bytes(&mut recipe, LONGEST_PATH)?;
                let inode = u64::from_le_bytes(take(&mut recipe)?);
                let count = u32::from_le_bytes(take(&mut recipe)?);
                if count > MAX_EXTENTS {
                    return Err(io::Error::new(
                        io::ErrorKind::InvalidData,
                        "the recipe of the layer is damaged",
                    ));
                }
                let file = open(files, replaced, Path::new(OsStr::from_bytes(&path)), inode)?;
                for _ in 0..count {
                    let offset = u64::from_le_bytes(take(&mut recipe)?);
                    let length = u64::from_le_bytes(take(&mut recipe)?);
                    copy(&file, offset, length, output)?;
                }
            }
            END => return Ok(()),
            _ => {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "the recipe of the layer is damaged",
                ));
            }
        }
    }
}

fn open(
    files: &Directory,
    replaced: Option<&Directory>,
    path: &Path,
    inode: u64,
) -> io::Result<File> {
    if let Some(replaced) = replaced {
        match replaced.open_file(Path::new(&inode.to_string())) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            other => return other,
        }
    }
    files.open_file(path)
}

fn copy(file: &File, mut offset: u64, mut length: u64, output: &mut dyn Write) -> io::Result<()> {
    use std::os::unix::fs::FileExt;

    let mut buffer = vec![0; usize::try_from(length).unwrap_or(usize::MAX).min(64 * 1024)];

    while length > 0 {
        let most = usize::try_from(length)
            .unwrap_or(usize::MAX)
            .min(buffer.len());
        let read = file.read_at(&mut buffer[..most], offset)?;
        if read == 0 {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "a file of the layer has become shorter since the layer was unpacked",
            ));
        }
        output.write_all(&buffer[..read])?;
        offset += read as u64;
        length -= read as u64;
    }

    Ok(())
}

fn take<const LENGTH: usize>(source: &mut impl Read) -> io::Result<[u8; LENGTH]> {
    let mut bytes = [0; LENGTH];
    source.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn bytes(source: &mut impl Read, most: u32) -> io::Result<Vec<u8>> {
    let length = u32::from_le_bytes(take(source)?);
    if length > most {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the recipe of the layer is damaged",
        ));
    }
    let mut bytes = vec![0; length as usize];
    source.read_exact(&mut bytes)?;
    Ok(bytes)
}
