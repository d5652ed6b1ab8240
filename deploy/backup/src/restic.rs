//! Runs restic in a container, which sees only its cache, the target and the given copies.
//!
//! The password and the keys are files in memory, as a task's secrets are. No argument and no variable has them.
//! The proxies can have passwords, too, so `inspect` does not show their variables.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use futures::future::OptionFuture;
use futures::{StreamExt, TryFutureExt};
use serde::Deserialize;
use shoal_engine::Engine;
use shoal_engine::container::{
    AttachOptions, OutputKind, OutputStream, RemoveOptions, WaitCondition,
};
use shoal_engine::model::{CreateRequest, InternalFile, Mount};
use shoal_engine::oom_score::make_yielding;
use shoal_proto::error::Failure;
use shoal_proto::object::backup::order::Repository;
use shoal_proto::object::backup::{Hidden, Location};

use crate::folder::on_own_thread;
use crate::job::{Job, blocking};
use crate::{room, socket};

/// The folder in the container that has a folder for each volume.
pub(crate) const DATA: &str = "/data";
pub(crate) const NEW_PASSWORD: &str = "/run/secrets/new-password";
const PASSWORD: &str = "/run/secrets/password";
const KEYS: &str = "/run/secrets/keys";
/// Go trusts all files of this folder, beside the bundle of the image.
const ROOTS: &str = "/etc/ssl/certs/shoal-node.pem";
const FOLDER: &str = "/repository";
const GATEWAY: &str = "/run/gateway";
const CACHE: &str = "/cache";
/// Marks the containers, so that a new daemon finds those of the last one.
const LABEL: &str = "shoal.restic";

/// Time in which an interrupted restic removes its lock.
const GRACE: Duration = Duration::from_secs(10);
/// Time limit for a small question.
pub(crate) const ANSWER: Duration = Duration::from_secs(30);
/// Pause between two looks at the bytes that restic has moved.
const LOOK: Duration = Duration::from_secs(5);
/// Restic moves fewer bytes while it hangs, because it renews its lock.
pub(crate) const IDLE_BYTES: i64 = 64 << 10;
const LONGEST_OUTPUT_BYTES: usize = 64 << 20;
/// Restic's messages beyond this size are dropped. The beginning names the damaged files.
const LONGEST_MESSAGES_BYTES: usize = 16 << 20;

/// The exit code of all errors that have none of their own.
pub(crate) const FAILED: i64 = 1;
const NO_REPOSITORY: i64 = 10;
pub(crate) const LOCKED: i64 = 11;
pub(crate) const WRONG_PASSWORD: i64 = 12;

/// The end of a program's messages.
#[derive(Default)]
pub(crate) struct Tail(Vec<u8>);

impl Tail {
    const BYTES: usize = 4096;
    const LINES: usize = 3;

    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
        self.0.drain(..self.0.len().saturating_sub(Self::BYTES));
    }

    /// Returns the last lines after a colon; nothing if there are none.
    pub(crate) fn after_colon(&self) -> String {
        let text = String::from_utf8_lossy(&self.0);
        let mut lines = Vec::new();
        for line in text.lines().map(message_of) {
            // Go's backtraces follow the error.
            let is_trace = line.starts_with(['\t', ' ']) || !line.contains(' ');
            if !(line.is_empty() || lines.contains(&line) || is_trace && !lines.is_empty()) {
                lines.push(line);
            }
        }
        lines.drain(..lines.len().saturating_sub(Self::LINES));
        match lines.join("; ") {
            joined if joined.is_empty() => joined,
            joined => format!(": {}", joined.replace(char::is_control, " ")),
        }
    }
}

/// One line of restic's output with `--json`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Line {
    message_type: String,
    message: String,
    error: Option<Box<Line>>,
    total_bytes: u64,
    #[serde(alias = "bytes_restored")]
    bytes_done: u64,
}

