//! Tests pulls and pushes with a real registry and with other programs that use registries.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use anyhow::{Context, ensure};
use shoal_tests::command::{CommandOutput, command, run, run_with_input};
use shoal_tests::image::{self, NAME};
use shoal_tests::lab::{Lab, binary};
use shoal_tests::registry::{LOCAL, Registry};
use shoal_tests::wait::until;

use super::service::converged;

/// User `tester` with the password `right`, as `htpasswd -B` writes it.
pub(super) const USERS: &str =
    "tester:$2y$05$abcdefghijklmnopqrstuu8xaCxxL82bnl.UY74PMksDxIJShppPC\n";

/// Folder in which all daemons and skopeo look for certificates. The hosts of a lab share it with
/// this machine.
const CERTIFICATES: &str = "/etc/docker/certs.d";

/// Certificate authority that this machine trusts for one registry, until the value is dropped.
struct Trust {
    folder: PathBuf,
    /// Whether [`CERTIFICATES`] did not exist before.
    is_first: bool,
}

impl Trust {
    fn new(registry: &str, authority: &str) -> anyhow::Result<Self> {
        let trust = Self {
            folder: Path::new(CERTIFICATES).join(registry),
            is_first: !Path::new(CERTIFICATES).exists(),
        };
        std::fs::create_dir_all(&trust.folder)?;
        std::fs::copy(authority, trust.folder.join("ca.crt"))?;
        Ok(trust)
    }
}

impl Drop for Trust {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.folder);
        if self.is_first {
            let _ = std::fs::remove_dir(CERTIFICATES);
        }
    }
}

/// Creates an authority (`ca.crt`) and a certificate for a server (`server.crt`, `server.key`) in
/// `folder`.
fn certificates(folder: &str, address: &str) -> anyhow::Result<()> {
    let create = |name: &str, more: &[&str]| {
        let key = format!("{folder}/{name}.key");
        let certificate = format!("{folder}/{name}.crt");
        let subject = format!("/CN={name}");
        let common = [
            "req",
            "-x509",
            "-days",
            "2",
            "-nodes",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:prime256v1",
            "-subj",
            &subject,
            "-keyout",
            &key,
            "-out",
            &certificate,
        ];
        run("openssl", &[&common[..], more].concat())?
            .ok()
            .map(drop)
    };
    create("ca", &[])?;
    let authority = format!("{folder}/ca.crt");
    let key = format!("{folder}/ca.key");
    let names = format!("subjectAltName=IP:{address}");
    let issued = ["-CA", &authority, "-CAkey", &key, "-addext", &names];
    let role = ["-addext", "basicConstraints=critical,CA:FALSE"];
    create("server", &[issued.as_slice(), &role].concat())
}

/// Imports the test image under a name.
pub(super) fn import(lab: &Lab, host: &str, name: &str) -> anyhow::Result<()> {
    let import = lab.docker_command(host, &["import", "-", name]);
    run_with_input(import, &image::busybox()?)?.ok().map(drop)
}

/// Runs the docker CLI with a folder of its own for the passwords of its user.
fn docker(lab: &Lab, words: &[&str], input: &str) -> anyhow::Result<CommandOutput> {
    let mut command = lab.docker_command("m1", words);
    command.env("DOCKER_CONFIG", format!("{}/client", lab.dir()));
    run_with_input(command, input.as_bytes())
}

/// Runs a command of the docker CLI that must succeed. `line` is split at spaces.
fn ok(lab: &Lab, line: &str) -> anyhow::Result<String> {
    let said = docker(lab, &line.split(' ').collect::<Vec<_>>(), "")?.ok();
    said.with_context(|| format!("docker {line}"))
}

fn login(lab: &Lab, registry: &str, password: &str) -> anyhow::Result<CommandOutput> {
    let words = ["login", "-u", "tester", "--password-stdin", registry];
    docker(lab, &words, password)
}

