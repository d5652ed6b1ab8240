//! Checkouts from a server of this test on the loopback interface.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;

use tokio::net::TcpListener;
use tokio::process::Command;
use tokio_util::task::AbortOnDropHandle;

use super::*;
use crate::solver::tests::world::World;

/// A repository, and the server that offers it.
struct Server {
    folder: tempfile::TempDir,
    port: u16,
    _task: AbortOnDropHandle<()>,
}

/// Runs `git` with an identity, as users do.
async fn git(directory: &Path, arguments: &[&str]) -> String {
    let done = Command::new("git")
        .args(["-c", "user.name=me", "-c", "user.email=me@host.test"])
        .args(["-c", "protocol.file.allow=always"])
        .args(arguments)
        .current_dir(directory)
        .env("GIT_CONFIG_GLOBAL", "/dev/null")
        .env("GIT_COMMITTER_DATE", "1700000000 +0000")
        .env("GIT_AUTHOR_DATE", "1700000000 +0000")
        .stderr(Stdio::inherit())
        .output()
        .await
        .unwrap();
    assert!(done.status.success(), "git {arguments:?}");
    String::from_utf8(done.stdout).unwrap().trim().to_owned()
}

impl Server {
    async fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let base = folder.path().to_owned();
        let task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let stream = stream.into_std().unwrap();
                stream.set_nonblocking(false).unwrap();
                let stream = std::os::fd::OwnedFd::from(stream);
                let served = Command::new("git")
                    .args(["daemon", "--inetd", "--export-all"])
                    .arg(format!("--base-path={}", base.display()))
                    .stdin(Stdio::from(stream.try_clone().unwrap()))
                    .stdout(Stdio::from(stream))
                    .spawn();
                tokio::spawn(async move { served.unwrap().wait().await });
            }
        });
        let server = Self {
            folder,
            port,
            _task: AbortOnDropHandle::new(task),
        };
        std::fs::create_dir(server.repository()).unwrap();
        git(&server.repository(), &["init", "--quiet", "-b", "main"]).await;
        server.commit("top", "one").await;
        server
    }

    fn repository(&self) -> std::path::PathBuf {
        self.folder.path().join("repository")
    }

    /// Commits a file, and returns the digest of the commit.
    async fn commit(&self, name: &str, text: &str) -> String {
        let repository = self.repository();
        let path = repository.join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
        git(&repository, &["add", "."]).await;
        git(&repository, &["commit", "--quiet", "-m", "change"]).await;
        git(&repository, &["rev-parse", "HEAD"]).await
    }

    fn source(&self, fragment: &str, attributes: &[(&str, &str)]) -> GitSource {
        let url = format!("git://127.0.0.1:{}/repository", self.port);
        let mut attrs: BTreeMap<_, _> = attributes
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        attrs.insert("git.fullurl".to_owned(), url);
        let identifier = format!("git://127.0.0.1/repository#{fragment}");
        GitSource::new(&pb::SourceOp { identifier, attrs }).unwrap()
    }
}

/// Gets a source. Returns its key, and the text of each file at the top.
async fn get(
    world: &World,
    source: &GitSource,
) -> Result<(String, BTreeMap<String, String>), BuildError> {
    let context = world.context();
    let resolved = source.resolve(&context).await?;
    let tree = resolved.content.fetch(&context).await?;
    let layers = tree.layers().unwrap();
    assert_eq!(layers.len(), 1);
    let files = world.services.images.layers().files_path(&layers[0]);
    let entries = std::fs::read_dir(files).unwrap().map(Result::unwrap);
    let read = entries.map(|entry| {
        let name = entry.file_name().into_string().unwrap();
        (
            name,
            std::fs::read_to_string(entry.path()).unwrap_or_default(),
        )
    });
    Ok((String::from_utf8(resolved.key).unwrap(), read.collect()))
}

#[tokio::test]
async fn branches_tags_and_commits_are_checked_out() {
    let world = World::new();
    let server = Server::new().await;
    let first = server.commit("folder/inner", "two").await;
    git(&server.repository(), &["tag", "-a", "v1", "-m", "first"]).await;
    let second = server.commit("top", "three").await;

    for (fragment, commit, text) in [
        ("", &second, "three"),
        ("main", &second, "three"),
        ("refs/heads/main", &second, "three"),
        ("v1", &first, "one"),
        (&first, &first, "one"),
    ] {
        let (key, files) = get(&world, &server.source(fragment, &[])).await.unwrap();
        assert!(key.contains(commit.as_str()), "{fragment}: {key}");
        assert_eq!(files["top"], text, "{fragment}");
        assert!(!files.contains_key(".git"));
    }
    let (_, files) = get(&world, &server.source("main:folder", &[]))
        .await
        .unwrap();
    assert_eq!(files, [("inner".to_owned(), "two".to_owned())].into());
    let keep = [("git.keepgitdir", "true")];
    let (_, files) = get(&world, &server.source("main", &keep)).await.unwrap();
    assert!(files.contains_key(".git"));
}

