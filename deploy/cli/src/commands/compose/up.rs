//! The commands `compose up`, `compose create` and `compose scale`.

use anyhow::ensure;
use clap::Args;
use futures::FutureExt as _;
use shoal_compose::machine::Recreate;

use super::converge::{self, Options, converge};
use super::foreground::{Foreground, ForegroundFlags};
use super::start::WaitFlags;
use super::{Compose, images};

// The arguments that `up` and `create` share.
#[derive(Debug, Args)]
struct CreateFlags {
    #[command(flatten)]
    images: images::Flags,
    /// Recreate containers even if their configuration and image have not changed
    #[arg(long)]
    force_recreate: bool,
    /// Keep existing containers even if their configuration or image has changed
    #[arg(long)]
    no_recreate: bool,
    /// Remove the containers of services that are not in the files
    #[arg(long)]
    remove_orphans: bool,
    /// Number of replicas of a service, instead of the number in the files
    #[arg(long, value_name = "SERVICE=N", value_parser = replicas)]
    scale: Vec<(String, u64)>,
    /// Accepted for scripts that were written for docker; Shoal asks no question here
    #[arg(short = 'y', long = "yes", hide = true)]
    _yes: bool,
    /// Services, with their dependencies (default: all)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

fn replicas(text: &str) -> Result<(String, u64), &'static str> {
    let expected = "expected SERVICE=NUMBER, for example web=3";
    let (service, count) = text.split_once('=').ok_or(expected)?;
    Ok((service.to_owned(), count.parse().map_err(|_| expected)?))
}

impl CreateFlags {
    /// Returns the policy for containers whose replacement the flag `name` may force.
    fn policy(&self, name: &str, is_forced: bool) -> anyhow::Result<Recreate> {
        if self.no_recreate {
            ensure!(!is_forced, "{name} cannot be combined with --no-recreate");
            return Ok(Recreate::Never);
        }
        Ok(if is_forced {
            Recreate::Always
        } else {
            Recreate::Changed
        })
    }

    fn options(&self) -> anyhow::Result<Options> {
        Ok(Options {
            services: self.services.clone(),
            images: self.images.clone(),
            recreate: self.policy("--force-recreate", self.force_recreate)?,
            recreate_deps: self.policy("--always-recreate-deps", false)?,
            remove_orphans: self.remove_orphans,
            scale: self.scale.iter().cloned().collect(),
            ..Options::default()
        })
    }
}

/// Create and start the containers of services
#[derive(Debug, Args)]
#[command(
    after_help = "Unchanged containers keep running. Changed ones are replaced, and keep their volumes.

Examples:
  shoal compose up
  shoal compose up --build --wait web"
)]
pub(crate) struct UpArgs {
    /// Run the containers in the background
    #[arg(short, long)]
    detach: bool,
    #[command(flatten)]
    wait: WaitFlags,
    #[command(flatten)]
    create: CreateFlags,
    /// Also recreate the dependencies of the named services
    #[arg(long)]
    always_recreate_deps: bool,
    /// Recreate the containers with new anonymous volumes
    #[arg(short = 'V', long)]
    renew_anon_volumes: bool,
    /// Leave the dependencies of the named services as they are
    #[arg(long)]
    no_deps: bool,
    /// Create the containers without starting them
    #[arg(long)]
    no_start: bool,
    /// Seconds to wait before killing a container (default: its stop_grace_period)
    #[arg(short, long, value_name = "SECONDS")]
    timeout: Option<i64>,
    #[command(flatten)]
    foreground: ForegroundFlags,
}

impl UpArgs {
    fn options(&self) -> anyhow::Result<Options> {
        let create = &self.create;
        let mut options = Options {
            no_deps: self.no_deps,
            recreate_deps: create.policy("--always-recreate-deps", self.always_recreate_deps)?,
            renew_volumes: self.renew_anon_volumes,
            timeout: self.timeout,
            ..create.options()?
        };
        if self.renew_anon_volumes {
            options.recreate = create.policy("--renew-anon-volumes", true)?;
        }
        Ok(options)
    }

    pub(super) async fn run(self, compose: &Compose<'_>) -> anyhow::Result<()> {
        let options = &self.options()?;
        let project = &compose.project(&options.services)?;
        ensure!(
            !project.services.is_empty(),
            "no service is enabled: name a service or a profile"
        );
        if !(self.detach || self.wait.wait || self.no_start) {
            let flags = &self.foreground;
            let foreground = Foreground {
                compose,
                project,
                options,
                flags,
            };
            return foreground.run(self.wait).boxed_local().await;
        }

        self.foreground.refuse_in_background()?;
        let converged = converge(compose, project, options, None).await?;
        if !self.no_start {
            converged.start(self.wait).await?;
        }
        Ok(())
    }
}

/// Create the containers of services without starting them
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal compose create --build")]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    flags: CreateFlags,
}

impl CreateArgs {
    pub(super) async fn run(self, compose: &Compose<'_>) -> anyhow::Result<()> {
        let options = self.flags.options()?;
        let project = compose.project(&options.services)?;
        converge(compose, &project, &options, None).await.map(drop)
    }
}

/// Set the number of replicas of services, until the next "up"
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal compose scale web=3 worker=0")]
pub(crate) struct ScaleArgs {
    /// Leave the dependencies of the services as they are
    #[arg(long)]
    no_deps: bool,
    /// Services with their numbers of replicas
    #[arg(required = true, value_name = "SERVICE=N", value_parser = replicas)]
    scale: Vec<(String, u64)>,
}

impl ScaleArgs {
    pub(super) async fn run(self, compose: &Compose<'_>) -> anyhow::Result<()> {
        let options = Options {
            services: self.scale.iter().map(|(name, _)| name.clone()).collect(),
            no_deps: self.no_deps,
            scale: self.scale.into_iter().collect(),
            ..Options::default()
        };
        converge::up(compose, &compose.project(&options.services)?, &options).await
    }
}