/// Returns the name of an image with the digest that its registry has for it.
fn by_digest(lab: &Lab, host: &str, name: &str) -> anyhow::Result<String> {
    let format = "{{index .RepoDigests 0}}";
    lab.docker(host, &["inspect", "--format", format, name])?
        .ok()
}

#[test]
fn the_docker_cli_uses_a_registry_with_tls_and_passwords() -> anyhow::Result<()> {
    let lab = Lab::up_with("registry", 1, 0, &["--no-cluster"])?;
    let host = lab.address("m1")?;
    let path = |name: &str| format!("{}/{name}", lab.dir());
    certificates(&lab.dir(), &host)?;
    std::fs::write(path("users"), USERS)?;
    let registry = Registry::start(
        &lab,
        "m1",
        &format!("{host}:5000"),
        &[
            ("REGISTRY_HTTP_TLS_CERTIFICATE", &path("server.crt")),
            ("REGISTRY_HTTP_TLS_KEY", &path("server.key")),
            ("REGISTRY_AUTH_HTPASSWD_REALM", "test"),
            ("REGISTRY_AUTH_HTPASSWD_PATH", &path("users")),
        ],
    )?;
    let address = registry.address.as_str();
    let ok = |line: &str| ok(&lab, line);
    let refused = |line: &str, reason: &str| {
        let said = docker(&lab, &line.split(' ').collect::<Vec<_>>(), "")?.refused()?;
        ensure!(
            said.contains(reason),
            "docker {line}: no {reason:?} in {said}"
        );
        Ok(())
    };

    let first = format!("{address}/team/tool:1");
    let second = format!("{address}/team/tool:2");
    import(&lab, "m1", &first)?;
    refused(&format!("push {first}"), "certificate")?;
    let trust = Trust::new(address, &path("ca.crt"))?;
    refused(&format!("push {first}"), "authentication required")?;
    let wrong = login(&lab, address, "wrong")?.refused()?;
    ensure!(wrong.contains("unauthorized"), "{wrong}");
    ensure!(
        login(&lab, address, "right")?
            .ok()?
            .contains("Login Succeeded")
    );
    let pushed = ok(&format!("push {first}"))?;
    ensure!(pushed.contains("1: digest: sha256:"), "{pushed}");

    ok(&format!("rmi {first}"))?;
    let ran = docker(&lab, &["run", "--rm", &first, "echo", "hello"], "")?;
    ensure!(ran.out == "hello\n", "{ran:?}");
    ensure!(ran.err.contains("Downloaded newer image"), "{ran:?}");
    let again = ok(&format!("pull {first}"))?;
    ensure!(again.contains("Image is up to date"), "{again}");

    let exact = by_digest(&lab, "m1", &first)?;
    ok(&format!("rmi {first}"))?;
    ok(&format!("pull {exact}"))?;
    ensure!(by_digest(&lab, "m1", &exact)? == exact);
    ok(&format!("tag {exact} {second}"))?;
    ok(&format!("push {second}"))?;
    ok(&format!("rmi {exact} {second}"))?;
    ensure!(ok("images -aq")?.is_empty(), "images are left");
    ok(&format!("pull -a {address}/team/tool"))?;
    ensure!(ok(&format!("run --rm {first} echo one"))? == "one");
    ensure!(ok(&format!("run --rm {second} echo two"))? == "two");

    ok(&format!("logout {address}"))?;
    refused(&format!("pull {first}"), "pull access denied")?;
    refused(&format!("pull {address}/nosuch"), "pull access denied")?;
    drop(trust);
    drop(registry);
    lab.down()
}