pub(crate) fn message_of(line: &str) -> String {
    match serde_json::from_str::<Line>(line) {
        Ok(json) => json
            .error
            .map_or(json.message, |error| error.message)
            .lines()
            .next()
            .unwrap_or_default()
            .to_owned(),
        Err(_) => line.to_owned(),
    }
}

#[derive(Default)]
pub(crate) struct Call<'a> {
    pub(crate) arguments: Vec<String>,
    /// Folders of the node, each with its name below [`DATA`].
    pub(crate) data: Vec<(&'a str, &'a Path)>,
    pub(crate) writes_data: bool,
    pub(crate) new_password: Option<&'a Hidden>,
    /// Restic tries a silent server for a quarter of an hour. `None` lets it.
    pub(crate) limit: Option<Duration>,
    /// Whether a missing bucket ends the call at once. Restic would try it as it tries a silent server.
    pub(crate) needs_bucket: bool,
    /// Only the lines of output with this beginning matter, and many are equal. `None` keeps the whole output.
    pub(crate) counted: Option<&'a str>,
}

impl Call<'_> {
    /// `words` are separated by spaces.
    pub(crate) fn of(words: &str) -> Self {
        Self {
            arguments: words.split(' ').map(str::to_owned).collect(),
            ..Self::default()
        }
    }

    /// Returns a call that moves no data, and so has to end soon.
    pub(crate) fn brief(words: &str) -> Self {
        Self {
            limit: Some(ANSWER),
            ..Self::of(words)
        }
    }
}

#[derive(Default)]
pub(crate) struct Exit {
    pub(crate) code: i64,
    /// Standard output without the lines of progress.
    pub(crate) output: String,
    /// The number of times that each counted line has come, without its beginning.
    pub(crate) counts: BTreeMap<String, u64>,
    errors: Tail,
    messages: Vec<u8>,
}

impl Exit {
    /// Returns standard error.
    pub(crate) fn messages(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.messages)
    }

    /// Takes a part of standard error.
    fn take_messages(&mut self, bytes: &[u8], call: &Call<'_>) -> Result<(), Failure> {
        if self.messages.len() < LONGEST_MESSAGES_BYTES {
            self.messages.extend_from_slice(bytes);
        }
        self.errors.push(bytes);
        match call.needs_bucket && self.has_said("bucket does not exist") {
            true => Err(Failure::not_found("the bucket does not exist")),
            false => Ok(()),
        }
    }

    fn take_line(&mut self, line: &str, counted: Option<&str>) {
        let Some(beginning) = counted else {
            return self.output.push_str(line);
        };
        if let Some(rest) = line.strip_prefix(beginning) {
            *self.counts.entry(rest.trim_end().to_owned()).or_default() += 1;
        }
    }

    /// Restic has no exit code for a repository that exists.
    pub(crate) fn has_said(&self, word: &str) -> bool {
        String::from_utf8_lossy(&self.errors.0).contains(word)
    }

    pub(crate) fn success(self, repository: &Repository) -> Result<String, Failure> {
        let location = &repository.location;
        Err(match self.code {
            0 => return Ok(self.output),
            WRONG_PASSWORD => Failure::invalid(format!(
                "the password is wrong for the backups in {location}"
            )),
            NO_REPOSITORY => no_repository(repository),
            _ if self.has_said("maximum number of keys") => Failure::conflict(format!(
                "{location} has more than the 20 keys that restic tries: remove unused ones with `restic key remove`"
            )),
            code => Failure::unavailable(format!(
                "restic has exited with {code} for {location}{}",
                self.errors.after_colon()
            )),
        })
    }
}

pub(crate) fn no_repository(repository: &Repository) -> Failure {
    let location = &repository.location;
    Failure::not_found(format!(
        "{location} has no backups: check the name, and that a folder's disk is mounted"
    ))
}

