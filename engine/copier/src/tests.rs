//! Whole passes between temporary folders. rsync judges the copies.

mod faults;
mod files;
mod hostile;
mod property;
mod stamps;
mod watch;

use std::path::{Path, PathBuf};
use std::time::Duration;

use shoal_engine_sys::{fs, mount, namespace, process};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex, split};

use crate::blocks::BLOCK_BYTES;
use crate::{Control, Error, Pass, Source, Summary, Target, Watch, mirror_part, receive, send};

const BLOCK: u64 = BLOCK_BYTES as u64;

/// A folder with the source `from`, its copy `disk/to`, and `outside/secret`.
struct Pair {
    folder: PathBuf,
    /// The sender's clock is ahead by this time, so that stamps seem old.
    age: Duration,
    sender: Control,
    receiver: Control,
}

impl Pair {
    /// The folder lies in memory, where flushes cost nothing.
    fn new(script: &str) -> Self {
        let pair = Self {
            folder: tempfile::tempdir_in("/dev/shm").unwrap().keep(),
            age: Duration::from_secs(3600),
            sender: Control::default(),
            receiver: Control::default(),
        };
        std::fs::create_dir(pair.path("from")).unwrap();
        pair.shell(&format!(
            "mkdir ../disk ../outside; echo secret >../outside/secret; {script}"
        ));
        pair
    }

    /// Runs the script with mounts that only this thread and its children see.
    fn with_mounts(script: &str) -> Self {
        namespace::new_mount_namespace().unwrap();
        let pair = Self::new("mount --make-rprivate /");
        mount::bind(&pair.folder, &pair.folder).unwrap();
        pair.shell(script);
        pair
    }

    /// Mounts a small ext4 of its own, whose flushes wait for no other test.
    fn with_ext4(folder: &str, script: &str) -> Self {
        let pair = Self::with_mounts(&format!(
            "cd ..; mkfs.ext4 -q -b 4096 -I 256 image 32M; mount -o loop image {folder}"
        ));
        pair.shell(script);
        pair
    }

    fn path(&self, path: &str) -> PathBuf {
        self.folder.join(path)
    }

