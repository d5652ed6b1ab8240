//! The `service` command: creates, changes and shows services.

mod create;
pub(crate) mod edit;
pub(crate) mod flags;
mod headings;
mod history;
mod list;
mod logs;
mod port_forward;
mod pretty;
pub(crate) mod progress;
mod rebalance;
mod references;
mod rollback;
mod routes;
mod run;
mod scale;
mod scan;
mod settings;
pub(crate) mod spec;
mod stats;
mod steer;
#[cfg(test)]
mod tests;
mod update;
mod why;

use clap::{Args, Subcommand};
use shoal_api_types::{
    Distribution, Document, ImagePlatform, NetworkSummary, Platform, Service, ServiceSpec,
};
use shoal_cli_client::context::Context;
use shoal_cli_client::credentials::AUTH_HEADER;
use shoal_cli_client::{Filters, escape};
use shoal_proto::object::rollout::Hold;
use shoal_render::exit::Failures;
use shoal_render::output;

use super::container::copy::CopyArgs;
use super::container::exec::ExecArgs;
use super::container::target::Kind;
use super::container::view::TopArgs;
use super::tasks::{self, TaskListFlags};
use flags::SpecFlags;
pub(crate) use list::ServiceListFlags;
pub(crate) use logs::LogFlags;

/// Manage Swarm services
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal service create --name web --replicas 3 -p 8080:80 nginx
  shoal service ps web")]
pub(crate) struct ServiceArgs {
    #[command(subcommand)]
    command: ServiceCommand,
}

#[derive(Debug, Subcommand)]
enum ServiceCommand {
    /// Copy files/folders between a task on any node and the local filesystem
    #[command(
        override_usage = "shoal service cp [OPTIONS] SERVICE[.SLOT]:SRC_PATH DEST_PATH|-
       shoal service cp [OPTIONS] SRC_PATH|- SERVICE[.SLOT]:DEST_PATH",
        mut_args = for_tasks,
        after_help = "Example:
  shoal service cp web.2:/etc/nginx/nginx.conf ."
    )]
    Cp(CopyArgs),
    #[command(mut_args = headings::assign)]
    Create(Box<create::CreateArgs>),
    /// Execute a command in a task on any node
    #[command(
        override_usage = "shoal service exec [OPTIONS] SERVICE[.SLOT] [--] COMMAND [ARG...]",
        mut_args = for_tasks,
        after_help = "Without a slot, the first running task is used. In a global service, the slot is a node.

Example:
  shoal service exec -it web.2 sh"
    )]
    Exec(ExecArgs),
    History(history::HistoryArgs),
    Inspect(InspectArgs),
    Logs(logs::LogsArgs),
    #[command(alias = "list")]
    Ls(list::ListArgs),
    Pause(steer::PauseArgs),
    PortForward(port_forward::PortForwardArgs),
    Promote(steer::PromoteArgs),
    Ps(PsArgs),
    Rebalance(rebalance::RebalanceArgs),
    Resume(steer::ResumeArgs),
    #[command(alias = "remove")]
    Rm(RmArgs),
    Rollback(rollback::RollbackArgs),
    Run(run::RunArgs),
    Scale(scale::ScaleArgs),
    Scan(scan::ScanArgs),
    Stats(stats::StatsArgs),
    /// Display the running processes of a task on any node
    #[command(
        override_usage = "shoal service top SERVICE[.SLOT] [PS OPTIONS]",
        mut_args = for_tasks,
        after_help = "Example:
  shoal service top web.2 -o pid,comm"
    )]
    Top(TopArgs),
    #[command(mut_args = headings::assign)]
    Update(Box<update::UpdateArgs>),
    Why(why::WhyArgs),
}

/// Rewrites the help of a container command's positional argument for tasks.
fn for_tasks(argument: clap::Arg) -> clap::Arg {
    const TASK: &str = "SERVICE[.SLOT]";
    match argument.get_id().as_str() {
        "command" => argument
            .value_name(TASK)
            .help("Task, then the command and its arguments"),
        "container" => argument.value_name(TASK).help("Task, then options for ps"),
        "source" => argument.help("SERVICE[.SLOT]:PATH, a local path, or - for STDIN"),
        "destination" => argument.help("SERVICE[.SLOT]:PATH, a local path, or - for STDOUT"),
        _ => argument,
    }
}

/// Display detailed information on one or more services
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal service inspect --pretty web")]
struct InspectArgs {
    /// Format output: json, or a Go template
    #[arg(short, long)]
    format: Option<String>,
    /// Print the information in a human-friendly format
    #[arg(long)]
    pretty: bool,
    /// Service names or IDs
    #[arg(required = true, value_name = "SERVICE")]
    services: Vec<String>,
}

/// List the tasks of one or more services
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal service ps web
  shoal service ps --no-trunc --filter desired-state=running web")]
struct PsArgs {
    #[command(flatten)]
    flags: TaskListFlags,
    /// Service names or IDs
    #[arg(required = true, value_name = "SERVICE")]
    services: Vec<String>,
}

/// Remove one or more services
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal service rm web")]
struct RmArgs {
    /// Service names or IDs
    #[arg(required = true, value_name = "SERVICE")]
    services: Vec<String>,
}

