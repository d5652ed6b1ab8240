//! The commands `run`, `create`, `start` and `attach`, and containers in the foreground.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::Path;

use anyhow::{anyhow, bail};
use clap::Args;
use serde_json::Value;
use shoal_cli_client::context::Context;
use shoal_cli_client::look::{self, Look as _, set};
use shoal_cli_client::stream::Hijacked;
use shoal_cli_client::{escape, status_of};
use shoal_render::exit::{fail, is_silent, silent};
use shoal_render::{output, terminal};

use super::body::Attached;
use super::options::ContainerOptions;
use crate::commands::attach::{self, Ended, SignalProxy, Streams};
use crate::commands::each;
use crate::parse::flags::Switch as _;
use crate::parse::optional::given;

/// Create and run a new container from an image
#[derive(Debug, Args)]
#[command(
    disable_help_flag = true,
    override_usage = "shoal run [OPTIONS] IMAGE [COMMAND] [ARG...]",
    after_help = "Examples:
  shoal run --rm -it busybox sh
  shoal run -d --name web -p 8080:80 --memory 256m --restart unless-stopped nginx"
)]
pub(crate) struct RunArgs {
    /// Run container in background and print container ID
    #[arg(short, long)]
    detach: bool,
    /// Override the key sequence for detaching from a container
    #[arg(long, value_name = "KEYS")]
    detach_keys: Option<String>,
    /// Proxy received signals to the process
    #[arg(long, on_by_default())]
    sig_proxy: bool,
    #[command(flatten)]
    options: ContainerOptions,
    /// Print help
    #[arg(long, action = clap::ArgAction::HelpLong)]
    help: Option<bool>,
    /// Image, then the command and its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "IMAGE")]
    image: Vec<String>,
}

/// Create a new container
#[derive(Debug, Args)]
#[command(
    disable_help_flag = true,
    override_usage = "shoal create [OPTIONS] IMAGE [COMMAND] [ARG...]",
    after_help = "Example:
  shoal create --name web -p 8080:80 nginx"
)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    options: ContainerOptions,
    /// Print help
    #[arg(long, action = clap::ArgAction::HelpLong)]
    help: Option<bool>,
    /// Image, then the command and its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "IMAGE")]
    image: Vec<String>,
}

/// Formats a failure that happened before the container's command ran. `code` is docker's exit code
/// for the failure.
fn before_start(error: anyhow::Error, code: i32) -> anyhow::Error {
    if is_silent(&error) {
        return error;
    }
    fail(
        code,
        format!("shoal: {error:#}\n\nRun 'shoal run --help' for more information"),
    )
}

/// Returns docker's exit code for a failed start: 127 if the command does not exist, 126 if it
/// cannot be executed, otherwise 125.
fn start_code(message: &str) -> i32 {
    let says = |parts: &[&str]| parts.iter().any(|part| message.contains(part));
    if says(&[
        "executable file not found",
        "no such file or directory",
        "system cannot find the file",
    ]) {
        127
    } else if says(&["permission denied", "is a directory"]) {
        126
    } else {
        125
    }
}

async fn create(
    context: &Context,
    options: &ContainerOptions,
    image: &[String],
    attached: Attached,
    proxy: Option<&mut SignalProxy>,
) -> anyhow::Result<String> {
    let (image, command) = image
        .split_first()
        .map_or(("", &[][..]), |(image, rest)| (image.as_str(), rest));
    options.refused.check()?;
    let mut body = options.body(image, command, attached)?;
    crate::commands::proxies::add(context, &mut body);
    if let Some((rows, columns)) = terminal::size().filter(|_| options.tty) {
        set(&mut body, "HostConfig.ConsoleSize", vec![rows, columns]);
    }

    if let Some(path) = given(options.cidfile.as_ref()) {
        // Find out now whether the file can be written. It must not stay if the user interrupts the pull.
        drop(create_id_file(path)?);
        std::fs::remove_file(path)?;
    }
    let platform = crate::parse::host::platform(options.platform.as_deref());
    let request = || {
        context
            .client
            .post("/containers/create")
            .query_some("name", options.name.as_deref())
            .query_some("platform", platform.as_deref())
            .body(body.clone())
    };
    let pull = async {
        let pull = options.pull.run(context, image, platform.as_deref());
        match proxy {
            Some(proxy) => proxy.interrupt(pull).await,
            None => pull.await,
        }
    };

    let created = if options.pull.is_always() {
        pull.await?;
        request().json().await?
    } else {
        match request().json().await {
            Err(error) if options.pull.can_help(image, &error) => {
                options.pull.announce(image);
                pull.await?;
                request().json().await?
            }
            result => result?,
        }
    };
    output::warnings(&look::warnings(&created));
    let id = created.text("Id").to_owned();
    if let Some(path) = given(options.cidfile.as_ref())
        && let Err(error) = write_id_file(path, &id)
    {
        // Nobody would know the container, so it must not stay.
        remove(context, &id).await;
        return Err(error);
    }
    Ok(id)
}

