//! `compose run`: one more container of a service, for a single command.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Error, anyhow, bail};
use clap::Args;
use futures::FutureExt as _;
use serde_json::{Value, json};
use shoal_build_client::request::new_id;
use shoal_cli_client::context::Context;
use shoal_cli_client::look::set;
use shoal_compose::machine::TARGET;
use shoal_compose::model::{Mount, MountType, Port, Service, Volume};
use shoal_compose::{Project, Skip};
use shoal_render::{output, terminal};

use super::access::ProcessFlags;
use super::{Compose, converge, create, hooks, images};
use crate::commands::attach::SignalProxy;
use crate::commands::container::body::Attached;
use crate::commands::container::run::Launch;
use crate::commands::project;
use crate::parse::{pair, port, volume, words};

/// Run a command in a new container of a service
#[derive(Debug, Args)]
#[command(
    override_usage = "shoal compose run [OPTIONS] SERVICE [COMMAND] [ARG...]",
    after_help = "Example:
  shoal compose run --rm web ./manage.py migrate"
)]
pub(super) struct RunArgs {
    #[command(flatten)]
    process: ProcessFlags,
    #[command(flatten)]
    images: images::Flags,
    /// Add Linux capabilities
    #[arg(long, value_name = "NAME")]
    cap_add: Vec<String>,
    /// Drop Linux capabilities
    #[arg(long, value_name = "NAME")]
    cap_drop: Vec<String>,
    /// Override the entry point
    #[arg(long, value_name = "COMMAND")]
    entrypoint: Option<String>,
    /// Read environment variables from a file, as 'shoal run --env-file' does
    #[arg(long, value_name = "FILE")]
    env_from_file: Vec<PathBuf>,
    /// Add or override a label
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = pair::check)]
    label: Vec<String>,
    /// Name of the container
    #[arg(long)]
    name: Option<String>,
    /// Do not start the services that this one depends on
    #[arg(long)]
    no_deps: bool,
    /// Publish a port of the container
    #[arg(short, long, value_name = "[HOST_PORT:]PORT")]
    publish: Vec<String>,
    /// Print only errors and the output of the command
    #[arg(short, long)]
    pub(super) quiet: bool,
    /// Remove the containers of services that are not in the files
    #[arg(long)]
    remove_orphans: bool,
    /// Remove the container when it exits
    #[arg(long)]
    rm: bool,
    /// Publish the ports of the service
    #[arg(short = 'P', long)]
    service_ports: bool,
    /// Answer to the service's names on its networks
    #[arg(long)]
    use_aliases: bool,
    /// Mount a volume or a path
    #[arg(short, long, value_name = "[SOURCE:]TARGET[:OPTIONS]")]
    volume: Vec<String>,
    /// Service, then the command and its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "SERVICE")]
    command: Vec<String>,
}

impl RunArgs {
    pub(super) async fn run(mut self, compose: &Compose<'_>) -> anyhow::Result<()> {
        let service = self.command.remove(0);
        let mut loading = compose.flags.options()?;
        loading.services = vec![service.clone()];
        // `--volume` may name a volume that no service uses.
        loading.skip.push(Skip::Pruning);

        let mut project = project::load(&loading)?;
        self.process.resolve(&project);
        self.change_project(&mut project, &service)?;
        project.prune();
        project::warn(&TARGET.check(&project)?);
        let launch = self.launch(compose.context)?;

        let options = converge::Options {
            no_deps: self.no_deps,
            images: self.images.clone(),
            remove_orphans: self.remove_orphans,
            ..converge::Options::default()
        };
        let prepared = converge::prepare_run(compose, &project, &service, &options);
        let mut body = prepared.boxed_local().await?;
        self.change_request(&mut body, &launch);

        let generated = || format!("{}-{service}-run-{:.12}", project.name, new_id());
        let name = self.name.clone().unwrap_or_else(generated);
        let proxy = (!self.process.detach)
            .then(SignalProxy::install)
            .transpose()?;
        let id = create::container(compose, &project, &service, &name, body).await?;

        let hooks = post_start(compose.context, &id, project.service(&service)?);
        if self.process.detach {
            launch.start(compose.context, &id).await?;
            hooks.await;
            return output::line(id);
        }
        let foreground = launch.start_attached(compose.context, &id, proxy).await?;
        tokio::select! {
            result = foreground => result,
            result = hooks.then(|()| std::future::pending()) => result,
        }
    }