pub(crate) async fn run(
    job: &Job,
    repository: &Repository,
    call: &Call<'_>,
) -> Result<Exit, Failure> {
    let mut cache = job.engine.options().data_root.join("backup-cache");
    cache.extend(
        job.socket
            .iter()
            .map(|socket| format!("gateway-{}", socket.cache)),
    );
    tokio::fs::create_dir_all(&cache)
        .await
        .map_err(|error| Failure::internal(&error))?;
    if let Location::Folder { path, .. } = &repository.location {
        let folder = PathBuf::from(path);
        if !on_own_thread(path, move || folder.is_dir()).await? {
            return Err(no_repository(repository));
        }
    }

    let gateway = job.socket.as_ref().map(|socket| socket.folder.path());
    let mut request = request(repository, call, cache, gateway);
    if request.host_config.network_mode == "host" {
        let engine = job.engine.clone();
        let roots = blocking(move || Ok(engine.registry().host_authorities())).await?;
        connect_as_node(
            &mut request,
            job.engine.registry().proxy_variables(),
            &roots,
        );
    }
    let id = job.engine.containers().create(None, request).await?.id;
    let exit = supervise(job, &id, repository, call).await;
    end(&job.engine, id).await;
    exit
}

async fn supervise(
    job: &Job,
    id: &str,
    repository: &Repository,
    call: &Call<'_>,
) -> Result<Exit, Failure> {
    let containers = job.engine.containers();
    let options = AttachOptions {
        stdout: true,
        stderr: true,
        stream: true,
        ..AttachOptions::default()
    };
    let output = containers.attach(id, options).await?.output;
    let waiting = containers.begin_wait(id, WaitCondition::NextExit)?;
    let starting = containers.start(id).map_err(|failure| {
        let image = &repository.image.name;
        Failure::invalid(format!(
            "cannot run restic from the image {image}: {failure}"
        ))
    });
    job.unless_cancelled(starting).await?;

    let mut exit = Exit::default();
    let printed = AtomicI64::new(0);
    let filled = call.data.first().filter(|_| call.writes_data);
    let guarded = async {
        tokio::select! {
            ended = read(job, call, output, &mut exit, &printed) => ended?,
            () = watch_bytes(job, id, &printed) => {}
            Some(failure) = OptionFuture::from(filled.map(|(_, folder)| room::exhausted(folder))) => return Err(failure),
        }
        Ok(waiting.await.status_code)
    };
    let limited = tokio::time::timeout(
        call.limit.unwrap_or(Duration::MAX),
        job.unless_cancelled(guarded),
    );
    let Ok(code) = limited.await else {
        let messages = exit.errors.after_colon();
        return Err(Failure::unavailable(format!(
            "{} does not answer{messages}",
            repository.location
        )));
    };
    Ok(Exit {
        code: code?,
        ..exit
    })
}

/// Notes the progress of a container for ever. Its output is none, because restic also reports while it hangs.
async fn watch_bytes(job: &Job, id: &str, printed: &AtomicI64) {
    let mut mark = 0;
    loop {
        tokio::time::sleep(LOOK).await;
        let (containers, id) = (job.engine.containers(), id.to_owned());
        let Ok(Some(bytes)) = blocking(move || Ok(containers.moved_bytes(&id))).await else {
            continue;
        };
        let bytes = bytes - printed.load(Ordering::Relaxed);
        if bytes > mark + IDLE_BYTES {
            job.status.note_work();
            mark = bytes;
        }
        mark = mark.min(bytes);
    }
}