#[test]
fn skopeo_and_shoal_exchange_images() -> anyhow::Result<()> {
    let lab = Lab::up_with("skopeo", 1, 0, &["--no-cluster"])?;
    let registry = Registry::start(&lab, "m1", LOCAL, &[])?;
    let skopeo = |words: &[&str]| {
        let all = [&["skopeo", "--insecure-policy"], words].concat();
        let said = lab.on("m1", &all)?.ok();
        said.with_context(|| format!("skopeo {words:?}"))
    };
    let ours = format!("{LOCAL}/ours:1");
    let theirs = format!("{LOCAL}/theirs:1");
    import(&lab, "m1", &ours)?;

    // The layers of this archive are not compressed, so skopeo compresses them for the registry.
    let archive = format!("{}/ours.tar", lab.dir());
    lab.ok("m1", &format!("save -o {archive} {ours}"))?;
    let to = format!("docker://{theirs}");
    skopeo(&[
        "copy",
        "--dest-tls-verify=false",
        "--format=oci",
        "--dest-compress-format=zstd",
        &format!("docker-archive:{archive}"),
        &to,
    ])?;
    let manifest = skopeo(&["inspect", "--tls-verify=false", "--raw", &to])?;
    ensure!(manifest.contains("tar+zstd"), "{manifest}");
    ensure!(lab.ok("m1", &format!("run --rm {theirs} echo hello"))? == "hello");

    lab.ok("m1", &format!("push {ours}"))?;
    let from = format!("docker://{ours}");
    let format = "--format={{.Name}}@{{.Digest}}";
    let found = skopeo(&["inspect", "--tls-verify=false", format, &from])?;
    ensure!(found == by_digest(&lab, "m1", &ours)?, "{found}");
    let copy = format!("oci:{}/copy:1", lab.dir());
    skopeo(&["copy", "--src-tls-verify=false", &from, &copy])?;
    drop(registry);
    lab.down()
}

#[test]
fn shoal_serves_images_to_other_programs() -> anyhow::Result<()> {
    let lab = Lab::up_with("served", 1, 0, &["--no-cluster"])?;
    let host = lab.address("m1")?;
    let address = format!("{host}:5000");
    let path = |name: &str| format!("{}/{name}", lab.dir());
    certificates(&lab.dir(), &host)?;
    std::fs::write(path("users"), USERS)?;
    std::fs::write(
        path("rights"),
        "tester delete team/**\r\nanonymous pull team/*\r\n",
    )?;
    let (certificate, key) = (path("server.crt"), path("server.key"));
    let (users, rights) = (path("users"), path("rights"));
    let mut flags = vec!["--tls-cert", &certificate, "--tls-key", &key];
    flags.extend(["--users", &users, "--rights", &rights]);
    let registry = Registry::start_shoal(&lab, "m1", &address, &flags)?;
    let _trust = Trust::new(&address, &path("ca.crt"))?;
    let ok = |line: &str| ok(&lab, line);

    let name = format!("{address}/team/tool:1");
    import(&lab, "m1", &name)?;
    let refused = docker(&lab, &["push", &name], "")?.refused()?;
    ensure!(refused.contains("authentication required"), "{refused}");
    ensure!(login(&lab, &address, "wrong")?.code != 0);
    login(&lab, &address, "right")?.ok()?;
    ok(&format!("push {name}"))?;
    let other = format!("{address}/other/tool:1");
    ok(&format!("tag {name} {other}"))?;
    let denied = docker(&lab, &["push", &other], "")?.refused()?;
    ensure!(denied.contains("denied"), "{denied}");
    ok(&format!("logout {address}"))?;
    let exact = by_digest(&lab, "m1", &name)?;

    // The registry has everything that it has confirmed, also after a crash.
    drop(registry);
    let registry = Registry::start_shoal(&lab, "m1", &address, &flags)?;
    ok(&format!("rmi {name} {other}"))?;
    ensure!(ok(&format!("run --rm {name} echo hello"))? == "hello");
    ensure!(by_digest(&lab, "m1", &name)? == exact);

    let skopeo = |words: &[&str]| {
        let trust = format!("{CERTIFICATES}/{address}");
        let common = ["skopeo", "--insecure-policy"];
        let said = lab.on("m1", &[&common[..], words].concat())?.ok();
        said.with_context(|| format!("skopeo {words:?} with {trust}"))
    };
    let (from, to) = (
        format!("docker://{name}"),
        format!("docker://{address}/team/copy:z"),
    );
    let login = ["--dest-creds=tester:right", &from, &to];
    skopeo(&[&["copy"][..], &login].concat())?;
    let manifests = [
        skopeo(&["inspect", "--raw", &from])?,
        skopeo(&["inspect", "--raw", &to])?,
    ];
    ensure!(manifests[0] == manifests[1], "{manifests:?}");
    skopeo(&["delete", "--creds=tester:right", &to])?;
    ensure!(
        skopeo(&["inspect", &to]).is_err(),
        "the image is still there"
    );

    let log = std::fs::read_to_string(path("registry.log"))?;
    let line = log.lines().find(|line| line.contains("method=DELETE"));
    let line = line.context("the log does not name the deletion")?;
    ensure!(
        line.contains("tester") && line.contains("team/copy"),
        "{line}"
    );
    drop(registry);
    lab.down()
}