    fn launch(&self, context: &Context) -> anyhow::Result<Launch> {
        let keys = context.logins.detach_keys(None);
        let is_attached = !self.process.detach;
        Ok(Launch {
            attached: Attached {
                stdin: is_attached && self.process.is_interactive(),
                stdout: is_attached,
                stderr: is_attached,
            },
            tty: self.process.has_tty(),
            removes: self.rm,
            detach_keys: terminal::detach_keys(keys.as_deref()).map_err(Error::msg)?,
            keys,
        })
    }

    /// Applies the flags that correspond to keys of the service.
    fn change_project(&self, project: &mut Project, name: &str) -> anyhow::Result<()> {
        let mut service = project.service(name)?.clone();
        self.change_process(&mut service)?;
        service.labels.extend(pair::labels(&self.label));
        service.restart = None;
        service.deploy.restart_policy = None;

        // The replicas of the service may hold its ports.
        if !self.service_ports {
            service.ports.clear();
        }
        for flag in &self.publish {
            for mapping in port::mappings(flag).map_err(Error::msg)? {
                service.ports.push(Port {
                    host_ip: Some(mapping.host_ip),
                    published: Some(mapping.host_port),
                    target: mapping.container_port,
                    protocol: mapping.protocol,
                    ..Port::default()
                });
            }
        }

        for flag in &self.volume {
            let mount = mount(flag)?;
            if let (MountType::Volume, Some(key)) = (mount.r#type, &mount.source) {
                let external = Volume {
                    name: key.clone(),
                    external: true,
                    ..Volume::default()
                };
                project.volumes.entry(key.clone()).or_insert(external);
            }
            service
                .volumes
                .retain(|other| Path::new(&other.target) != Path::new(&mount.target));
            service.volumes.push(mount);
        }
        project.services.insert(name.to_owned(), service);
        Ok(())
    }

    fn change_process(&self, service: &mut Service) -> anyhow::Result<()> {
        if let Some(text) = &self.entrypoint {
            let words = words::words(text).map_err(|why| anyhow!("invalid --entrypoint: {why}"))?;
            service.entrypoint = Some(words);
        }
        // The service's command consists of arguments for its own entry point.
        if self.entrypoint.is_some() || !self.command.is_empty() {
            service.command = Some(self.command.clone());
        }

        for entry in pair::environment(&self.process.env, &self.env_from_file)? {
            let (name, value) = pair::split(&entry);
            service
                .environment
                .insert(name, entry.contains('=').then_some(value));
        }
        service.user = self.process.user.clone().or(service.user.take());
        service.working_dir = self.process.workdir.clone().or(service.working_dir.take());
        service.stdin_open = self.process.is_interactive();
        service.tty = self.process.has_tty();

        service.cap_add.retain(|name| !self.cap_drop.contains(name));
        service.cap_drop.retain(|name| !self.cap_add.contains(name));
        service.cap_add.extend_from_slice(&self.cap_add);
        service.cap_drop.extend_from_slice(&self.cap_drop);
        Ok(())
    }

    /// Applies the flags for which a service has no keys.
    fn change_request(&self, body: &mut Value, launch: &Launch) {
        set(body, "AttachStdin", launch.attached.stdin);
        set(body, "StdinOnce", launch.attached.stdin);
        set(body, "HostConfig.AutoRemove", self.rm);
        if let Some((rows, columns)) = terminal::size().filter(|_| launch.tty) {
            set(body, "HostConfig.ConsoleSize", vec![rows, columns]);
        }

        // With the service's name, the container would get a share of the service's requests.
        let endpoints = body.pointer_mut("/NetworkingConfig/EndpointsConfig");
        if let (false, Some(Value::Object(endpoints))) = (self.use_aliases, endpoints) {
            for endpoint in endpoints.values_mut() {
                set(endpoint, "Aliases", json!([]));
            }
        }
    }
}

