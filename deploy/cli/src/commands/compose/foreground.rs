//! `compose up` without `--detach`: it shows the output of the containers, and stops them at its end.

use std::collections::BTreeSet;

use anyhow::bail;
use clap::Args;
use futures::FutureExt as _;
use shoal_compose::Project;
use shoal_compose::machine::Container;
use shoal_compose::model::Condition;
use shoal_render::exit::silent;
use shoal_render::output;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::control::Teardown;
use super::converge::{Options, converge};
use super::logs::{Printer, Style};
use super::monitor::{Activity, Exit, Monitor};
use super::order::side_by_side;
use super::start::{self, WaitFlags};
use super::{Compose, watch};

/// Docker's exit code after SIGINT and SIGTERM.
const INTERRUPTED: i32 = 130;

#[derive(Debug, Args)]
pub(crate) struct ForegroundFlags {
    /// Stop all containers when one exits
    #[arg(long)]
    abort_on_container_exit: bool,
    /// Stop all containers when one exits with an error
    #[arg(long)]
    abort_on_container_failure: bool,
    /// Return the exit code of this service; implies --abort-on-container-exit
    #[arg(long, value_name = "SERVICE")]
    exit_code_from: Option<String>,
    /// Show the output of this service only
    #[arg(long, value_name = "SERVICE")]
    attach: Vec<String>,
    /// Also show the output of the dependencies of the named services
    #[arg(long)]
    attach_dependencies: bool,
    /// Hide the output of this service
    #[arg(long, value_name = "SERVICE")]
    no_attach: Vec<String>,
    #[command(flatten)]
    style: Style,
    /// Show timestamps
    #[arg(long)]
    timestamps: bool,
    /// Update the containers when the files of "develop.watch" change
    #[arg(short, long)]
    watch: bool,
    /// Accepted for scripts that were written for docker; Shoal has no menu
    #[arg(long = "menu", hide = true)]
    _menu: bool,
}

impl ForegroundFlags {
    pub(super) fn refuse_in_background(&self) -> anyhow::Result<()> {
        for (flag, is_given) in [
            ("--abort-on-container-exit", self.abort_on_container_exit),
            (
                "--abort-on-container-failure",
                self.abort_on_container_failure,
            ),
            ("--exit-code-from", self.exit_code_from.is_some()),
            ("--attach", !self.attach.is_empty()),
            ("--attach-dependencies", self.attach_dependencies),
            ("--watch", self.watch),
        ] {
            if is_given {
                bail!("{flag} cannot be combined with --detach, --wait or --no-start");
            }
        }
        Ok(())
    }
}

/// SIGINT and SIGTERM. Other signals keep their default actions.
struct Interrupts([Signal; 2]);

impl Interrupts {
    fn install() -> std::io::Result<Self> {
        Ok(Self([
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
        ]))
    }

    /// Runs `work`. Returns `None` if a signal comes first.
    async fn or<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        let [interrupt, terminate] = &mut self.0;
        tokio::select! {
            result = work => Some(result),
            _ = interrupt.recv() => None,
            _ = terminate.recv() => None,
        }
    }
}

pub(super) struct Foreground<'a> {
    pub(super) compose: &'a Compose<'a>,
    pub(super) project: &'a Project,
    pub(super) options: &'a Options,
    pub(super) flags: &'a ForegroundFlags,
}

