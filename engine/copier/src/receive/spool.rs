//! A list in a file without a name, so that millions of entries need no memory.

use std::fs::File;
use std::io::{self, Write};
use std::marker::PhantomData;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use prost::Message;

use super::disk::Disk;
use crate::error::Error;

const CHUNK_BYTES: usize = 256 << 10;

pub(super) struct Spool<T> {
    file: File,
    /// Lengths of the chunks in the file. Each holds whole items.
    chunks: Vec<usize>,
    /// The items after the last chunk.
    tail: Vec<u8>,
    item: PhantomData<T>,
}

impl<T: Message + Default> Spool<T> {
    pub(super) fn new(folder: &Path) -> Result<Self, Error> {
        Ok(Self {
            file: tempfile::tempfile_in(folder).map_err(Error::State)?,
            chunks: Vec::new(),
            tail: Vec::new(),
            item: PhantomData,
        })
    }

    pub(super) fn push(&mut self, item: &T, disk: &mut Disk) -> Result<(), Error> {
        item.encode_length_delimited(&mut self.tail)
            .expect("a vector grows");
        if self.tail.len() >= CHUNK_BYTES {
            disk.charge(self.tail.len())?;
            self.file.write_all(&self.tail).map_err(Error::State)?;
            self.chunks.push(self.tail.len());
            self.tail.clear();
        }
        Ok(())
    }

    pub(super) fn read(&self) -> impl Iterator<Item = Result<T, Error>> {
        let mut offset = 0;
        let stored = self.chunks.iter().map(move |length| {
            let mut chunk = vec![0; *length];
            self.file.read_exact_at(&mut chunk, offset)?;
            offset += *length as u64;
            Ok(chunk)
        });

        let mut chunks = stored.chain([Ok(self.tail.clone())]);
        let mut rest = Bytes::new();
        std::iter::from_fn(move || {
            while rest.is_empty() {
                match chunks.next()? {
                    Ok(chunk) => rest = chunk.into(),
                    Err(error) => return Some(Err(error)),
                }
            }
            Some(T::decode_length_delimited(&mut rest).map_err(io::Error::from))
        })
        .map(|item| item.map_err(Error::State))
    }
}
