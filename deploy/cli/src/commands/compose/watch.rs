//! `compose watch` and `up --watch`: applies the rules of `develop.watch` when files change.
//!
//! ## Design notes
//! The kernel's events only wake the loop. It then lists the files and compares them with the last
//! list. So renamed folders, lost events and changes during a build need no special handling.

mod notifier;
mod sync;
mod tree;

use anyhow::{Context as _, ensure};
use clap::Args;
use futures::FutureExt as _;
use shoal_compose::Project;
use shoal_compose::machine::Container;
use shoal_compose::model::{Watch, WatchAction};
use shoal_render::output;

use super::order::side_by_side;
use super::scope::{of_project, replicas_of};
use super::{Compose, converge, hooks, images, namesakes};
use crate::parse::flags::Switch as _;
use notifier::Notifier;
use tree::{Changes, Snapshot, Tree};

/// Start services, and update them when their files change
#[derive(Debug, Default, Args)]
#[command(
    after_help = "The key develop.watch of a service names the files and the actions.

Example:
  shoal compose watch web"
)]
pub(super) struct WatchArgs {
    /// Do not build and start the services first
    #[arg(long)]
    no_up: bool,
    /// Remove the project's images without a name after a rebuild (default: true)
    #[arg(long, true_or_false())]
    prune: Option<bool>,
    /// Do not show the steps of builds
    #[arg(long)]
    quiet: bool,
    /// Services (default: all)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

impl WatchArgs {
    pub(super) async fn run(self, compose: &Compose<'_>) -> anyhow::Result<()> {
        let project = &compose.project(&self.services)?;
        Watcher {
            compose,
            project,
            args: self,
        }
        .run()
        .await
    }
}

/// Watches the files of services that already run. Returns only with an error.
pub(super) async fn watch(
    compose: &Compose<'_>,
    project: &Project,
    services: &[String],
) -> anyhow::Result<()> {
    let args = WatchArgs {
        no_up: true,
        services: services.to_vec(),
        ..WatchArgs::default()
    };
    Watcher {
        compose,
        project,
        args,
    }
    .run()
    .await
}

/// One entry of `develop.watch`, with the state of its files.
struct Rule<'a> {
    service: &'a str,
    watch: &'a Watch,
    tree: Tree,
    /// The files at the last scan.
    seen: Snapshot,
    /// The files at the last successful copy. A failed copy is repeated with the next change.
    copied: Snapshot,
    /// Whether the action must run.
    is_due: bool,
}

impl Rule<'_> {
    fn copies(&self) -> bool {
        !matches!(
            self.watch.action,
            WatchAction::Rebuild | WatchAction::Restart
        )
    }

    fn scan(&mut self, notifier: &Notifier) -> anyhow::Result<()> {
        let now = self.tree.scan(&|folder| notifier.add(folder))?;
        self.is_due = now != self.seen;
        self.seen = now;
        Ok(())
    }

    /// With `initial_sync`, a new container gets all files.
    fn request_initial_sync(&mut self) {
        if self.watch.initial_sync && self.copies() {
            self.copied.retain(|path, _| !self.seen.contains_key(path));
            self.is_due = true;
        }
    }
}

struct Watcher<'a> {
    compose: &'a Compose<'a>,
    project: &'a Project,
    args: WatchArgs,
}

impl<'a> Watcher<'a> {
    async fn run(self) -> anyhow::Result<()> {
        // The first scan comes before the build, so that an edit during the build is not lost.
        let notifier = Notifier::new().context("cannot watch files")?;
        let mut rules = self.rules(&notifier)?;
        if self.args.no_up {
            namesakes::check(self.compose, self.project).await?;
        } else {
            self.up(self.args.services.clone(), false).await?;
        }
        self.compose
            .report("Project", &self.project.name, "Watching");

        loop {
            let services = rules.chunk_by_mut(|one, other| one.service == other.service);
            for rules in services.filter(|rules| rules.iter().any(|rule| rule.is_due)) {
                // The next edit may mend a failed build or command.
                let service = rules[0].service;
                if let Err(error) = self.update(service, rules).boxed_local().await {
                    output::note(format!("WARNING: cannot update {service}: {error:#}"));
                }
            }

            notifier.changed().await.context("cannot watch files")?;
            for rule in &mut rules {
                rule.scan(&notifier)?;
            }
        }
    }