#[tokio::test]
async fn errors_say_what_the_repository_lacks() {
    let world = World::new();
    let server = Server::new().await;
    for (fragment, attributes, expected) in [
        ("nothing", &[][..], "has no nothing"),
        ("main:nothing", &[], "has no folder \"nothing\""),
        (
            "main",
            &[("git.checksum", "0000")],
            "but the build expects 0000",
        ),
    ] {
        let error = get(&world, &server.source(fragment, attributes)).await;
        let error = error.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    let left = world.services.options.root.join("git");
    assert_eq!(std::fs::read_dir(left).unwrap().count(), 0);
}

#[tokio::test]
async fn submodules_come_along_but_run_nothing() {
    let world = World::new();
    let server = Server::new().await;
    let other = server.folder.path().join("other");
    std::fs::create_dir(&other).unwrap();
    git(&other, &["init", "--quiet", "-b", "main"]).await;
    std::fs::write(other.join("file"), "module").unwrap();
    git(&other, &["add", "."]).await;
    git(&other, &["commit", "--quiet", "-m", "module"]).await;
    let repository = server.repository();
    git(
        &repository,
        &["submodule", "--quiet", "add", "../other", "module"],
    )
    .await;
    server.commit("top", "with module").await;
    let (_, files) = get(&world, &server.source("main:module", &[]))
        .await
        .unwrap();
    assert_eq!(files, [("file".to_owned(), "module".to_owned())].into());

    // The address of a submodule could be a command.
    let proof = server.folder.path().join("proof");
    let modules = repository.join(".gitmodules");
    let text = format!(
        "[submodule \"module\"]\n\tpath = module\n\turl = ext::touch {}\n",
        proof.display()
    );
    std::fs::write(modules, text).unwrap();
    server.commit("top", "hostile").await;
    let error = get(&world, &server.source("main", &[])).await.unwrap_err();
    assert!(error.to_string().contains("not allowed"), "{error}");
    assert!(!proof.exists());
}

#[tokio::test]
async fn a_kept_repository_knows_its_tag_or_branch() {
    let world = World::new();
    let context = world.context();
    let server = Server::new().await;
    git(&server.repository(), &["tag", "-a", "v1", "-m", "first"]).await;
    for (name, question) in [
        ("v1", &["describe"][..]),
        ("main", &["branch", "--show-current"]),
    ] {
        let source = server.source(name, &[("git.keepgitdir", "true")]);
        let resolved = source.resolve(&context).await.unwrap();
        let tree = resolved.content.fetch(&context).await.unwrap();
        let files = world
            .services
            .images
            .layers()
            .files_path(&tree.layers().unwrap()[0]);
        assert_eq!(git(&files, question).await, name);
        let author = git(&files, &["reflog", "-1", "--format=%ge"]).await;
        assert_eq!(author, "builder@localhost");
    }
}

#[tokio::test]
async fn commits_can_have_digests_of_sha256() {
    let server = Server::new().await;
    std::fs::remove_dir_all(server.repository().join(".git")).unwrap();
    git(
        &server.repository(),
        &["init", "-qb", "main", "--object-format=sha256"],
    )
    .await;
    server.commit("top", "long").await;
    let (_, files) = get(&World::new(), &server.source("main", &[]))
        .await
        .unwrap();
    assert_eq!(files["top"], "long");
}

#[tokio::test]
async fn the_proxy_of_the_daemon_is_asked() {
    let world = World::new();
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    world
        .services
        .registry
        .configure(shoal_registry::RegistryOptions {
            https_proxy: format!("http://ann:p@ss@{}", proxy.local_addr().unwrap()),
            ..Default::default()
        });
    let source = GitSource::new(&pb::SourceOp {
        identifier: "git://git.invalid/app.git".to_owned(),
        attrs: [(
            "git.fullurl".to_owned(),
            "https://git.invalid/app.git".to_owned(),
        )]
        .into(),
    })
    .unwrap();
    tokio::select! {
        biased;
        connection = proxy.accept() => drop(connection.unwrap()),
        result = get(&world, &source) => panic!("git has ended without the proxy: {result:?}"),
    }
}
