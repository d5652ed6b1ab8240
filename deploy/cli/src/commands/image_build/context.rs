//! Finds the build context, the Dockerfile and the named contexts.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Cursor, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use sha2::{Digest as _, Sha256};
use shoal_build_client::request::new_id;
use shoal_build_client::session::Upload;
use shoal_build_client::session::content::Store;
use shoal_build_client::session::files::Source;
use tokio::io::AsyncRead;
use tokio::sync::mpsc;
use tokio_util::io::StreamReader;

use crate::parse::pair;

use super::origin;
use super::settings::Options;

/// Names of the folders that the frontend asks for.
const CONTEXT: &str = "context";
const DOCKERFILE: &str = "dockerfile";

/// Name of the Dockerfile without `--file`.
const DEFAULT_NAME: &str = "Dockerfile";

/// Bytes of standard input that are read at once, and parts that wait for the daemon.
const PART: usize = 64 << 10;
const WAITING_PARTS: usize = 16;

/// Beginnings of addresses that the daemon gets itself.
const REMOTE: [&str; 6] = [
    "http://",
    "https://",
    "git://",
    "ssh://",
    "git@",
    "github.com/",
];

/// Files that this client gives to the build, and the options that name them.
#[derive(Default)]
pub(super) struct Inputs {
    pub(super) options: Options,
    pub(super) folders: BTreeMap<String, Source>,
    pub(super) upload: Option<Upload>,
    pub(super) stores: BTreeMap<String, Store>,
    /// The daemon compares the context with that of the last build with the same key. Empty for contexts that
    /// are no folder.
    pub(super) shared_key: String,
}

impl Inputs {
    /// Finds the build context and the Dockerfile. `stdin` is only read if one of them is `-`.
    pub(super) fn open(
        context: &str,
        file: Option<&str>,
        stdin: impl Read + Send + 'static,
    ) -> anyhow::Result<Self> {
        let mut inputs = Self::default();
        match (context, file) {
            ("-", Some("-")) => {
                bail!("standard input cannot be the build context and the Dockerfile")
            }
            ("-", file) => inputs.take_stdin(file, stdin)?,
            (address, file) if is_remote(address) => {
                inputs.set(CONTEXT, address);
                match file {
                    Some("-") => inputs.dockerfile_in_memory(read_dockerfile(stdin)?),
                    Some(path) if path.starts_with('/') => {
                        inputs.dockerfile_at(Path::new(path));
                        inputs.set("dockerfilekey", DOCKERFILE);
                    }
                    file => inputs.set("filename", file.unwrap_or(DEFAULT_NAME)),
                }
            }
            (folder, file) => {
                let folder = open_folder(folder, "build context")?;
                inputs.shared_key = key(&folder);
                match file {
                    Some("-") => inputs.dockerfile_in_memory(read_dockerfile(stdin)?),
                    Some(path) if is_remote(path) => bail!(
                        "--file must be a local file: download {path}, and pass it with '--file -'"
                    ),
                    Some(path) => inputs.dockerfile_at(Path::new(path)),
                    None => inputs.dockerfile_at(&folder.join(DEFAULT_NAME)),
                }
                let folder = Source::Folder(folder);
                inputs.folders.insert(CONTEXT.to_owned(), folder);
            }
        }
        Ok(inputs)
    }

    fn set(&mut self, name: &str, value: &str) {
        self.options.insert(name.to_owned(), value.to_owned());
    }