impl ServiceArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        match self.command {
            ServiceCommand::Cp(args) => args.run_in(context, Kind::Task).await,
            ServiceCommand::Create(args) => args.run(context).await,
            ServiceCommand::Exec(args) => args.run_in(context, Kind::Task).await,
            ServiceCommand::History(args) => args.run(context).await,
            ServiceCommand::Inspect(args) => args.run(context).await,
            ServiceCommand::Logs(args) => args.run(context).await,
            ServiceCommand::Ls(args) => args.run(context).await,
            ServiceCommand::Pause(args) => args.run(context).await,
            ServiceCommand::PortForward(args) => args.run(context).await,
            ServiceCommand::Promote(args) => args.run(context).await,
            ServiceCommand::Ps(args) => args.run(context).await,
            ServiceCommand::Rebalance(args) => args.run(context).await,
            ServiceCommand::Resume(args) => args.run(context).await,
            ServiceCommand::Rm(args) => args.run(context).await,
            ServiceCommand::Rollback(args) => args.run(context).await,
            ServiceCommand::Run(args) => args.run(context).await,
            ServiceCommand::Scale(args) => args.run(context).await,
            ServiceCommand::Stats(args) => args.run(context).await,
            ServiceCommand::Top(args) => args.run_in(context, Kind::Task).await,
            ServiceCommand::Update(args) => args.run(context).await,
            ServiceCommand::Scan(args) => args.run(context).await,
            ServiceCommand::Why(args) => args.run(context).await,
        }
    }
}

/// Returns the header with the credentials for the registry of a service's image if the flags ask
/// for it.
async fn registry_auth(context: &Context, flags: &SpecFlags, body: &ServiceSpec) -> Option<String> {
    if !flags.with_registry_auth {
        return None;
    }

    let image = body.task_template.image();
    let login = context.logins.for_image(image).await;
    output::warnings(login.warning().as_slice());
    // Without the header, the service keeps the credentials that it has.
    login.is_known().then(|| login.header())
}

/// Adds the digest and the platforms that the registry has for a service's image, so that all tasks run the same
/// image. Warns if the registry does not tell it.
async fn pin_image(context: &Context, flags: &SpecFlags, body: &mut ServiceSpec) {
    if flags.no_resolve_image {
        set_platforms(body, &Distribution::default());
    } else if let Some(warning) = resolve_image(context, body).await {
        output::note(warning);
    }
}

/// Looks up the digest and the platforms of a service's image. Returns a warning if that fails.
async fn resolve_image(context: &Context, body: &mut ServiceSpec) -> Option<String> {
    let image = body.task_template.image().to_owned();
    // The platforms of an earlier image must not stay if the lookup fails.
    set_platforms(body, &Distribution::default());
    if image.contains('@') {
        return None;
    }

    let login = context.logins.for_image(&image).await;
    let found = context
        .client
        .get(format!("/distribution/{}/json", escape(&image)))
        .query("cluster-tags", 1)
        .header(AUTH_HEADER, login.header())
        .decode::<Distribution>()
        .await;
    match found {
        Ok(found) => {
            // An image that is in no registry has no digest.
            let digest = &found.descriptor.digest;
            if !digest.is_empty() {
                body.container_mut().image = format!("{image}@{digest}");
            }
            set_platforms(body, &found);
            None
        }
        Err(_) => Some(format!(
            "image {image} could not be accessed on a registry to record\nits digest. Each node will \
             access {image} independently,\npossibly leading to different nodes running \
             different\nversions of the image.\n"
        )),
    }
}

/// Limits a service to the platforms that its image has, instead of those of an earlier image.
fn set_platforms(body: &mut ServiceSpec, found: &Distribution) {
    let platform = |platform: &ImagePlatform| {
        // As with docker, `arm` fits all nodes, because they report names such as `armv7l`.
        let architecture = Some(platform.architecture.as_str()).filter(|name| *name != "arm");
        Platform {
            architecture: architecture.unwrap_or_default().to_owned(),
            os: platform.os.clone(),
        }
    };
    spec::edit(&mut body.task_template.placement, |placement| {
        placement.platforms = found.platforms.iter().map(platform).collect();
    });
}

impl InspectArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        let mut failures = Failures::default();
        let mut services = Vec::new();
        for name in &self.services {
            let request = context
                .client
                .get(format!("/services/{}", escape(name)))
                .query("insertDefaults", "true");
            services.extend(failures.keep(request.json().await));
        }
        if self.pretty || self.format.as_deref() == Some("pretty") {
            for service in services {
                let service = Document::<Service>::new(service)?;
                let mut networks = Vec::new();
                for id in pretty::networks(&service) {
                    // Show the id instead of the name if the network was removed or this node
                    // cannot read it.
                    let request = context.client.get(format!("/networks/{}", escape(id)));
                    let network = request.decode::<NetworkSummary>().await;
                    networks.push(network.map_or_else(|_| id.to_owned(), |found| found.name));
                }
                output::text(pretty::show(&service, &networks)?)?;
            }
        } else {
            output::inspected(self.format.as_deref(), &services)?;
        }
        failures.finish()
    }
}

impl PsArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        let mut filters = Filters::parse(&self.flags.filter)?;
        let mut failures = Failures::default();
        let mut found = false;
        let mut notes = Vec::new();
        for name in &self.services {
            if let Some(service) = failures.keep(context.service(name).await) {
                filters.add("service", &service.id);
                found = true;
                // The list alone does not tell why some tasks have another version.
                let update = service.update_status.iter();
                let waiting = update.filter(|update| update.hold == Some(Hold::Canary));
                notes.extend(waiting.map(|update| format!("{name}: {}", update.message)));
            }
        }
        if found {
            tasks::print(context, &self.flags, &filters).await?;
        }
        notes.iter().for_each(output::note);
        failures.finish()
    }
}

impl RmArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        let mut failures = Failures::default();
        for name in &self.services {
            if failures
                .keep(
                    context
                        .client
                        .delete(format!("/services/{}", escape(name)))
                        .done()
                        .await,
                )
                .is_some()
            {
                output::line(name)?;
            }
        }
        failures.finish()
    }
}