/// A containerd with a folder of its own. Dropping the value stops it.
struct Containerd {
    socket: String,
    process: Child,
}

impl Containerd {
    fn start(folder: &str) -> anyhow::Result<Self> {
        let path = |name: &str| format!("{folder}/containerd/{name}");
        let socket = path("socket");
        let words = ["--root", &path("root"), "--state", &path("state")];
        let process = command("containerd", &[&words[..], &["-a", &socket]].concat())
            .stderr(Stdio::null())
            .spawn()?;
        let containerd = Self { socket, process };
        until(30, "containerd answers", || {
            containerd.ctr(&["version"]).map(drop)
        })?;
        Ok(containerd)
    }

    fn ctr(&self, words: &[&str]) -> anyhow::Result<String> {
        run("ctr", &[&["-a", &self.socket][..], words].concat())?.ok()
    }
}

impl Drop for Containerd {
    fn drop(&mut self) {
        // It removes its mounts after SIGTERM.
        let _ = run("kill", &[&self.process.id().to_string()]);
        let _ = self.process.wait();
    }
}

#[test]
fn podman_and_containerd_use_one_platform_of_an_image() -> anyhow::Result<()> {
    let lab = Lab::up_with("podman", 1, 0, &["--no-cluster"])?;
    let address = "127.0.0.1:5000";
    let registry = Registry::start_shoal(&lab, "m1", address, &[])?;
    let [all, own, other] = ["all", "own", "other"].map(|tag| format!("{address}/app:{tag}"));
    import(&lab, "m1", &own)?;
    let foreign = ["import", "--platform", "linux/s390x", "-", &other];
    run_with_input(lab.docker_command("m1", &foreign), &image::large(1000)?)?.ok()?;
    ok(&lab, &format!("push {own}"))?;
    ok(&lab, &format!("push {other}"))?;
    // The client itself sends the index, so it must run on the host of the registry.
    let client = format!("DOCKER_CONFIG={}/client", lab.dir());
    for line in [
        format!("create --insecure {all} {own} {other}"),
        format!("push --insecure {all}"),
    ] {
        let experimental = "DOCKER_CLI_EXPERIMENTAL=enabled";
        let words = ["env", experimental, &client, "docker", "manifest"];
        let words: Vec<_> = words.into_iter().chain(line.split(' ')).collect();
        lab.on("m1", &words)?.ok()?;
    }
    ok(&lab, &format!("rmi {own} {other}"))?;
    ok(&lab, &format!("pull {all}"))?;
    let socket = lab.socket("m1");
    let tree = run(&binary(), &["-H", &socket, "images", "--tree"])?.ok()?;
    for part in [all.as_str(), "├─ linux/", "─ linux/s390x"] {
        ensure!(tree.contains(part), "{part} is not in {tree}");
    }
    let archive = format!("{}/one.tar", lab.dir());
    ok(&lab, &format!("save -o {archive} {all}"))?;

    // kind loads images in this way.
    let containerd = Containerd::start(&lab.dir())?;
    let import = ["images", "import", "--all-platforms", "--digests", &archive];
    containerd.ctr(&import)?;
    let images = containerd.ctr(&["images", "list", "-q"])?;
    ensure!(images.lines().any(|name| name == all), "{images}");
    drop(containerd);

    let podman = |line: &str| {
        let [root, state] = ["root", "state"].map(|name| format!("{}/podman/{name}", lab.dir()));
        let common = [
            "podman",
            "--storage-driver",
            "vfs",
            "--root",
            &root,
            "--runroot",
            &state,
        ];
        let words: Vec<_> = common.into_iter().chain(line.split(' ')).collect();
        let said = lab.on("m1", &words)?.ok();
        said.with_context(|| format!("podman {line}"))
    };
    podman(&format!("load -i {archive}"))?;
    let copy = format!("{address}/team/podman:1");
    podman(&format!("push --tls-verify=false {all} {copy}"))?;
    podman(&format!("pull --tls-verify=false {all}"))?;
    ensure!(ok(&lab, &format!("run --rm {copy} echo hello"))? == "hello");
    drop(registry);
    lab.down()
}