/// Removes a container that could not be used.
async fn remove(context: &Context, id: &str) {
    // Ignore the error, because the user needs to know the first one.
    let _ = context
        .client
        .delete(format!("/containers/{id}"))
        .query_if("force", true)
        .query_if("v", true)
        .done()
        .await;
}

fn write_id_file(path: &Path, id: &str) -> anyhow::Result<()> {
    let mut file = create_id_file(path)?;
    file.write_all(id.as_bytes()).map_err(|error| {
        let _ = std::fs::remove_file(path);
        anyhow!(
            "cannot write the container ID file {}: {error}",
            path.display()
        )
    })
}

/// Creates the file for `--cidfile`.
fn create_id_file(path: &Path) -> anyhow::Result<File> {
    File::create_new(path).map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => anyhow!(
            "container ID file found, make sure the other container isn't running or delete {}",
            path.display()
        ),
        _ => anyhow!(
            "cannot create the container ID file {}: {error}",
            path.display()
        ),
    })
}

impl CreateArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let attached = self.options.attached(false);
        let id = create(context, &self.options, &self.image, attached, None).await?;
        output::line(id)
    }
}

impl RunArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let attached = self.options.attached(self.detach);
        if self.options.tty && attached.stdin && !terminal::stdin_is_terminal() {
            return Err(fail(125, "the input device is not a TTY"));
        }

        let keys = context.logins.detach_keys(self.detach_keys.as_deref());
        let detach_keys = terminal::detach_keys(keys.as_deref()).map_err(|why| fail(125, why))?;
        let mut proxy = (self.sig_proxy && !self.options.tty && !self.detach)
            .then(SignalProxy::install)
            .transpose()?;
        let id = create(
            context,
            &self.options,
            &self.image,
            attached,
            proxy.as_mut(),
        )
        .await
        .map_err(|error| before_start(error, 125))?;
        let launch = Launch {
            attached,
            tty: self.options.tty,
            removes: self.options.rm,
            keys,
            detach_keys,
        };
        if self.detach || !(attached.stdin || attached.stdout || attached.stderr) {
            launch.start(context, &id).await?;
            return output::line(id);
        }

        launch.start_attached(context, &id, proxy).await?.await
    }
}

/// The first start of a container that `run` or `compose run` has created.
pub(crate) struct Launch {
    pub(crate) attached: Attached,
    pub(crate) tty: bool,
    /// Whether the daemon removes the container after its exit.
    pub(crate) removes: bool,
    /// The keys that detach, as the user names them. `None` selects the default.
    pub(crate) keys: Option<String>,
    /// The bytes that a terminal sends for `keys`.
    pub(crate) detach_keys: Vec<u8>,
}

impl Launch {
    /// Starts the container, and returns the future of [`foreground`].
    pub(crate) async fn start_attached(
        self,
        context: &Context,
        id: &str,
        proxy: Option<SignalProxy>,
    ) -> anyhow::Result<impl Future<Output = anyhow::Result<()>>> {
        let hijacked = attach_to(context, id, self.attached, self.keys.as_deref())
            .await
            .map_err(|error| before_start(error, 125))?;
        let condition = if self.removes { "removed" } else { "next-exit" };

        let exit = wait_for(context, id, condition)
            .await
            .map_err(|error| before_start(error, 125))?;
        self.start(context, id).await?;
        let streams = Streams {
            stdin: self.attached.stdin,
            tty: self.tty,
            detach_keys: self.detach_keys,
        };

        Ok(foreground(context, id, hijacked, streams, exit, proxy))
    }