    /// Standard input is an archive with the build context, or a Dockerfile without one.
    fn take_stdin(
        &mut self,
        file: Option<&str>,
        mut stdin: impl Read + Send + 'static,
    ) -> anyhow::Result<()> {
        let mut begin = Vec::new();
        (&mut stdin)
            .take(512)
            .read_to_end(&mut begin)
            .context("cannot read standard input")?;
        if shoal_build_client::is_archive(&begin) {
            let name = new_id();
            self.set(CONTEXT, &format!("http://buildkit-session/{name}"));
            self.set("filename", file.unwrap_or(DEFAULT_NAME));
            let content = stream(Cursor::new(begin).chain(stdin));
            self.upload = Some(Upload { name, content });
            return Ok(());
        }
        if let Some(file) = file {
            bail!(
                "standard input is no archive, so it is the Dockerfile, and --file {file} names another one"
            );
        }
        self.dockerfile_in_memory(read_dockerfile(Cursor::new(begin).chain(stdin))?);
        let empty = Source::Memory(BTreeMap::new());
        self.folders.insert(CONTEXT.to_owned(), empty);
        Ok(())
    }

    fn dockerfile_in_memory(&mut self, text: Bytes) {
        let files = BTreeMap::from([(DEFAULT_NAME.to_owned(), text)]);
        self.folders
            .insert(DOCKERFILE.to_owned(), Source::Memory(files));
        self.set("filename", DEFAULT_NAME);
        self.set("dockerfilekey", DOCKERFILE);
    }

    fn dockerfile_at(&mut self, path: &Path) {
        let folder = path
            .parent()
            .filter(|folder| !folder.as_os_str().is_empty());
        let folder = folder.unwrap_or(Path::new(".")).to_owned();
        self.folders
            .insert(DOCKERFILE.to_owned(), Source::Folder(folder));
        let name = path.file_name().unwrap_or_default();
        self.set("filename", &name.to_string_lossy());
    }

    /// Returns options that name the git repository of the build context.
    pub(super) async fn origin(&self) -> Options {
        let folder = |name| match self.folders.get(name) {
            Some(Source::Folder(path) | Source::FolderWithout(path, _)) => {
                Some((name, path.as_path()))
            }
            _ => None,
        };
        let folders: Vec<_> = [CONTEXT, DOCKERFILE]
            .into_iter()
            .map_while(folder)
            .collect();
        origin::options(&folders).await
    }

    /// Adds the contexts of `--build-context`.
    pub(super) fn add_named(&mut self, flags: &[String]) -> anyhow::Result<()> {
        for text in flags {
            let (name, place) = pair::split(text);
            let name = name.trim_end_matches(":latest").to_owned();
            let option = format!("context:{name}");
            let is_image = place.starts_with("docker-image://");
            if let Some(layout) = place.strip_prefix("oci-layout://") {
                let place = self.add_layout(layout)?;
                self.set(&option, &place);
            } else if is_image || is_remote(&place) {
                self.set(&option, &place);
            } else {
                let folder = open_folder(&place, "--build-context")?;
                // These two names mean the context itself.
                let local = match name.as_str() {
                    CONTEXT | DOCKERFILE => format!("_{name}"),
                    _ => name,
                };
                self.set(&option, &format!("local:{local}"));
                self.folders.insert(local, Source::Folder(folder));
            }
            // Frontends that do not know named contexts would ignore them.
            self.set("frontend.caps", "moby.buildkit.frontend.contexts+forward");
        }
        Ok(())
    }

    /// Leaves the files of secrets out of all contexts. The options only let the frontend explain a failed `COPY`.
    pub(super) fn withhold(&mut self, secret_files: &BTreeMap<String, PathBuf>) {
        let contexts = self.folders.iter_mut();
        for (name, source) in contexts.filter(|(name, _)| *name != DOCKERFILE) {
            let Source::Folder(root) = &*source else {
                continue;
            };
            let mut withheld = Vec::new();
            for (key, file) in secret_files {
                for path in paths_below(root, file) {
                    self.options
                        .insert(format!("secret-file:{name}:{path}"), key.clone());
                    withheld.push(path);
                }
            }
            if !withheld.is_empty() {
                *source = Source::FolderWithout(root.clone(), withheld);
            }
        }
    }