#[test]
fn nodes_pull_the_images_of_services() -> anyhow::Result<()> {
    let insecure = ["--daemon-argument", "--insecure-registry=10.201.0.0/16"];
    let lab = Lab::up_with("registry-nodes", 1, 1, &insecure)?;
    let address = format!("{}:5000", lab.address("m1")?);
    let users = format!("{}/users", lab.dir());
    std::fs::write(&users, USERS)?;
    let settings = [
        ("REGISTRY_AUTH_HTPASSWD_REALM", "test"),
        ("REGISTRY_AUTH_HTPASSWD_PATH", &users),
    ];
    let registry = Registry::start(&lab, "m1", &address, &settings)?;
    login(&lab, &address, "right")?.ok()?;
    let page = format!("{address}/{NAME}");
    import(&lab, "m1", &page)?;
    ok(&lab, &format!("push {page}"))?;
    ok(&lab, &format!("rmi {page}"))?;

    let create = "service create -d --constraint node.role==worker --name denied";
    ok(&lab, &format!("{create} {page}"))?;
    until(20, "the reason names the cure", || {
        let shown = lab.ok("m1", "service ps --no-trunc denied")?;
        ensure!(shown.contains("--with-registry-auth"), "{shown}");
        Ok(())
    })?;
    ok(&lab, "service rm denied")?;

    let create = "service create -d --with-registry-auth --constraint node.role==worker --name";
    ok(&lab, &format!("{create} web {page} sleep 1000"))?;
    converged(&lab, "m1", "web", "1/1")?;
    let image = "service inspect --format {{.Spec.TaskTemplate.ContainerSpec.Image}} web";
    let image = lab.ok("m1", image)?;
    ensure!(image.starts_with(&format!("{page}@sha256:")), "{image}");
    ensure!(
        lab.ok("m1", "images -aq")?.is_empty(),
        "m1 has pulled the image"
    );

    let nowhere = format!("{address}/nosuch:1");
    ok(&lab, &format!("{create} missing {nowhere}"))?;
    until(20, "the reason names the missing image", || {
        let shown = lab.ok("m1", "service ps --no-trunc missing")?;
        let reason = format!("No such image: {nowhere}");
        ensure!(shown.contains(&reason), "{shown}");
        Ok(())
    })?;

    // A service without a digest follows its tag, and keeps its image while the registry is away.
    let runs = |version: &str| {
        ok(&lab, "service update -d --force --no-resolve-image moving")?;
        let tasks = "service ps -q --no-trunc -f desired-state=running moving";
        until(30, "the new task has the image", || {
            let task = lab.ok("m1", tasks)?;
            let env = lab.ok("w1", &format!("exec moving.1.{task} env"))?;
            ensure!(env.contains(version), "{env}");
            Ok(())
        })
    };
    ok(
        &lab,
        &format!("{create} moving --no-resolve-image --init {page} sleep 1000"),
    )?;
    for version in ["VERSION=1", "VERSION=2"] {
        let change = format!("ENV {version}");
        let import = lab.docker_command("m1", &["import", "-c", &change, "-", &page]);
        run_with_input(import, &image::busybox()?)?.ok()?;
        ok(&lab, &format!("push {page}"))?;
        runs(version)?;
    }
    drop(registry);
    runs("VERSION=2")?;
    lab.down()
}