/// Parses a `--volume` flag.
fn mount(flag: &str) -> anyhow::Result<Mount> {
    let mut mount = Mount {
        r#type: MountType::Volume,
        ..Mount::default()
    };
    let bind = match volume::volume(flag).map_err(Error::msg)? {
        volume::Volume::Anonymous(target) => return Ok(Mount { target, ..mount }),
        volume::Volume::Bind(bind) => bind,
    };

    let (source, rest) = bind.split_once(':').context("--volume needs a target")?;
    let (target, options) = rest.split_once(':').unwrap_or((rest, ""));
    mount.source = Some(source.to_owned());
    target.clone_into(&mut mount.target);
    if source.starts_with('/') {
        mount.r#type = MountType::Bind;
        mount.bind.create_host_path = true;
    }

    for option in options.split_terminator(',') {
        match option {
            "ro" => mount.read_only = true,
            "nocopy" => mount.volume.nocopy = true,
            "z" | "Z" => mount.bind.selinux = Some(option.to_owned()),
            "private" | "rprivate" | "shared" | "rshared" | "slave" | "rslave" => {
                mount.bind.propagation = Some(option.to_owned());
            }
            "rw" | "cached" | "consistent" | "delegated" => {}
            _ => bail!("invalid --volume {flag:?}: unknown option {option:?}"),
        }
    }
    Ok(mount)
}

/// Runs the hooks of a service. A short command may exit before them, so a failure only warns.
async fn post_start(context: &Context, id: &str, service: &Service) {
    for hook in &service.post_start {
        if let Err(error) = hooks::run(context, id, hook).await {
            return output::note(format!("WARNING: post_start failed: {error:#}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches as _};

    use super::*;

    const FILE: &str = "
services:
  web: {image: x, command: serve, ports: ['80:80'], restart: always, volumes: ['data:/data']}
volumes: {data: {}}
";

    fn changed(line: &str) -> anyhow::Result<Project> {
        let command = crate::parse::flags::adapt(RunArgs::augment_args(Command::new("run")));
        let mut args = RunArgs::from_arg_matches(&command.try_get_matches_from(line.split(' '))?)?;
        let service = args.command.remove(0);
        let mut project = Project::from_text("p", FILE)?;
        args.change_project(&mut project, &service)?;
        Ok(project)
    }

    #[test]
    fn the_container_has_no_ports_and_does_not_restart() {
        let web = &changed("run -it web ls -l").unwrap().services["web"];
        assert_eq!(web.command.as_deref().unwrap(), ["ls", "-l"]);
        assert!(web.ports.is_empty() && web.restart.is_none());

        let web = &changed("run -P -p 81:81 web").unwrap().services["web"];
        assert_eq!(web.command.as_deref().unwrap(), ["serve"]);
        assert_eq!(web.ports.len(), 2);
    }

    #[test]
    fn another_entry_point_drops_the_command() {
        let web = &changed("run --entrypoint sh web").unwrap().services["web"];
        assert_eq!(web.command, Some(Vec::new()));
    }

    #[test]
    fn a_volume_replaces_the_mount_at_its_target() {
        let project = changed("run -v other:/data -v data:/old:ro web").unwrap();
        let mounts = project.services["web"].volumes.iter();
        let name = |mount: &Mount| {
            project.volumes[mount.source.as_ref().unwrap()]
                .name
                .as_str()
        };
        let mounts = Vec::from_iter(mounts.map(|mount| (name(mount), mount.read_only)));
        assert_eq!(mounts, [("other", false), ("p_data", true)]);
        assert!(changed("run -v data:/old:fast web").is_err());
    }
}