async fn read(
    job: &Job,
    call: &Call<'_>,
    mut output: OutputStream,
    exit: &mut Exit,
    printed: &AtomicI64,
) -> Result<(), Failure> {
    let mut pending = Vec::new();
    while let Some(frame) = output.next().await.transpose()? {
        printed.fetch_add(frame.data.len() as i64, Ordering::Relaxed);
        if frame.output == OutputKind::Stderr {
            exit.take_messages(&frame.data, call)?;
            job.status.note_messages(exit.errors.after_colon());
            continue;
        }
        for piece in frame.data.split_inclusive(|byte| *byte == b'\n') {
            pending.extend_from_slice(piece);
            if piece.ends_with(b"\n") {
                let line = std::mem::take(&mut pending);
                match serde_json::from_slice::<Line>(&line) {
                    Ok(json) if json.message_type == "status" => {
                        job.status.advance(json.bytes_done, json.total_bytes)
                    }
                    _ => exit.take_line(&String::from_utf8_lossy(&line), call.counted),
                }
            }
        }
        if pending.len() + exit.output.len() > LONGEST_OUTPUT_BYTES {
            return Err(Failure::unavailable("restic has printed more than 64 MiB"));
        }
    }
    exit.output += &String::from_utf8_lossy(&pending);
    Ok(())
}

/// `gateway` is the folder of the socket that stands for the bucket.
fn request(
    repository: &Repository,
    call: &Call<'_>,
    cache: PathBuf,
    gateway: Option<&Path>,
) -> CreateRequest {
    let bind = |source: &Path, target: String, read_only| Mount {
        kind: "bind".to_owned(),
        source: source.display().to_string(),
        target,
        read_only,
        ..Mount::default()
    };
    let data = call.data.iter();
    let mut mounts = Vec::from_iter(
        data.map(|(name, path)| bind(path, format!("{DATA}/{name}"), !call.writes_data)),
    );
    mounts.push(bind(&cache, CACHE.to_owned(), false));
    let mut files = vec![secret(PASSWORD, repository.password.reveal())];
    files.extend(
        call.new_password
            .map(|password| secret(NEW_PASSWORD, password.reveal())),
    );
    let mut env = vec![
        format!("RESTIC_PASSWORD_FILE={PASSWORD}"),
        format!("RESTIC_CACHE_DIR={CACHE}"),
        format!("TMPDIR={CACHE}"),
        "RESTIC_PROGRESS_FPS=2".to_owned(),
        "TZ=UTC".to_owned(),
    ];
    env.extend(
        repository
            .key
            .iter()
            .map(|key| format!("RESTIC_KEY_HINT={key}")),
    );

    let network = match &repository.location {
        _ if let Some(folder) = gateway => {
            mounts.push(bind(folder, GATEWAY.to_owned(), true));
            env.push(format!(
                "RESTIC_REPOSITORY=rest:http+unix://{GATEWAY}/{}:/",
                socket::NAME
            ));
            "none"
        }
        Location::Folder { path, .. } => {
            mounts.push(bind(Path::new(path), FOLDER.to_owned(), false));
            env.push(format!("RESTIC_REPOSITORY={FOLDER}"));
            "none"
        }
        Location::S3 {
            url,
            region,
            key_id,
            key,
        } => {
            // With keys from a file, restic never asks a cloud's service for metadata.
            let keys = format!(
                "[default]\naws_access_key_id = {}\naws_secret_access_key = {}\n",
                key_id.reveal(),
                key.reveal()
            );
            files.push(secret(KEYS, &keys));
            env.push(format!("AWS_SHARED_CREDENTIALS_FILE={KEYS}"));
            env.push(format!("AWS_DEFAULT_REGION={region}"));
            env.push(format!("RESTIC_REPOSITORY=s3:{url}"));
            "host"
        }
    };

    let mut request = container(repository, call);
    request.config.env = Some(env);
    request.internal.files = files;
    request.host_config.mounts = Some(mounts);
    network.clone_into(&mut request.host_config.network_mode);
    request
}