#[test]
fn a_private_image_outlasts_its_login_and_its_first_node() -> anyhow::Result<()> {
    let insecure = ["--daemon-argument=--insecure-registry=10.201.0.0/16"];
    let lab = Lab::up_with("private", 1, 1, &insecure)?;
    let address = format!("{}:5000", lab.address("m1")?);
    let users = format!("{}/users", lab.dir());
    std::fs::write(&users, USERS)?;
    let flags = ["--insecure", "--users", &users];
    let registry = Registry::start_shoal(&lab, "m1", &address, &flags)?;
    login(&lab, &address, "right")?.ok()?;
    let page = format!("{address}/{NAME}");
    import(&lab, "m1", &page)?;
    ok(&lab, &format!("push {page}"))?;
    ok(&lab, &format!("rmi {page}"))?;

    ok(&lab, "node update --availability drain m1")?;
    let create = "service create -d --with-registry-auth --init --name web";
    ok(&lab, &format!("{create} {page} sleep 1000"))?;
    converged(&lab, "m1", "web", "1/1")?;
    ensure!(lab.ok("m1", "images -aq")?.is_empty(), "m1 is drained");
    ok(&lab, "node update --availability active m1")?;
    until(60, "m1 keeps a copy", || {
        ensure!(!lab.ok("m1", "images -aq")?.is_empty(), "it has no image");
        Ok(())
    })?;

    std::fs::write(&users, USERS.replace("tester", "other"))?;
    until(30, "the login is refused", || {
        login(&lab, &address, "right")?.refused().map(drop)
    })?;
    lab.shoal(&["kill", "-9", "w1"])?.ok()?;
    lab.ok("m1", "image prune -af")?;
    until(90, "m1 runs the service", || {
        let running = lab.ok("m1", "ps -q --filter name=^web[.]")?;
        ensure!(!running.is_empty(), "it has no task");
        Ok(())
    })?;
    drop(registry);
    lab.down()
}

#[test]
fn a_single_node_keeps_the_digest_while_the_registry_is_away() -> anyhow::Result<()> {
    let lab = Lab::up_with(
        "kept",
        1,
        0,
        &["--daemon-argument=--insecure-registry=10.201.0.0/16"],
    )?;
    let address = format!("{}:5000", lab.address("m1")?);
    let registry = Registry::start_shoal(&lab, "m1", &address, &["--insecure"])?;
    let page = format!("{address}/{NAME}");
    import(&lab, "m1", &page)?;
    ok(&lab, &format!("push {page}"))?;
    ok(&lab, &format!("rmi {page}"))?;
    ok(
        &lab,
        &format!("service create -d --replicas 0 --name web {page} true"),
    )?;
    let deploy = || {
        ok(&lab, &format!("service update -d --image {page} web"))?;
        ok(
            &lab,
            "service inspect -f {{.Spec.TaskTemplate.ContainerSpec.Image}} web",
        )
    };
    let pinned = deploy()?;
    drop(registry);
    ensure!(pinned.contains('@') && deploy()? == pinned, "{pinned}");

    // A new image of the node counts.
    import(&lab, "m1", &page)?;
    ensure!(deploy()? == page);
    lab.down()
}