    fn rules(&self, notifier: &Notifier) -> anyhow::Result<Vec<Rule<'a>>> {
        let named = &self.args.services;
        let services = self.project.services.iter();
        let mut rules = Vec::new();
        for (name, service) in services.filter(|(name, _)| named.is_empty() || named.contains(name))
        {
            for (index, watch) in service.develop.watch.iter().enumerate() {
                let index = index.to_string();
                let path = ["services", name, "develop", "watch", &index];
                let invalid = |why: &str| self.project.diagnostic(&path, why);
                ensure!(
                    watch.action != WatchAction::Rebuild || service.build.is_some(),
                    invalid("the action rebuild needs the key build")
                );
                ensure!(
                    (watch.action == WatchAction::SyncExec) == watch.exec.is_some(),
                    invalid("the action sync+exec and the key exec need each other")
                );

                let tree = Tree::new(watch, service.build.as_ref());
                let tree = tree.map_err(|error| invalid(&format!("{error:#}")))?;
                let seen = tree.scan(&|folder| notifier.add(folder))?;
                let mut rule = Rule {
                    service: name,
                    watch,
                    tree,
                    copied: seen.clone(),
                    seen,
                    is_due: false,
                };
                rule.request_initial_sync();
                rules.push(rule);
            }
        }
        ensure!(
            !rules.is_empty(),
            "no selected service has the key develop.watch"
        );
        Ok(rules)
    }

    async fn up(&self, services: Vec<String>, no_deps: bool) -> anyhow::Result<()> {
        let images = images::Flags {
            build: true,
            quiet_build: self.args.quiet,
            ..images::Flags::default()
        };
        let mut options = converge::Options {
            services,
            no_deps,
            images,
            ..converge::Options::default()
        };
        // A rebuild keeps the number of replicas, which `--scale` may have set.
        if no_deps {
            let containers = self.compose.containers(&self.project.name).await?;
            for service in &options.services {
                let count = replicas_of(&containers, service).len() as u64;
                options
                    .scale
                    .extend((count > 0).then(|| (service.clone(), count)));
            }
        }
        converge::up(self.compose, self.project, &options)
            .boxed_local()
            .await
    }

    /// Runs the due actions of one service: first a rebuild, then copies, a restart and commands.
    async fn update(&self, name: &str, rules: &mut [Rule<'_>]) -> anyhow::Result<()> {
        let compose = self.compose;
        if is_due(rules, WatchAction::Rebuild) {
            self.rebuild(name).await?;
            rules.iter_mut().for_each(Rule::request_initial_sync);
        }

        let containers = compose.containers(&self.project.name).await?;
        let replicas = replicas_of(&containers, name);
        ensure!(!replicas.is_empty(), "the service has no container");
        for rule in rules
            .iter_mut()
            .filter(|rule| rule.copies() && rule.copied != rule.seen)
        {
            match side_by_side(replicas.iter().map(|one| self.copy(rule, one))).await {
                Ok(()) => rule.copied.clone_from(&rule.seen),
                // No file can be removed in a container that has crashed, but it needs its restart.
                Err(error) => output::note(format!("WARNING: cannot sync {name}: {error:#}")),
            }
        }

        if is_due(rules, WatchAction::Restart) || is_due(rules, WatchAction::SyncRestart) {
            let service = self.project.service(name)?;
            side_by_side(
                replicas
                    .iter()
                    .map(|one| compose.restart(one, service, None)),
            )
            .await?;
        }
        let due = rules.iter().filter(|rule| rule.is_due);
        for hook in due.filter_map(|rule| rule.watch.exec.as_ref()) {
            side_by_side(
                replicas
                    .iter()
                    .map(|one| hooks::run(compose.context, &one.id, hook)),
            )
            .await?;
        }
        Ok(())
    }

    async fn rebuild(&self, service: &str) -> anyhow::Result<()> {
        self.compose.report("Service", service, "Rebuilding");
        self.up(vec![service.to_owned()], true).await?;

        if self.args.prune.unwrap_or(true) {
            let filters = of_project(&self.project.name).with("dangling", "true");
            let request = self.compose.context.client.post("/images/prune");
            if let Err(error) = request.filters(&filters).done().await {
                output::note(format!("WARNING: cannot remove old images: {error:#}"));
            }
        }
        Ok(())
    }

    async fn copy(&self, rule: &Rule<'_>, container: &Container) -> anyhow::Result<()> {
        let changes = Changes::between(&rule.copied, &rule.seen);
        let plan = sync::Plan::new(rule.watch, &changes, container);
        let state = if plan.meets_bind {
            "Synced, except for its bind mounts"
        } else {
            "Synced"
        };

        plan.apply(self.compose.context, rule.watch, &container.id)
            .await?;
        self.compose.report("Container", &container.name, state);
        Ok(())
    }
}

fn is_due(rules: &[Rule<'_>], action: WatchAction) -> bool {
    rules
        .iter()
        .any(|rule| rule.is_due && rule.watch.action == action)
}