    /// Runs a script in the source. `noise BYTES` prints random bytes, and `put FILE OFFSET` writes in place.
    #[track_caller]
    fn shell(&self, script: &str) -> String {
        let functions = "noise() { head -c $1 /dev/urandom; }
            put() { dd of=$1 seek=$2 oflag=seek_bytes conv=notrunc bs=64K status=none; }";
        let output = process::command(Path::new("bash"))
            .args(["-ec", &format!("{functions}\n{script}")])
            .current_dir(self.path("from"))
            .output()
            .unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "the kernel stamps with the real time"
    )]
    fn source(&self, pass: Pass) -> Source {
        Source {
            folder: self.path("from"),
            pass,
            now: std::time::SystemTime::now() + self.age,
        }
    }

    fn target(&self, pass: Pass) -> Target {
        Target {
            folder: self.path("disk/to"),
            state_folder: self.path("disk/state"),
            pass,
        }
    }

    fn pass(&self, pass: Pass) -> Result<Summary, Error> {
        self.cut(pass, [u64::MAX; 2]).0
    }

    /// Cuts the stream after so many bytes of the sender or of the receiver. Also returns the bytes of each.
    fn cut(&self, pass: Pass, limits: [u64; 2]) -> (Result<Summary, Error>, [u64; 2]) {
        self.through(pass, async |sender, receiver| {
            let (from_sender, to_sender) = split(sender);
            let (from_receiver, to_receiver) = split(receiver);
            let ways = [
                (from_sender.take(limits[0]), to_receiver),
                (from_receiver.take(limits[1]), to_sender),
            ];
            let [down, up] = ways.map(async |(mut from, mut to)| {
                let bytes = tokio::io::copy(&mut from, &mut to).await.unwrap_or(0);
                to.shutdown().await.unwrap();
                tokio::io::copy(from.get_mut(), &mut tokio::io::sink())
                    .await
                    .unwrap();
                bytes
            });
            tokio::join!(down, up).into()
        })
    }

    /// Runs a script after both sides have listed their files, and before the sender reads any.
    fn disturbed(&self, pass: Pass, script: &str) -> Result<Summary, Error> {
        let cable = async |sender, receiver| {
            let (mut from_sender, mut to_sender) = split(sender);
            let (mut from_receiver, mut to_receiver) = split(receiver);
            let requests = async {
                let mut frames = 0;
                while let Ok(length) = from_receiver.read_u32().await {
                    frames += u32::from(length > 0);
                    if frames == 2 && length > 0 {
                        self.shell(script);
                    }
                    to_sender.write_u32(length).await.unwrap();
                    let mut frame = (&mut from_receiver).take(length.into());
                    tokio::io::copy(&mut frame, &mut to_sender).await.unwrap();
                }
                to_sender.shutdown().await.unwrap();
            };
            let _ = tokio::join!(
                requests,
                tokio::io::copy(&mut from_sender, &mut to_receiver)
            );
        };
        self.through(pass, cable).0
    }

    /// Runs a pass. `cable` gets the streams to the sender and to the receiver.
    fn through<T>(
        &self,
        pass: Pass,
        cable: impl AsyncFnOnce(DuplexStream, DuplexStream) -> T,
    ) -> (Result<Summary, Error>, T) {
        let (sender, to_sender) = duplex(BLOCK_BYTES);
        let (receiver, to_receiver) = duplex(BLOCK_BYTES);
        let (_, received, carried) = block_on(futures::future::join3(
            send(sender, self.source(pass), &self.sender),
            receive(receiver, self.target(pass), &self.receiver),
            cable(to_sender, to_receiver),
        ));
        (received, carried)
    }

    /// Runs a pass that must leave an equal copy.
    #[track_caller]
    fn copy(&self, pass: Pass) -> Summary {
        let summary = self.pass(pass).unwrap();
        self.assert_equal();
        summary
    }

    fn mirror(&self, pass: Pass) -> Result<Summary, Error> {
        let source = self.source(pass);
        crate::mirror(
            &source.folder,
            self.target(pass),
            source.now,
            &self.receiver,
        )?
        .finish(&self.receiver)
    }

    /// Visits the changes since the watch's last pass, or with `None` everything. Returns the number of steps.
    fn follow(&self, watch: &Watch, pass: Pass, open: Option<&[u64]>) -> u64 {
        let control = Control::default();
        let scope = open.map(|open| watch.changes(&open.iter().copied().collect()));
        let Source { folder, now, .. } = self.source(pass);
        let copy = mirror_part(
            (&folder, scope.unwrap_or_default()),
            watch,
            self.target(pass),
            now,
            &control,
        );
        copy.unwrap().finish(&control).unwrap();
        control.steps()
    }

    #[track_caller]
    fn assert_equal(&self) {
        // rsync overlooks surplus hard links.
        let differences = self.shell(
            "rsync -naHAXci --modify-window=-1 --numeric-ids --delete ./ ../disk/to/
            links() { find $1 ! -type d -printf '%P %n\\n' | sort; }
            diff <(links .) <(links ../disk/to)",
        );
        assert_eq!(differences, "");
    }
}

impl Drop for Pair {
    fn drop(&mut self) {
        // Only some pairs have mounts.
        let _ = mount::detach(&self.folder);
        fs::remove_tree(&self.folder).unwrap();
    }
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build();
    runtime.unwrap().block_on(future)
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: Result<T, Error>, words: &[&str]) {
    let error = result.unwrap_err();
    let cause = std::error::Error::source(&error).map(ToString::to_string);
    let text = format!("{error}: {}", cause.unwrap_or_default());
    assert!(words.iter().all(|word| text.contains(word)), "{text}");
}
