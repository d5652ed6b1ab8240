//! Sends arbitrary passes to the receiver of a volume. Nothing outside its folders may change, and an honest
//! pass must repair whatever they leave.

#![no_main]

use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::UNIX_EPOCH;

use arbitrary::{Arbitrary, Unstructured};
use libfuzzer_sys::fuzz_target;
use prost::Message;
use shoal_copier::message::{Attribute, Block, Body, Entry, Envelope, Origin};
use shoal_copier::{Control, Pass, Source, Target, receive, send};
use tokio::runtime::{Builder, Runtime};

const FOLDER: u32 = 0o040_700;
const FILE: u32 = 0o100_600;
const LINK: u32 = 0o120_777;
const MODES: [u32; 8] = [FILE, FOLDER, LINK, FILE, FOLDER, 0o010_600, 0o020_600, 0];
const BLOCK_BYTES: u64 = 64 << 10;

/// A pass ends at its first flaw, so most of its parts have to be plain.
fn rarely<'a, T: Arbitrary<'a> + Default>(input: &mut Unstructured<'a>) -> arbitrary::Result<T> {
    if input.arbitrary::<u8>()? < 192 {
        return Ok(T::default());
    }
    input.arbitrary()
}

#[derive(Debug, Arbitrary)]
struct Round {
    is_last: bool,
    #[arbitrary(with = rarely)]
    is_unsorted: bool,
    files: Vec<File>,
    /// Offsets in the stream, each with bits to flip.
    #[arbitrary(with = rarely)]
    damage: Vec<(u16, u8)>,
}

#[derive(Debug, Arbitrary)]
struct File {
    path: Name,
    kind: u8,
    permissions: u16,
    link_text: Name,
    #[arbitrary(with = rarely)]
    first_path: Option<Name>,
    #[arbitrary(with = rarely)]
    attribute: Option<(bool, Vec<u8>)>,
    size: u32,
    answers: Vec<Answer>,
}

#[derive(Debug, Arbitrary)]
enum Answer {
    Data { block: u8, byte: u8 },
    Stray { offset: u64, bytes: Vec<u8> },
    Clear(u64),
    Equal(u32),
    Gone,
    Failed(String),
}