    pub(crate) async fn start(&self, context: &Context, id: &str) -> anyhow::Result<()> {
        let Err(error) = context
            .client
            .post(format!("/containers/{id}/start"))
            .done()
            .await
        else {
            return Ok(());
        };

        if self.removes {
            // The daemon removes a `--rm` container only after the container has run, so a failed
            // start needs an explicit removal.
            remove(context, id).await;
        }

        let code = start_code(&error.to_string());
        Err(before_start(error, code))
    }
}

/// Attaches to the standard streams of a container, which may be running or not yet started.
pub(crate) async fn attach_to(
    context: &Context,
    id: &str,
    attached: Attached,
    detach_keys: Option<&str>,
) -> anyhow::Result<Hijacked> {
    let request = context
        .client
        .post(format!("/containers/{}/attach", escape(id)))
        .query_if("stream", true);
    let request = request
        .query_if("stdin", attached.stdin)
        .query_if("stdout", attached.stdout)
        .query_if("stderr", attached.stderr);
    request.query_some("detachKeys", detach_keys).hijack().await
}

/// Pending response of the API's wait route. Requesting it before the container starts ensures that
/// the exit is not missed.
pub(crate) struct Exit(http::Response<hyper::body::Incoming>);

/// Requests the exit status of a container. `condition` is `not-running`, `next-exit` or `removed`.
pub(crate) async fn wait_for(context: &Context, id: &str, condition: &str) -> anyhow::Result<Exit> {
    context
        .client
        .post(format!("/containers/{}/wait", escape(id)))
        .query("condition", condition)
        .send()
        .await
        .map(Exit)
}

impl Exit {
    /// Waits for the container and returns its exit code.
    pub(crate) async fn code(self) -> anyhow::Result<i32> {
        use http_body_util::BodyExt as _;
        let lost = |error| {
            let message = "Error waiting for container: the daemon has closed the connection; the container may still run";
            fail(125, format!("{message} ({error})"))
        };
        let bytes = self.0.into_body().collect().await.map_err(lost)?.to_bytes();
        let answer: Value = serde_json::from_slice(&bytes)?;
        match answer.text("Error.Message") {
            "" => Ok(i32::try_from(answer.number("StatusCode")).unwrap_or(125)),
            message => Err(fail(125, format!("Error waiting for container: {message}"))),
        }
    }
}

/// Copies the standard streams until the container exits or the user detaches. A nonzero exit code
/// of the container is returned as an error, which ends this process with the same code.
pub(super) async fn foreground(
    context: &Context,
    id: &str,
    hijacked: Hijacked,
    streams: Streams,
    exit: Exit,
    proxy: Option<SignalProxy>,
) -> anyhow::Result<()> {
    let tty = streams.tty;
    let size = async {
        match tty {
            true => attach::follow_size(&context.client, format!("/containers/{id}/resize")).await,
            false => std::future::pending().await,
        }
    };

    let signals = async {
        match proxy {
            Some(proxy) => proxy.run(&context.client, id).await,
            None => std::future::pending().await,
        }
    };

    let main = async {
        if attach::copy(hijacked, streams).await? == Ended::Detached {
            return Ok(0);
        }
        exit.code().await
    };

    let code = tokio::select! {
        code = main => code?,
        () = size => 0,
        () = signals => bail!("got 3 SIGTERM/SIGINTs, forcefully exiting; the container keeps running"),
    };

    if code == 0 { Ok(()) } else { Err(silent(code)) }
}

/// Attach local standard input, output, and error streams to a running container
#[derive(Debug, Args)]
#[command(
    after_help = "Press ctrl-p ctrl-q to detach from a container that has a terminal.

Example:
  shoal attach web"
)]
pub(crate) struct AttachArgs {
    /// Override the key sequence for detaching from a container
    #[arg(long, value_name = "KEYS")]
    detach_keys: Option<String>,
    /// Do not attach STDIN
    #[arg(long)]
    no_stdin: bool,
    /// Proxy all received signals to the process
    #[arg(long, on_by_default())]
    sig_proxy: bool,
    /// Container name or ID
    container: String,
}