/// Creates a service whose login is no longer valid.
fn create_with_wrong_password(lab: &Lab, registry: &str, image: &str) -> anyhow::Result<()> {
    let folder = format!("{}/stale", lab.dir());
    std::fs::create_dir(&folder)?;
    // Base64 of `tester:wrong`.
    let logins = serde_json::json!({"auths": {registry: {"auth": "dGVzdGVyOndyb25n"}}});
    std::fs::write(format!("{folder}/config.json"), logins.to_string())?;
    let create = "service create -d --with-registry-auth --replicas 0 --name stale";
    lab.ok("m1", &format!("--config {folder} {create} {image}"))
        .map(drop)
}

/// The credentials of cloud registries expire after some hours. A program on the managers' hosts renews them.
#[test]
fn a_manager_renews_the_credentials_of_a_service() -> anyhow::Result<()> {
    let file = "/tmp/shoal-renewed-logins.json";
    std::fs::write(file, "{}")?;
    let flag = format!("--daemon-argument=--config-file={file}");
    let insecure = "--daemon-argument=--insecure-registry=10.201.0.0/16";
    let lab = Lab::up_with("renew", 1, 1, &[&flag, insecure])?;
    let address = format!("{}:5000", lab.address("m1")?);
    let [users, helper] = ["users", "helper"].map(|name| format!("{}/{name}", lab.dir()));
    std::fs::write(&users, USERS)?;
    let flags = ["--insecure", "--users", &users];
    let registry = Registry::start_shoal(&lab, "m1", &address, &flags)?;
    login(&lab, &address, "right")?.ok()?;
    let page = format!("{address}/{NAME}");
    import(&lab, "m1", &page)?;
    ok(&lab, &format!("push {page}"))?;
    let create =
        "service create -d --with-registry-auth --replicas 0 --constraint node.role==worker";
    ok(&lab, &format!("{create} --name web {page} sleep 1000"))?;
    ok(&lab, &format!("rmi {page}"))?;

    create_with_wrong_password(&lab, &address, &page)?;

    // An update without `--with-registry-auth` finds the next image with the service's login.
    let image = || {
        ok(
            &lab,
            "service inspect -f {{.Spec.TaskTemplate.ContainerSpec.Image}} web",
        )
    };
    let first = image()?;
    import(&lab, "m1", &page)?;
    ok(&lab, &format!("push {page}"))?;
    ok(&lab, &format!("rmi {page}"))?;
    ok(&lab, &format!("service update -d --image {page} web"))?;
    let second = image()?;
    ensure!(second != first && second.contains('@'), "{first}, {second}");

    // The registry forgets the user of the service, and only the manager's host knows the new one.
    std::fs::write(&users, USERS.replace("tester", "renewed"))?;
    until(30, "the old login is refused", || {
        login(&lab, &address, "right")?.refused().map(drop)
    })?;
    let stale = format!("service update -d --with-registry-auth --image {page} web");
    let answer = docker(&lab, &Vec::from_iter(stale.split(' ')), "")?;
    ensure!(answer.err.contains("may have a newer one"), "{answer:?}");
    ensure!(image()? == second, "the service has lost its digest");
    lab.ok("m1", &format!("service update -d --image {page} web"))?;
    ensure!(
        image()? == second,
        "the digest is lost with the stored login"
    );
    lab.ok("m1", "service scale -d web=1")?;
    until(30, "the task waits for its image", || {
        let shown = lab.ok("m1", "service ps --no-trunc web")?;
        ensure!(shown.contains("denied"), "{shown}");
        Ok(())
    })?;
    let script = r#"#!/bin/sh
echo '{"Username": "renewed", "Secret": "right"}'
"#;
    std::fs::write(&helper, script)?;
    std::fs::set_permissions(&helper, Permissions::from_mode(0o755))?;
    let config = format!(
        r#"{{"credential-helpers": {{"{address}": "{helper}"}}, "share-helper-logins": true}}"#
    );
    std::fs::write(file, config)?;
    for command in ["kill", "start"] {
        run(&binary(), &["lab", command, "--name", &lab.name, "m1"])?.ok()?;
    }
    converged(&lab, "m1", "web", "1/1")?;
    std::fs::remove_file(file)?;
    drop(registry);
    lab.down()
}

