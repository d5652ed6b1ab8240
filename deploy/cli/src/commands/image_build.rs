//! The command `build`: sends a build to the daemon by BuildKit's protocol, and shows how it runs.
//!
//! - `flags.rs` declares the flags. `settings.rs`, `outputs.rs`, `cache.rs` and `private.rs` turn them into the
//!   request, and `context.rs` finds the files.
//! - `daemon.rs` connects the crate `shoal-build-client`, which speaks the protocol, with this one.
//! - `shell.rs` enters a failed step, and `result.rs` reports the result.
//! - `service.rs` gives the flags for a service of a Compose project.

mod cache;
mod context;
pub(crate) mod daemon;
mod flags;
mod layout;
mod origin;
mod outputs;
mod private;
mod result;
pub(crate) mod service;
mod settings;
mod shell;

use std::collections::BTreeMap;
use std::io::Cursor;
use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{anyhow, bail};
use futures::TryStreamExt as _;
use serde_json::Value;
use shoal_build_client::connection::Connection;
use shoal_build_client::debug::Debugger;
use shoal_build_client::progress::{Display, Mode};
use shoal_build_client::request::{Build, new_id};
use shoal_build_client::run::{self, Outcome, Worker};
use shoal_build_client::session::outputs::{OutputFile, Target};
use shoal_build_client::session::{self, Services, agents::Agents, secrets::Secrets};
use shoal_build_client::{failure, history};
use shoal_cli_client::context::Context;
use shoal_render::exit::fail;
use shoal_render::output;
use tonic::Status;

use super::image::push_built;
use cache::Caches;
use context::Inputs;
use daemon::Api;
pub(crate) use flags::BuildArgs;
use layout::Layout;
use result::Question;
use service::Member;
use settings::Surroundings;
use shell::Shell;

/// Exit code of a build that ctrl-c has ended.
const INTERRUPTED: i32 = 130;

/// How long the last messages of a finished build may take.
const LAST_MESSAGES: Duration = Duration::from_secs(3);

fn variable(name: &str) -> Option<String> {
    let value = std::env::var_os(name)?;
    Some(value.to_string_lossy().into_owned())
}