impl Foreground<'_> {
    pub(super) async fn run(&self, wait: WaitFlags) -> anyhow::Result<()> {
        let compose = self.compose;
        let selected = &self.options.select(self.project)?;
        let printer = Printer::new(self.flags.style, self.flags.timestamps);
        let monitor = Monitor::new(compose, selected, self.shown(selected)?, printer);

        let mut interrupts = Interrupts::install()?;
        let prepare = async {
            let converged = converge(compose, self.project, self.options, None).await?;
            converged.stop_dependents().await?;
            monitor.attach().await
        };
        let prepared = interrupts.or(prepare.boxed_local()).await;
        let (containers, following) = prepared.ok_or_else(|| silent(INTERRUPTED))??;

        let session = async {
            let running = self.until_end(selected, &containers, wait, &monitor);
            let ended = interrupts.or(running.boxed_local()).await;
            if ended.is_none() {
                output::note("Stopping; press Ctrl-C again to kill the containers");
            }
            let has_failed = matches!(ended, Some(Err(_)));
            self.stop(selected, &monitor, has_failed, &mut interrupts)
                .await?;
            ended.ok_or_else(|| silent(INTERRUPTED))?
        };
        let cause = tokio::select! {
            cause = session.boxed_local() => cause?,
            error = following => return Err(error),
        };

        match self.exit_code(cause.as_ref(), &monitor.exits()) {
            0 => Ok(()),
            code => Err(silent(code)),
        }
    }

    /// Returns the services whose output is shown. Fails if a flag names an unknown service.
    fn shown(&self, selected: &Project) -> anyhow::Result<BTreeSet<String>> {
        let flags = self.flags;
        for name in flags.attach.iter().chain(&flags.exit_code_from) {
            selected.service(name)?;
        }
        for name in &flags.no_attach {
            self.project.service(name)?;
        }

        let mut shown = BTreeSet::from_iter(flags.attach.iter().cloned());
        for (name, service) in &selected.services {
            let is_wanted = flags.attach_dependencies || self.options.names(name);
            if flags.attach.is_empty() && is_wanted && service.attach != Some(false) {
                shown.insert(name.clone());
            }
        }
        shown.retain(|name| !flags.no_attach.contains(name));
        Ok(shown)
    }

    /// Starts the services, and waits until the named ones have exited. Returns early with an exit
    /// that ends the whole project.
    async fn until_end(
        &self,
        selected: &Project,
        containers: &[Container],
        wait: WaitFlags,
        monitor: &Monitor<'_>,
    ) -> anyhow::Result<Option<Exit>> {
        let run = async {
            start::all(self.compose, &selected.services, containers, wait).await?;
            if self.flags.watch {
                let names = &self.options.services;
                return watch::watch(self.compose, self.project, names)
                    .boxed_local()
                    .await;
            }
            monitor
                .until(&|now| !now.services().any(|name| self.options.names(name)))
                .await;
            Ok(())
        };
        let is_aborted = |now: &Activity| now.exits.iter().any(|exit| self.aborts(selected, exit));
        let result = tokio::select! {
            result = run => result,
            () = monitor.until(&is_aborted) => Ok(()),
        };
        result?;
        Ok(monitor
            .exits()
            .into_iter()
            .find(|exit| self.aborts(selected, exit)))
    }

    fn aborts(&self, selected: &Project, exit: &Exit) -> bool {
        let flags = self.flags;
        if flags.exit_code_from.as_ref() == Some(&exit.service) {
            return true;
        }
        if flags.abort_on_container_failure && !flags.abort_on_container_exit {
            return exit.code != 0;
        }

        // The successful end of a migration is the signal for other services to start.
        let is_awaited = selected
            .services
            .values()
            .filter_map(|other| other.depends_on.get(&exit.service))
            .any(|dependency| dependency.condition == Condition::CompletedSuccessfully);
        (flags.abort_on_container_exit || flags.exit_code_from.is_some())
            && (exit.code != 0 || !is_awaited)
    }

    fn exit_code(&self, cause: Option<&Exit>, exits: &[Exit]) -> i32 {
        let of_cause = cause.map_or(0, |exit| exit.code);
        let Some(service) = &self.flags.exit_code_from else {
            return of_cause;
        };
        // A service that has never run must not look successful.
        let own = exits.iter().find(|exit| exit.service == *service);
        own.map_or(of_cause.max(1), |exit| exit.code)
    }

    /// Stops the containers, and waits for the rest of their output. A signal kills them instead.
    async fn stop(
        &self,
        selected: &Project,
        monitor: &Monitor<'_>,
        has_failed: bool,
        interrupts: &mut Interrupts,
    ) -> anyhow::Result<()> {
        let compose = self.compose;
        let containers = interrupts.or(monitor.containers()).await;
        let mut containers = containers.ok_or_else(|| silent(INTERRUPTED))??;
        // A container that ran before this command may serve others. It outlasts a failed start,
        // and as a mere dependency also an interrupt.
        let is_meant = |one: &Container| !has_failed && self.options.names(&one.service);
        containers.retain(|one| is_meant(one) || !monitor.ran_before(&one.id));

        let stop = async {
            let all = containers.iter().collect();
            compose
                .take_down(
                    &selected.services,
                    all,
                    Teardown::Stop,
                    self.options.timeout,
                )
                .await?;
            monitor
                .until(&|now| containers.iter().all(|one| now.is_quiet(&one.id)))
                .await;
            Ok(())
        };
        if let Some(result) = interrupts.or(stop.boxed_local()).await {
            return result;
        }

        let kill = side_by_side(containers.iter().map(|one| compose.kill(one, None)));
        interrupts.or(kill).await.transpose()?;
        Err(silent(INTERRUPTED))
    }
}