#[test]
fn the_registries_of_all_daemons_have_the_users_of_the_cluster() -> anyhow::Result<()> {
    let file = "/tmp/shoal-cluster-users.json";
    let config = r#"{"registry": {"users": "cluster", "rights": "cluster"}}"#;
    std::fs::write(file, config)?;
    let flag = format!("--daemon-argument=--config-file={file}");
    let lab = Lab::up_with("users", 1, 1, &[&flag])?;
    let answers = |path: &str, expected: &str| {
        let url = format!("http://127.0.0.1:5000/v2/{path}");
        let ask = [
            "curl",
            "-s",
            "-u",
            "tester:right",
            "-w",
            "%{http_code}",
            &url,
        ];
        until(30, "both registries have the users and rights", || {
            for host in ["m1", "w1"] {
                let said = lab.on(host, &ask)?.ok()?;
                ensure!(said.ends_with(expected), "{host} says {said} to {path}");
            }
            Ok(())
        })
    };
    let create = |kind: &str, name: &str, text: &str| {
        let create = lab.docker_command("m1", &[kind, "create", name, "-"]);
        run_with_input(create, text.as_bytes())?.ok().map(drop)
    };
    answers("", "401")?;
    // Scripts search for the names of headers in this spelling.
    let head = lab.on("m1", &["curl", "-si", "http://127.0.0.1:5000/v2/"])?;
    ensure!(head.ok()?.contains("Www-Authenticate: "));
    lab.ok("m1", "node update --label-add shoal.registry=true w1")?;
    create("secret", "registry-users", USERS)?;
    answers("", "200")?;
    answers("team/app/tags/list", "403")?;
    create("config", "registry-rights", "tester pull team/*\n")?;
    answers("team/app/tags/list", "404")?;
    answers("other/app/tags/list", "403")?;
    lab.ok("m1", "secret rm registry-users")?;
    answers("", "401")?;
    std::fs::remove_file(file)?;
    lab.down()
}

#[test]
fn the_registry_recovers_from_a_full_disk() -> anyhow::Result<()> {
    let mount_point = tempfile::tempdir()?;
    let disk = mount_point.path().display();
    // The deletion of a blob writes only to the database.
    let script = format!(
        r#"ip link set lo up; mount -t tmpfs -o size=16m small {disk}
        {} registry --listen 127.0.0.1:5000 --data-root {disk}/registry 2>/dev/null & trap "kill $!" EXIT
        ask() {{ curl -s -o /dev/null -w '%{{http_code}}\n' --retry-connrefused "$@"; }}
        blobs=http://127.0.0.1:5000/v2/app/blobs
        digest() {{ echo sha256:$(printf $1 | sha256sum | cut -c-64); }}
        push() {{ ask -d $1 "$blobs/uploads/?digest=$(digest $1)"; }}
        ask --retry 30 --retry-delay 1 http://127.0.0.1:5000/v2/ >/dev/null
        push first
        fallocate --dig-holes {disk}/registry/registry.redb; cat /dev/zero >{disk}/rest 2>/dev/null
        ask -X DELETE $blobs/$(digest first)
        rm {disk}/rest
        push second"#,
        binary()
    );
    let statuses = run("unshare", &["-mn", "sh", "-c", &script])?.ok()?;
    ensure!(statuses == "201\n403\n201", "{statuses}");
    Ok(())
}