impl BuildArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        Box::pin(self.run_as(context, None)).await
    }

    /// Runs the build alone, or as one of the builds of a Compose project.
    async fn run_as(self, context: &Context, member: Option<Member<'_>>) -> anyhow::Result<()> {
        self.classic.check()?;
        self.warn_of_builder();
        let question = Question::parse(&self)?;
        let mode = self.mode()?;
        let mut exports = match question {
            Some(_) => Vec::new(),
            None => outputs::exports(&self)?,
        };
        let inputs = self.inputs(member.as_ref())?;
        let caches = Caches::open(&self.cache_from, &self.cache_to)?;
        let secrets = Secrets::new(match &member {
            Some(member) => member.secrets.clone(),
            None => private::secrets(&self.secret, &variable)?,
        })?;
        let agents = private::agents(&self.ssh, &self.context, &variable)?;
        let entitlements = settings::entitlements(&self)?;
        let layout = Layout::create(&mut exports)?;
        let targets: Vec<_> = exports.iter().map(|export| export.target.clone()).collect();
        for target in targets.iter().flatten() {
            target.check()?;
        }
        let reports = self.reports(&targets);

        let api = Api(&context.client);
        let connection = Connection::open(&api).await?;
        let worker = run::worker(&connection).await.map_err(failed)?;
        let pushes = match worker.pushes {
            true => Vec::new(),
            false => outputs::take_pushes(&mut exports),
        };
        let mut options = self.options(context, worker)?;
        options.extend(inputs.origin().await);
        options.extend(inputs.options);
        options.extend(question.iter().flat_map(Question::options));
        let build = Build {
            options,
            exports,
            cache_to: caches.to.clone(),
            cache_from: caches.from.clone(),
            entitlements,
        };
        let mut stores = caches.stores.clone();
        stores.extend(inputs.stores);
        stores.extend(layout.as_ref().map(Layout::store));
        let services = Services {
            folders: inputs.folders,
            upload: inputs.upload,
            outputs: targets,
            secrets,
            agents: Agents::start(agents).await?,
            stores,
            accounts: Arc::new(daemon::StoredLogins(context.logins.clone())),
        };

        let id = new_id();
        let session = new_id();
        let _open = session::open(&api, &session, &inputs.shared_key, services).await?;
        let invoke = self.invoke.as_deref();
        let outcome = match &member {
            Some(member) => follow_member(&connection, &build, &id, &session, member).await?,
            None => follow(&connection, &build, &id, &session, mode, invoke).await?,
        };
        caches.finish(&outcome.response)?;
        if let Some(layout) = layout {
            layout.finish(&outcome.response)?;
        }
        for name in pushes {
            push_built(context, &name).await?;
        }
        match question {
            Some(question) => question.print(&outcome.metadata),
            None => reports.write(&connection, &id, &outcome.response).await,
        }
    }

    /// Finds the files of the build.
    fn inputs(&self, member: Option<&Member<'_>>) -> anyhow::Result<Inputs> {
        let mut inputs = match member.and_then(|member| member.dockerfile) {
            Some(text) => Inputs::open(&self.context, Some("-"), Cursor::new(text.to_owned()))?,
            None => Inputs::open(&self.context, self.file.as_deref(), std::io::stdin())?,
        };
        inputs.add_named(&self.build_context)?;
        if let Some(member) = member {
            inputs.withhold(member.secret_files);
        }
        Ok(inputs)
    }

    fn warn_of_builder(&self) {
        if let Some(name) = self.builder.as_deref().filter(|name| *name != "default") {
            let text = format!("--builder {name} has no effect: the daemon is the only builder");
            output::note(text);
        }
    }

    fn reports(&self, targets: &[Option<Target>]) -> Reports {
        let output_file = |path: &PathBuf| OutputFile::new(path, targets);
        Reports {
            id: self.iidfile.as_ref().map(output_file),
            metadata: self.metadata_file.as_ref().map(output_file),
            prints_id: self.quiet && !targets.contains(&Some(Target::Stdout)),
        }
    }

    /// Returns how to show the build.
    fn mode(&self) -> anyhow::Result<Mode> {
        if self.quiet {
            return match self.progress {
                None | Some(Mode::Auto | Mode::Quiet) => Ok(Mode::Quiet),
                Some(_) => bail!("--quiet shows no progress: leave out --progress"),
            };
        }
        let default = || variable("BUILDKIT_PROGRESS").unwrap_or_default();
        match self.progress {
            Some(mode) => Ok(mode),
            None => default()
                .parse()
                .map_err(|error| anyhow!("BUILDKIT_PROGRESS: {error}")),
        }
    }

    /// Returns the options of the frontend.
    fn options(
        &self,
        context: &Context,
        worker: Worker,
    ) -> anyhow::Result<BTreeMap<String, String>> {
        let surroundings = Surroundings {
            variable: &variable,
            proxies: super::proxies::variables(context)?.into_iter().collect(),
            gateway: worker.gateway,
            platform: worker.platform,
        };
        settings::options(self, &surroundings)
    }
}

/// What to tell about the result of a build.
struct Reports {
    id: Option<OutputFile>,
    metadata: Option<OutputFile>,
    /// Whether to print the image's ID. It must not follow an archive on standard output.
    prints_id: bool,
}

impl Reports {
    async fn write(
        &self,
        connection: &Connection,
        id: &str,
        response: &BTreeMap<String, String>,
    ) -> anyhow::Result<()> {
        let image = result::image_id(response);
        if let Some(output_file) = &self.id {
            result::write(output_file, image)?;
        }
        if let Some(output_file) = &self.metadata {
            let provenance = provenance(connection, id).await.map_err(failed)?;
            result::write_metadata(output_file, id, response, provenance)?;
        }
        match self.prints_id && !image.is_empty() {
            true => output::line(image),
            false => Ok(()),
        }
    }
}

