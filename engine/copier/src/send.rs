//! The side that has the data. It keeps nothing between passes.

use std::os::fd::AsFd;
use std::path::PathBuf;
use std::time::SystemTime;

use bytes::Bytes;
use rustix::fs::OFlags;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::blocks::{BlockHash, HASH_BYTES, PIECE_BYTES, read_blocks};
use crate::connection::{self, Inbox, Outbox};
use crate::control::{Control, Pass};
use crate::error::{Context, Error, UNEXPECTED};
use crate::inode::Inode;
use crate::message::{Block, Body, Request, VERSION};
use crate::stamps::{Flusher, origin};
use crate::tree::{Tree, is_plain, unless_gone};
use crate::walk::Walk;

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
            flusher: Flusher::default(),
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
    flusher: Flusher,
}

impl Sender<'_> {
    fn serve(&mut self, source: &Source) -> Result<(), Error> {
        let Body::Hello(hello) = self.take()? else {
            return Err(UNEXPECTED);
        };
        if hello.version != VERSION {
            return Err(Error::Protocol("another version: upgrade the older node"));
        }
        if hello.is_last_pass != source.pass.is_verified() {
            return Err(Error::Protocol("a request for another kind of pass"));
        }
        let hash = BlockHash::new(&hello.hash_key)?;

        let mut tree = Tree::open(&source.folder)?;
        self.outbox.put(Body::Origin(origin(&tree, source.now)?))?;
        let mut walk = Walk::new(&source.folder, self.control, source.pass.into())?;
        self.list(&mut walk)?;

        loop {
            match self.take()? {
                Body::Request(request) if is_plain(&request.path) => {
                    self.answer(&request, &mut tree, &hash)?
                }
                Body::End(()) => break,
                _ => return Err(UNEXPECTED),
            }
        }

        if source.pass.is_verified() {
            self.outbox.flush()?;
            let digest = walk.confirmed_digest(&source.folder)?;
            self.outbox.put(Body::Digest(digest))?;
        }
        self.outbox.flush()
    }

    fn list(&mut self, walk: &mut Walk<'_>) -> Result<(), Error> {
        while let Some(entry) = walk.next()? {
            self.outbox.put(Body::Entry(Box::new(entry)))?;
        }
        self.outbox.put(Body::End(()))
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
            self.flusher.flush(&file).cannot("flush", path)?;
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