    /// Opens `FOLDER[:TAG][@DIGEST]`. Returns the place for the daemon.
    fn add_layout(&mut self, text: &str) -> anyhow::Result<String> {
        let (rest, digest) = match text.split_once('@') {
            Some((rest, digest)) => (rest, Some(digest.to_owned())),
            None => (text, None),
        };
        let (folder, tag) = match rest.rsplit_once(':') {
            Some((folder, tag)) if !tag.contains('/') => (folder, tag),
            _ => (rest, "latest"),
        };
        let store = Store::open(Path::new(folder))?;
        let digest = digest.map_or_else(|| store.digest(tag), Ok)?;
        let id = new_id();
        self.stores.insert(format!("oci:{id}"), store);
        Ok(format!("oci-layout://{id}:{tag}@{digest}"))
    }
}

/// Reads a stream on a thread of its own, because a read from standard input cannot be cancelled. The thread ends
/// with the stream or with the process.
fn stream(mut source: impl Read + Send + 'static) -> Box<dyn AsyncRead + Send + Unpin> {
    let (parts, mut received) = mpsc::channel::<io::Result<Bytes>>(WAITING_PARTS);
    std::thread::spawn(move || {
        loop {
            let mut part = vec![0; PART];
            let sent = match source.read(&mut part) {
                Ok(0) => return,
                Ok(length) => {
                    part.truncate(length);
                    parts.blocking_send(Ok(part.into()))
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(()),
                Err(error) => parts.blocking_send(Err(error)),
            };
            if sent.is_err() {
                return;
            }
        }
    });
    let parts = futures::stream::poll_fn(move |context| received.poll_recv(context));
    Box::new(StreamReader::new(parts))
}

/// Returns the paths of a file relative to `root`: its own, and that of its target if it is a link. A file that does
/// not exist or lies elsewhere has none.
fn paths_below(root: &Path, file: &Path) -> BTreeSet<String> {
    let own = || Some(file.parent()?.canonicalize().ok()?.join(file.file_name()?));
    let (Ok(root), Ok(target)) = (root.canonicalize(), file.canonicalize()) else {
        return BTreeSet::new();
    };

    let relative = |path: PathBuf| {
        Some(
            path.strip_prefix(&root)
                .ok()?
                .to_string_lossy()
                .into_owned(),
        )
    };
    let paths = own().into_iter().chain([target]).filter_map(relative);
    paths.filter(|path| !path.is_empty()).collect()
}

fn is_remote(place: &str) -> bool {
    REMOTE.iter().any(|begin| place.starts_with(begin))
}

fn open_folder(path: &str, what: &str) -> anyhow::Result<PathBuf> {
    let folder = PathBuf::from(path);
    let metadata = std::fs::metadata(&folder);
    let metadata = metadata.map_err(|error| anyhow!("{what} {path}: {error}"))?;
    match metadata.is_dir() {
        true => Ok(folder),
        false => bail!("{what} {path} is a file: name its folder, and the Dockerfile with --file"),
    }
}

/// Returns a key that differs between folders and between machines.
fn key(folder: &Path) -> String {
    let folder = folder.canonicalize().unwrap_or_else(|_| folder.to_owned());
    let machine = rustix::system::uname();
    let text = format!("{:?} {}", machine.nodename(), folder.display());
    let digest = Sha256::digest(text.as_bytes());
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn read_dockerfile(mut source: impl Read) -> anyhow::Result<Bytes> {
    let mut text = Vec::new();
    source
        .read_to_end(&mut text)
        .context("cannot read standard input")?;
    match text.is_empty() {
        true => bail!("the Dockerfile from standard input is empty"),
        false => Ok(text.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(context: &str, file: Option<&str>, stdin: &'static [u8]) -> anyhow::Result<Inputs> {
        Inputs::open(context, file, stdin)
    }

    fn options(inputs: &Inputs) -> Vec<String> {
        let options = inputs.options.iter();
        options
            .map(|(name, value)| format!("{name}={value}"))
            .collect()
    }

    #[test]
    fn a_folder_has_its_dockerfile() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().to_str().unwrap();
        let inputs = open(path, None, b"").unwrap();
        assert_eq!(options(&inputs), ["filename=Dockerfile"]);
        let source = Source::Folder(folder.path().to_owned());
        assert_eq!(inputs.folders["context"], source);
        assert_eq!(inputs.folders["dockerfile"], source);
        assert!(!inputs.shared_key.is_empty());

        let inputs = open(path, Some("deploy/web.Dockerfile"), b"").unwrap();
        assert_eq!(options(&inputs), ["filename=web.Dockerfile"]);
        assert_eq!(
            inputs.folders["dockerfile"],
            Source::Folder("deploy".into())
        );
    }

    #[test]
    fn secrets_are_withheld_from_the_contexts_that_have_them() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().join("web");
        std::fs::create_dir(&root).unwrap();
        std::fs::write(root.join("key.1"), "a").unwrap();
        std::os::unix::fs::symlink("key.1", root.join("key")).unwrap();
        std::fs::write(folder.path().join("outside"), "b").unwrap();

        let mut inputs = open(root.to_str().unwrap(), None, b"").unwrap();
        inputs.withhold(&BTreeMap::from([
            ("linked".to_owned(), root.join("../web/key")),
            ("other".to_owned(), folder.path().join("outside")),
        ]));
        let withheld = vec!["key".to_owned(), "key.1".to_owned()];
        assert_eq!(
            inputs.folders["context"],
            Source::FolderWithout(root, withheld)
        );
        assert_eq!(inputs.options["secret-file:context:key.1"], "linked");
    }

    #[tokio::test]
    async fn standard_input_is_a_dockerfile_or_an_archive() {
        let inputs = open("-", None, b"FROM a").unwrap();
        assert_eq!(
            options(&inputs),
            ["dockerfilekey=dockerfile", "filename=Dockerfile"]
        );
        assert_eq!(inputs.folders["context"], Source::Memory(BTreeMap::new()));
        let text = BTreeMap::from([("Dockerfile".to_owned(), Bytes::from("FROM a"))]);
        assert_eq!(inputs.folders["dockerfile"], Source::Memory(text));

        let inputs = open("-", Some("x"), &[0x1f, 0x8b, 0x08, 0]).unwrap();
        let upload = inputs.upload.unwrap();
        let address = format!("http://buildkit-session/{}", upload.name);
        assert_eq!(inputs.options["context"], address);
        assert_eq!(inputs.options["filename"], "x");
    }

    #[test]
    fn addresses_are_left_to_the_daemon() {
        let address = "https://git.example/a.git#main:app";
        let inputs = open(address, None, b"").unwrap();
        assert_eq!(
            options(&inputs),
            [&format!("context={address}"), "filename=Dockerfile"]
        );
        assert!(inputs.folders.is_empty());
        let inputs = open(address, Some("-"), b"FROM a").unwrap();
        assert_eq!(inputs.options["dockerfilekey"], "dockerfile");
    }

    #[test]
    fn contexts_get_names() {
        let folder = tempfile::tempdir().unwrap();
        let mut inputs = Inputs::default();
        let place = format!("docs={}", folder.path().display());
        let image = "alpine:latest=docker-image://busybox".to_owned();
        inputs.add_named(&[place, image]).unwrap();
        assert_eq!(inputs.options["context:docs"], "local:docs");
        assert_eq!(inputs.options["context:alpine"], "docker-image://busybox");
        assert!(inputs.folders.contains_key("docs"));
        assert!(inputs.add_named(&["a=/no/such/folder".to_owned()]).is_err());
    }

    #[test]
    fn impossible_inputs_are_explained() {
        for (context, file, stdin, reason) in [
            ("-", Some("-"), &b""[..], "standard input"),
            ("-", None, b"", "empty"),
            ("-", Some("x"), b"FROM a", "--file x"),
            ("/no/such/folder", None, b"", "/no/such/folder"),
            ("/proc/version", None, b"", "--file"),
            ("/", Some("https://a/b"), b"", "download"),
        ] {
            let error = open(context, file, stdin).err().unwrap().to_string();
            assert!(error.contains(reason), "{context}: {error}");
        }
    }
}