/// Returns the provenance that the daemon has recorded, by platform.
async fn provenance(connection: &Connection, id: &str) -> Result<BTreeMap<String, Value>, Status> {
    let record = tokio::time::timeout(LAST_MESSAGES, history::record(connection, id)).await;
    match record {
        Ok(Ok(record)) => history::provenance(connection, &record).await,
        // Old daemons keep no records.
        Ok(Err(_)) | Err(_) => Ok(BTreeMap::new()),
    }
}

fn failed(status: Status) -> anyhow::Error {
    fail(1, failure::explain(&status))
}

/// Waits for the result of a build, and for the last messages about its steps.
async fn with_progress(
    mut solve: Pin<&mut impl Future<Output = Result<Outcome, Status>>>,
    mut progress: Pin<&mut impl Future<Output = ()>>,
) -> Result<Outcome, Status> {
    tokio::select! {
        solved = &mut solve => {
            // A broken connection must not hold the result back.
            let _ = tokio::time::timeout(LAST_MESSAGES, progress).await;
            solved
        }
        () = &mut progress => solve.await,
    }
}

/// Runs a build whose display other builds share. A handler for ctrl-c would outlast the build, and
/// the rest of the command could not be interrupted. So the signal is left to the caller.
async fn follow_member(
    connection: &Connection,
    build: &Build,
    id: &str,
    session: &str,
    member: &Member<'_>,
) -> anyhow::Result<Outcome> {
    let progress = pin!(async {
        if let Ok(messages) = run::statuses(connection, id).await {
            let messages = messages.map_ok(|message| member.name_steps(message));
            let _ = member.display.follow(messages).await;
        }
    });
    let mut solve = Box::pin(run::run(connection, build, id, session, None));
    with_progress(solve.as_mut(), progress)
        .await
        .map_err(failed)
}

/// Runs a build, and shows its steps. The first ctrl-c cancels the build, and the second one does not wait for its end.
async fn follow(
    connection: &Connection,
    build: &Build,
    id: &str,
    session: &str,
    mode: Mode,
    invoke: Option<&str>,
) -> anyhow::Result<Outcome> {
    let display = Display::new(mode);
    let shell = invoke.map(|invoke| Shell::new(invoke, &display));
    let debugger = shell.as_ref().map(|shell| shell as &dyn Debugger);
    let mut progress = pin!(async {
        // A build that fails at once has no steps, and its error tells the reason.
        if let Ok(messages) = run::statuses(connection, id).await {
            let _ = display.follow(messages).await;
        }
    });
    let mut solve = Box::pin(run::run(connection, build, id, session, debugger));

    let solved = tokio::select! {
        solved = with_progress(solve.as_mut(), progress.as_mut()) => Some(solved),
        _ = tokio::signal::ctrl_c() => None,
    };
    let Some(solved) = solved else {
        // The daemon cancels a build whose client ends the call.
        drop(solve);
        tokio::select! {
            _ = tokio::time::timeout(LAST_MESSAGES, &mut progress) => {}
            _ = tokio::signal::ctrl_c() => {}
        }
        display.finish();
        let cancelled = Status::cancelled("context canceled");
        return Err(fail(INTERRUPTED, failure::explain(&cancelled)));
    };
    display.finish();
    solved.map_err(failed)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Command {
        #[command(flatten)]
        flags: BuildArgs,
    }

    /// Parses the flags of `shoal build`. `text` is split at spaces.
    pub(super) fn flags(text: &str) -> BuildArgs {
        let words = std::iter::once("build").chain(text.split(' ').filter(|word| !word.is_empty()));
        Command::try_parse_from(words).unwrap().flags
    }

    #[test]
    fn a_quiet_build_has_no_progress() {
        assert_eq!(flags("-q .").mode().unwrap(), Mode::Quiet);
        assert_eq!(flags("--progress tty .").mode().unwrap(), Mode::Tty);
        assert!(flags("-q --progress plain .").mode().is_err());
    }
}
