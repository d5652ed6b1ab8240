//! The side that has the data. It keeps nothing between passes.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use rustix::fs::OFlags;
use shoal_engine_sys::fs::sync_filesystem;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::blocks::{BlockHash, HASH_BYTES, PIECE_BYTES, read_blocks};
use crate::connection::{self, Inbox, Outbox};
use crate::control::{Control, Pass};
use crate::error::{Context, Error, UNEXPECTED};
use crate::inode::Inode;
use crate::message::{Block, Body, Origin, Request, VERSION};
use crate::tree::{Tree, is_plain, unless_gone};
use crate::walk::Walk;

/// ext4, XFS and Btrfs stamp a file at the first store into a clean mapped page. Others, such as tmpfs, may not.
const STAMPING_FILE_SYSTEMS: [u32; 3] = [0xef53, 0x5846_5342, 0x9123_683e];
/// A long `write` stamps first and changes bytes later, and older kernels have coarse stamps.
const SETTLING_SECONDS: i64 = 60;
/// Each flush of a file waits for the disk. After so many, one flush of the file system serves all other files.
const SINGLE_FLUSHES: u64 = 32;

#[derive(Debug, Clone)]
pub struct Source {
    pub folder: PathBuf,
    pub pass: Pass,
    /// The machine's time at the call, which tells the age of stamps.
    pub now: SystemTime,
}

/// Serves one pass. Only the result of the receiver tells whether the copy is whole.
pub async fn send(
    stream: impl AsyncRead + AsyncWrite,
    source: Source,
    control: &Control,
) -> Result<(), Error> {
    let work = move |inbox, outbox, control| {
        let mut sender = Sender {
            inbox,
            outbox,
            control: &control,
            flushes: 0,
        };
        sender
            .serve(&source)
            .inspect_err(|error| sender.report(error))
    };
    connection::run(stream, control, work).await
}

struct Sender<'a> {
    inbox: Inbox,
    outbox: Outbox,
    control: &'a Control,
    flushes: u64,
}