fn container(repository: &Repository, call: &Call<'_>) -> CreateRequest {
    let mut request = CreateRequest::default();
    request.config.image.clone_from(&repository.image.name);
    request.config.entrypoint = Some(vec!["restic".to_owned()]);
    let mut words = arguments(&repository.options, call);
    // A gateway answers an upload only when the bucket has it.
    words.extend(
        repository
            .gateway
            .map(|_| "--stuck-request-timeout=2h".to_owned()),
    );
    request.config.cmd = Some(words);
    "0:0".clone_into(&mut request.config.user);
    request
        .config
        .labels
        .insert(LABEL.to_owned(), String::new());
    let host = &mut request.host_config;
    make_yielding(host);
    "none".clone_into(&mut host.log_config.kind);
    // The files keep the owners that they have on the node.
    "host".clone_into(&mut host.userns_mode);
    // Without this capability, restic would pass over the attributes `trusted.*` in silence.
    host.cap_add = (!call.data.is_empty()).then(|| vec!["SYS_ADMIN".to_owned()]);
    host.security_opt = Some(vec!["label=disable".to_owned()]);
    request
}

fn arguments(options: &[String], call: &Call<'_>) -> Vec<String> {
    let options = options.iter().map(|option| format!("--option={option}"));
    options.chain(call.arguments.iter().cloned()).collect()
}

/// Lets restic reach the servers that the node's pulls reach. `roots` is PEM.
fn connect_as_node(request: &mut CreateRequest, proxies: Vec<(String, String)>, roots: &str) {
    let variable = |(name, value)| Hidden::new(format!("{name}={value}"));
    request.internal.secret_env = proxies.into_iter().map(variable).collect();
    request.internal.files.push(secret(ROOTS, roots));
}

fn secret(path: &str, text: &str) -> InternalFile {
    InternalFile {
        path: path.to_owned(),
        mode: 0o400,
        data: text.into(),
        ..InternalFile::default()
    }
}

/// Lets restic remove its lock, and removes the container. A process that waits for a hanging disk cannot be killed, so
/// the removal goes on in the background. The process runs no further instruction after the signal.
async fn end(engine: &Engine, id: String) {
    let containers = engine.containers();
    let ending = tokio::spawn(async move {
        let interrupting = async {
            containers.kill(&id, Some("INT")).await?;
            containers.wait(&id, WaitCondition::NotRunning).await
        };
        drop(tokio::time::timeout(GRACE, interrupting).await);
        let options = RemoveOptions {
            force: true,
            volumes: true,
            link: false,
        };
        if let Err(failure) = containers.remove(&id, options).await {
            tracing::warn!(container = id, %failure, "cannot remove a container of restic");
        }
    });
    drop(tokio::time::timeout(2 * GRACE, ending).await);
}

/// Ends the containers of an earlier daemon, which would read copies while the next point changes them.
pub(crate) async fn remove_leftovers(engine: &Engine) {
    let ids = engine.containers().with_label(LABEL).into_iter();
    futures::future::join_all(ids.map(|id| end(engine, id))).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_shown_without_json_repetitions_and_backtraces() {
        let mut tail = Tail::default();
        assert_eq!(tail.after_colon(), "");
        tail.push(b"Save(<data/1>) failed\nSave(<data/1>) failed\n");
        tail.push(b"{\"message_type\":\"exit_error\",\"message\":\"no space left\\nmain.run\"}\nmain.main\n\t/a.go:1\n");
        assert_eq!(tail.after_colon(), ": Save(<data/1>) failed; no space left");
    }

    #[test]
    fn the_options_of_the_target_precede_the_command() {
        let options = ["s3.bucket-lookup=dns".to_owned()];
        assert_eq!(
            arguments(&options, &Call::of("cat config")),
            ["--option=s3.bucket-lookup=dns", "cat", "config"]
        );
    }

    #[test]
    fn the_record_of_the_container_lacks_the_password_of_the_proxy() {
        let mut request = CreateRequest::default();
        let proxy = ("https_proxy".into(), "http://ann:winter@proxy".into());
        connect_as_node(&mut request, vec![proxy], "roots");

        let variable = request.internal.secret_env[0].reveal();
        assert_eq!(variable, "https_proxy=http://ann:winter@proxy");
        assert_eq!(request.internal.files[0].data, b"roots");
        let record = serde_json::to_string(&(request.config, request.internal)).unwrap();
        assert!(!record.contains("winter"));
    }
}
