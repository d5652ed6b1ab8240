//! The messages of a pass, as protocol buffers. They are public for the fuzzer.

use bytes::Bytes;
use prost::{Message, Oneof};
use rustix::fs::FileType;

pub(crate) const VERSION: u32 = 1;

#[derive(Clone, PartialEq, Message)]
pub struct Envelope {
    /// `None` if this release does not know the message.
    #[prost(oneof = "Body", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13")]
    pub body: Option<Body>,
}

/// ```text
/// receiver: Hello                   (Request Have* End)* End
/// sender:         Origin Entry* End ((Data | Equal | Clear)* (Read | Gone))* [Digest]
/// ```
#[derive(Clone, PartialEq, Oneof)]
pub enum Body {
    #[prost(message, tag = "1")]
    Hello(Hello),
    #[prost(message, tag = "2")]
    Origin(Origin),
    #[prost(message, boxed, tag = "3")]
    Entry(Box<Entry>),
    #[prost(message, tag = "4")]
    End(()),
    #[prost(message, tag = "5")]
    Request(Request),
    /// The hashes of a block of the receiver. Offsets rise, and blocks of zeros are left out.
    #[prost(message, tag = "6")]
    Have(Block),
    /// A block, or a part of one.
    #[prost(message, tag = "7")]
    Data(Block),
    /// So many bytes need no change. This serves only to show progress.
    #[prost(uint32, tag = "8")]
    Equal(u32),
    /// The block at this offset has only zeros.
    #[prost(uint64, tag = "9")]
    Clear(u64),
    /// Ends a file, with the stamp that it had after the reading.
    #[prost(message, tag = "10")]
    Read(Stamp),
    /// The path no longer names a regular file.
    #[prost(message, tag = "11")]
    Gone(()),
    /// SHA-256 of all paths with their metadata.
    #[prost(bytes, tag = "12")]
    Digest(Vec<u8>),
    /// May replace any message of the sender.
    #[prost(string, tag = "13")]
    Failed(String),
}

#[derive(Clone, PartialEq, Message)]
pub struct Hello {
    #[prost(uint32, tag = "1")]
    pub version: u32,
    #[prost(bool, tag = "2")]
    pub is_last_pass: bool,
    #[prost(bytes, tag = "3")]
    pub hash_key: Vec<u8>,
}

/// The facts that give the sender's stamps their meaning.
#[derive(Clone, PartialEq, Message)]
pub struct Origin {
    #[prost(bytes, tag = "1")]
    pub boot_id: Vec<u8>,
    /// Stamps before this second are reliable. `None` if no stamp of the file system is.
    #[prost(int64, optional, tag = "2")]
    pub settled_before: Option<i64>,
}

/// One name. In a list, a folder precedes its contents, which are sorted by the bytes of their names.
#[derive(Clone, PartialEq, Message)]
pub struct Entry {
    /// Relative, and empty for the root.
    #[prost(bytes, tag = "1")]
    pub path: Vec<u8>,
    #[prost(message, required, tag = "2")]
    pub metadata: Metadata,
    #[prost(message, required, tag = "3")]
    pub stamp: Stamp,
    /// Is copied with other changes, but is no change itself.
    #[prost(message, required, tag = "4")]
    pub accessed: Time,
    #[prost(uint64, tag = "5")]
    pub allocated_bytes: u64,
    #[prost(bool, tag = "6")]
    pub has_hard_links: bool,
}

impl Entry {
    pub(crate) fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.metadata.mode)
    }

    pub(crate) fn is_folder(&self) -> bool {
        self.kind() == FileType::Directory
    }

    /// Returns whether this is the first name of a regular file.
    pub(crate) fn has_content(&self) -> bool {
        self.kind() == FileType::RegularFile && self.metadata.first_path.is_none()
    }
}

/// The properties in which a copy equals its source.
#[derive(Clone, PartialEq, Message)]
pub struct Metadata {
    /// Type and permissions, as in `stat(2)`.
    #[prost(uint32, tag = "1")]
    pub mode: u32,
    #[prost(uint32, tag = "2")]
    pub uid: u32,
    #[prost(uint32, tag = "3")]
    pub gid: u32,
    #[prost(message, required, tag = "4")]
    pub modified: Time,
    /// Zero except for regular files.
    #[prost(uint64, tag = "5")]
    pub size: u64,
    #[prost(uint64, tag = "6")]
    pub device_number: u64,
    #[prost(bytes, tag = "7")]
    pub link_text: Vec<u8>,
    /// `None` unless an earlier entry is a hard link to the same file.
    #[prost(bytes, optional, tag = "8")]
    pub first_path: Option<Vec<u8>>,
    /// Sorted by name. ACLs and capabilities are among them.
    #[prost(message, repeated, tag = "9")]
    pub attributes: Vec<Attribute>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Attribute {
    #[prost(bytes, tag = "1")]
    pub name: Vec<u8>,
    #[prost(bytes, tag = "2")]
    pub value: Vec<u8>,
}

/// Identifies a version of a file on one machine.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct Stamp {
    #[prost(uint64, tag = "1")]
    pub device: u64,
    #[prost(uint64, tag = "2")]
    pub inode: u64,
    #[prost(uint64, tag = "3")]
    pub size: u64,
    #[prost(message, required, tag = "4")]
    pub changed: Time,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct Time {
    #[prost(int64, tag = "1")]
    pub seconds: i64,
    #[prost(uint32, tag = "2")]
    pub nanos: u32,
}

#[derive(Clone, PartialEq, Message)]
pub struct Request {
    #[prost(bytes, tag = "1")]
    pub path: Vec<u8>,
    /// The size in the list. Later bytes wait for the next pass, so a growing file cannot prolong this one.
    #[prost(uint64, tag = "2")]
    pub size: u64,
    /// Whether later passes will rely on the file's stamp.
    #[prost(bool, tag = "3")]
    pub needs_flush: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct Block {
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub bytes: Bytes,
}