impl AttachArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let container = super::inspect(context, &self.container).await?;
        if !container.truth("State.Running") {
            bail!("You cannot attach to a stopped container, start it first");
        }

        if container.truth("State.Paused") {
            bail!("You cannot attach to a paused container, unpause it first");
        }

        let tty = container.truth("Config.Tty");
        let stdin = !self.no_stdin && container.truth("Config.OpenStdin");
        if tty && stdin && !terminal::stdin_is_terminal() {
            bail!("the input device is not a TTY");
        }

        let keys = context.logins.detach_keys(self.detach_keys.as_deref());
        let detach_keys = terminal::detach_keys(keys.as_deref()).map_err(anyhow::Error::msg)?;
        let proxy = (self.sig_proxy && !tty)
            .then(SignalProxy::install)
            .transpose()?;
        let id = container.text("Id");
        let exit = wait_for(context, id, "not-running").await?;
        let attached = Attached {
            stdin,
            stdout: true,
            stderr: true,
        };

        let hijacked = attach_to(context, id, attached, keys.as_deref()).await?;
        let streams = Streams {
            stdin,
            tty,
            detach_keys,
        };
        foreground(context, id, hijacked, streams, exit, proxy).await
    }
}

/// Start one or more stopped containers
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal start web
  shoal start -ai box")]
pub(crate) struct StartArgs {
    /// Attach STDOUT/STDERR and forward signals
    #[arg(short, long)]
    attach: bool,
    /// Attach container's STDIN
    #[arg(short, long)]
    interactive: bool,
    /// Override the key sequence for detaching from a container
    #[arg(long, value_name = "KEYS")]
    detach_keys: Option<String>,
    /// Restore the container from this checkpoint
    #[arg(long, value_name = "NAME")]
    checkpoint: Option<String>,
    /// Use a custom checkpoint storage directory
    #[arg(long, value_name = "DIR", requires = "checkpoint")]
    checkpoint_dir: Option<String>,
    /// Container names or IDs
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
}

impl StartArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        if self.checkpoint.is_some()
            && (self.attach || self.interactive || self.containers.len() > 1)
        {
            bail!("you cannot restore multiple containers at once, nor attach to a restored one");
        }

        if self.attach || self.interactive {
            let [name] = self.containers.as_slice() else {
                bail!("you cannot start and attach multiple containers at once");
            };
            return self.attached(context, name).await;
        }

        each::at_once(&self.containers, &|name| {
            let path = format!("/containers/{}/start", escape(name));
            let start = context
                .client
                .post(path)
                .query_some("checkpoint", self.checkpoint.as_deref());
            start.query_some("checkpoint-dir", self.checkpoint_dir.as_deref())
        })
        .await
    }

    async fn attached(&self, context: &Context, name: &str) -> anyhow::Result<()> {
        let container = super::inspect(context, name).await?;
        let id = container.text("Id");
        let tty = container.truth("Config.Tty");
        let stdin = self.interactive && container.truth("Config.OpenStdin");
        let keys = context.logins.detach_keys(self.detach_keys.as_deref());
        let detach_keys = terminal::detach_keys(keys.as_deref()).map_err(anyhow::Error::msg)?;
        let proxy = (!tty).then(SignalProxy::install).transpose()?;
        let attached = Attached {
            stdin,
            stdout: true,
            stderr: true,
        };

        let hijacked = attach_to(context, id, attached, keys.as_deref()).await?;
        let condition = if container.truth("HostConfig.AutoRemove") {
            "removed"
        } else {
            "next-exit"
        };

        let exit = wait_for(context, id, condition).await?;
        context
            .client
            .post(format!("/containers/{id}/start"))
            .done()
            .await
            .map_err(|error| match status_of(&error) {
                Some(_) => anyhow!("{error:#}"),
                None => error,
            })?;
        let streams = Streams {
            stdin,
            tty,
            detach_keys,
        };
        foreground(context, id, hijacked, streams, exit, proxy).await
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Start {
        #[command(flatten)]
        args: StartArgs,
    }

    #[test]
    fn a_folder_of_checkpoints_needs_the_name_of_one() {
        assert!(Start::try_parse_from(["start", "--checkpoint-dir", "/d", "web"]).is_err());
        let both = [
            "start",
            "--checkpoint",
            "c1",
            "--checkpoint-dir",
            "/d",
            "web",
        ];
        assert_eq!(
            Start::try_parse_from(both)
                .unwrap()
                .args
                .checkpoint_dir
                .as_deref(),
            Some("/d")
        );
    }

    #[test]
    fn exit_codes_of_failed_starts() {
        assert_eq!(
            start_code("exec: \"nope\": executable file not found in $PATH"),
            127
        );
        assert_eq!(start_code("exec /etc/passwd: permission denied"), 126);
        assert_eq!(
            start_code("driver failed programming external connectivity"),
            125
        );
    }
}