impl Sender<'_> {
    fn serve(&mut self, source: &Source) -> Result<(), Error> {
        let Body::Hello(hello) = self.take()? else {
            return Err(UNEXPECTED);
        };
        if hello.version != VERSION {
            return Err(Error::Protocol("another version: upgrade the older node"));
        }
        if hello.is_last_pass != (source.pass == Pass::Last) {
            return Err(Error::Protocol("a request for another kind of pass"));
        }
        let hash = BlockHash::new(&hello.hash_key)?;

        let mut tree = Tree::open(&source.folder)?;
        self.outbox.put(Body::Origin(origin(&tree, source.now)?))?;
        let stamps = self.list(source)?;

        loop {
            match self.take()? {
                Body::Request(request) if is_plain(&request.path) => {
                    self.answer(&request, &mut tree, &hash)?
                }
                Body::End(()) => break,
                _ => return Err(UNEXPECTED),
            }
        }

        if source.pass == Pass::Last {
            self.outbox.flush()?;
            let mut walk = Walk::new(&source.folder, self.control)?;
            let digest = walk.digest()?;
            if walk.stamps() != stamps {
                return Err(Error::Changed(source.folder.display().to_string()));
            }
            self.outbox.put(Body::Digest(digest))?;
        }
        self.outbox.flush()
    }

    /// Sends the list, and returns the hash of its stamps.
    fn list(&mut self, source: &Source) -> Result<u64, Error> {
        let mut walk = Walk::new(&source.folder, self.control)?;
        while let Some(entry) = walk.next()? {
            self.outbox.put(Body::Entry(Box::new(entry)))?;
        }
        self.outbox.put(Body::End(()))?;
        Ok(walk.stamps())
    }

    fn answer(
        &mut self,
        request: &Request,
        tree: &mut Tree,
        hash: &BlockHash,
    ) -> Result<(), Error> {
        let path = &request.path;
        let Some(file) = unless_gone(tree.file(path, OFlags::RDONLY)).cannot("open", path)? else {
            while self.take_hash()?.is_some() {}
            return self.outbox.put(Body::Gone(()));
        };
        if request.needs_flush {
            self.flush(&file).cannot("flush", path)?;
        }

        let mut next = self.take_hash()?;
        read_blocks(&file, request, self.control, |offset, block| {
            while let Some(theirs) = next.take_if(|theirs| theirs.offset <= offset) {
                next = self.take_hash()?;
                if theirs.offset == offset {
                    return self.send_differences(block, &hash.of(block)?, &theirs);
                }
                self.outbox.put(Body::Clear(theirs.offset))?;
            }
            self.send_data(offset, block)
        })?;
        while let Some(theirs) = next {
            self.outbox.put(Body::Clear(theirs.offset))?;
            next = self.take_hash()?;
        }

        let stamp = Inode::Open(file.as_fd()).stamp().cannot("read", path)?;
        self.outbox.put(Body::Read(stamp))
    }

    fn send_differences(
        &mut self,
        block: &[u8],
        hashes: &[u8],
        theirs: &Block,
    ) -> Result<(), Error> {
        let mut their_hashes = theirs.bytes.chunks(HASH_BYTES);
        let is_equal = |hash| Some(hash) == their_hashes.next();
        let matches = Vec::from_iter(hashes.chunks(HASH_BYTES).map(is_equal));

        let mut start = 0;
        for run in matches.chunk_by(PartialEq::eq) {
            let end = block.len().min(start + run.len() * PIECE_BYTES);
            if run[0] {
                self.outbox.put(Body::Equal((end - start) as u32))?;
            } else {
                self.send_data(theirs.offset + start as u64, &block[start..end])?;
            }
            start = end;
        }
        Ok(())
    }

    fn send_data(&mut self, offset: u64, bytes: &[u8]) -> Result<(), Error> {
        let bytes = Bytes::copy_from_slice(bytes);
        self.outbox.put(Body::Data(Block { offset, bytes }))
    }

    /// A store into a dirty mapped page changes no stamp. So a flush must come between the taking of a stamp and
    /// the reading. The list has taken all stamps before the first request.
    fn flush(&mut self, file: &File) -> io::Result<()> {
        self.flushes += 1;
        match self.flushes {
            ..SINGLE_FLUSHES => file.sync_data(),
            SINGLE_FLUSHES => sync_filesystem(file),
            _ => Ok(()),
        }
    }

    fn take_hash(&mut self) -> Result<Option<Block>, Error> {
        match self.take()? {
            Body::Have(block) => Ok(Some(block)),
            Body::End(()) => Ok(None),
            _ => Err(UNEXPECTED),
        }
    }

    fn take(&mut self) -> Result<Body, Error> {
        if self.inbox.is_empty() {
            self.outbox.flush()?;
        }
        self.inbox.take()
    }

    fn report(&mut self, error: &Error) {
        if error.is_consequence() {
            return;
        }

        let reason = match std::error::Error::source(error) {
            Some(cause) => format!("{error}: {cause}"),
            None => error.to_string(),
        };
        // If the receiver is gone, only the caller learns of the error.
        let _ = self.outbox.put(Body::Failed(reason));
        let _ = self.outbox.flush();
    }
}

fn origin(tree: &Tree, now: SystemTime) -> Result<Origin, Error> {
    const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

    let kind = rustix::fs::fstatfs(&tree.root)
        .cannot("examine", b"")?
        .f_type;
    let now = now.duration_since(UNIX_EPOCH).ok();
    Ok(Origin {
        boot_id: std::fs::read(BOOT_ID).cannot("read", BOOT_ID.as_bytes())?,
        settled_before: now
            .filter(|_| STAMPING_FILE_SYSTEMS.contains(&(kind as u32)))
            .map(|now| now.as_secs() as i64 - SETTLING_SECONDS),
    })
}