#[derive(Debug, Arbitrary)]
struct Name(u8, #[arbitrary(with = rarely)] [Option<u8>; 2]);

impl Name {
    /// The absolute path is that of a watched folder, so a flawed receiver harms nothing else.
    fn bytes(&self, watched: &Path) -> Vec<u8> {
        let absolute = watched.as_os_str().as_bytes();
        let names: [&[u8]; 8] = [b"a", b"b", b"c", b"..", b".", b"a/", b"\0", absolute];
        let parts = [self.0].into_iter().chain(self.1.into_iter().flatten());
        let name = |part: u8| names[usize::from(part % if part < 160 { 2 } else { 8 })];
        Vec::from_iter(parts.map(name)).join(&b'/')
    }
}

impl File {
    fn describe(&self, mut entry: Entry, watched: &Path) -> (Entry, Vec<Body>) {
        let kind = MODES[usize::from(self.kind % 8)];
        entry.path = self.path.bytes(watched);
        entry.has_hard_links = self.kind > 127;

        let metadata = &mut entry.metadata;
        metadata.mode = kind | u32::from(self.permissions & 0o7777);
        metadata.first_path = self.first_path.as_ref().map(|name| name.bytes(watched));
        match kind {
            FILE => metadata.size = self.size.into(),
            LINK => metadata.link_text = self.link_text.bytes(watched),
            _ => {}
        }
        if let Some((is_acl, value)) = self.attribute.clone() {
            let name = if is_acl {
                "system.posix_acl_default"
            } else {
                "trusted.a"
            };
            metadata.attributes.push(Attribute {
                name: name.into(),
                value,
            });
        }

        let mut answers = Vec::new();
        if kind == FILE && self.first_path.is_none() {
            answers.extend(
                self.answers
                    .iter()
                    .take(4)
                    .map(|answer| answer.body(metadata.size)),
            );
            answers.push(Body::Read(entry.stamp));
        }
        (entry, answers)
    }
}

impl Answer {
    fn body(&self, size: u64) -> Body {
        let data = |offset, bytes: Vec<u8>| {
            Body::Data(Block {
                offset,
                bytes: bytes.into(),
            })
        };
        match self {
            Self::Data { block, byte } => {
                let offset = u64::from(*block) * BLOCK_BYTES;
                data(
                    offset,
                    vec![*byte; size.saturating_sub(offset).min(BLOCK_BYTES) as usize],
                )
            }
            Self::Stray { offset, bytes } => data(*offset, bytes.clone()),
            Self::Clear(offset) => Body::Clear(*offset),
            Self::Equal(bytes) => Body::Equal(*bytes),
            Self::Gone => Body::Gone(()),
            Self::Failed(reason) => Body::Failed(reason.clone()),
        }
    }
}

fn stream(round: &Round, watched: &Path) -> Vec<u8> {
    let owner = watched.metadata().expect("status");
    let mut root = Entry::default();
    root.metadata.mode = FOLDER;
    root.metadata.uid = owner.uid();
    root.metadata.gid = owner.gid();

    let mut files = Vec::from_iter(
        round
            .files
            .iter()
            .map(|file| file.describe(root.clone(), watched)),
    );
    files.insert(0, (root, Vec::new()));
    if !round.is_unsorted {
        files.sort_by(|one, other| one.0.path.cmp(&other.0.path));
        files.dedup_by(|one, other| one.0.path == other.0.path);
    }

    let mut bodies = vec![Body::Origin(Origin {
        boot_id: Vec::new(),
        settled_before: Some(1),
    })];
    bodies.extend(files.iter().map(|file| Body::Entry(file.0.clone().into())));
    bodies.push(Body::End(()));
    bodies.extend(files.into_iter().flat_map(|file| file.1));
    bodies.push(Body::Digest(Vec::new()));

    let encode = |body| Envelope { body: Some(body) }.encode_length_delimited_to_vec();
    let frame = Vec::from_iter(bodies.into_iter().map(encode)).concat();
    let mut bytes = [&(frame.len() as u32).to_be_bytes()[..], &frame].concat();
    let length = bytes.len();
    for (offset, bits) in &round.damage {
        bytes[usize::from(*offset) % length] ^= bits;
    }
    bytes
}

/// Describes everything below `path`, except for the receiver's folders.
fn snapshot(path: &Path, lines: &mut Vec<(PathBuf, [i64; 5])>) {
    if path.ends_with("copy") || path.ends_with("state") {
        return;
    }

    let status = path.symlink_metadata().expect("status");
    let facts = [
        status.mode().into(),
        status.nlink() as i64,
        status.mtime(),
        status.ctime(),
        status.ctime_nsec(),
    ];
    lines.push((path.to_owned(), facts));
    if status.is_dir() {
        for child in fs::read_dir(path).expect("folder") {
            snapshot(&child.expect("entry").path(), lines);
        }
    }
}

async fn run(rounds: &[Round]) {
    let top = tempfile::tempdir_in("/dev/shm").expect("folder");
    let parent = top.path().join("c/c/c/c");
    for name in ["copy", "state", "b"] {
        fs::create_dir_all(parent.join(name)).expect("folder");
    }
    for name in ["a", "b/a", "../a"] {
        fs::write(parent.join(name), "outside").expect("file");
    }
    let mut before = Vec::new();
    snapshot(top.path(), &mut before);

    let control = Control::default();
    let target = |pass| Target {
        folder: parent.join("copy"),
        state_folder: parent.join("state"),
        pass,
    };
    for round in rounds.iter().take(3) {
        let pass = if round.is_last {
            Pass::Last
        } else {
            Pass::Early
        };
        let bytes = stream(round, &parent);
        let input = tokio::io::join(&bytes[..], tokio::io::sink());
        let result = receive(input, target(pass), &control).await;
        assert!(
            result.is_err() || !round.is_last,
            "verified without a digest"
        );
    }

    // Damaged modes can lock out other users than root.
    if parent.metadata().expect("status").uid() == 0 {
        let source = Source {
            folder: parent.join("b"),
            pass: Pass::Last,
            now: UNIX_EPOCH,
        };
        let (one, other) = tokio::io::duplex(1 << 16);
        let repair = receive(other, target(Pass::Last), &control);
        tokio::join!(repair, send(one, source, &control))
            .0
            .expect("repair");
        assert_eq!(fs::read(parent.join("copy/a")).expect("copy"), b"outside");
    }

    let mut after = Vec::new();
    snapshot(top.path(), &mut after);
    assert_eq!(before, after, "a change outside of the copy");
}

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    Builder::new_current_thread()
        .enable_time()
        .build()
        .expect("runtime")
});

fuzz_target!(|rounds: Vec<Round>| RUNTIME.block_on(run(&rounds)));
