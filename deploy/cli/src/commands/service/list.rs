//! The `service ls` command.

use clap::Args;
use serde_json::json;
use shoal_api_types::{PortConfig, Service, ServiceSpec, ServiceStatus};
use shoal_cli_client::Filters;
use shoal_cli_client::context::Context;
use shoal_proto::extension::ports::{PUBLISH_ON, PublishOn};
use shoal_render::human::short_id;
use shoal_render::listing::{Listing, Row, row, with_labels};
use shoal_render::order::natural;

use super::routes;

const LISTING: Listing = Listing {
    headers: &[
        ("ID", "ID"),
        ("Name", "NAME"),
        ("Mode", "MODE"),
        ("Replicas", "REPLICAS"),
        ("Image", "IMAGE"),
        ("Ports", "PORTS"),
        ("Labels", "LABELS"),
    ],
    table: "{{.ID}}\t{{.Name}}\t{{.Mode}}\t{{.Replicas}}\t{{.Image}}\t{{.Ports}}",
    quiet: "{{.ID}}",
};

/// List services
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal service ls --filter mode=global --format '{{.Name}}: {{.Replicas}}'")]
pub(super) struct ListArgs {
    #[command(flatten)]
    flags: ServiceListFlags,
}

#[derive(Debug, Args)]
pub(crate) struct ServiceListFlags {
    /// Filter output (e.g., name=web)
    #[arg(short, long, value_name = "NAME=VALUE")]
    pub(crate) filter: Vec<String>,
    /// Format output: table, json, or a Go template
    #[arg(long)]
    format: Option<String>,
    /// Only display IDs
    #[arg(short, long)]
    quiet: bool,
}

impl ListArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let filters = Filters::parse(&self.flags.filter)?;
        self.flags.print(context, &filters).await
    }
}

impl ServiceListFlags {
    pub(crate) async fn print(&self, context: &Context, filters: &Filters) -> anyhow::Result<()> {
        let mut services: Vec<Service> = context
            .client
            .get("/services")
            .query("status", "true")
            .filters(filters)
            .decode()
            .await?;
        if services
            .iter()
            .any(|service| service.service_status.is_none())
        {
            count_tasks(context, &mut services).await?;
        }

        services.sort_by_cached_key(|service| natural(&service.spec.name));
        LISTING.print(
            self.format.as_deref(),
            self.quiet,
            services.iter().map(service_row).collect(),
        )
    }
}

/// Counts the tasks of each service and adds the missing field `ServiceStatus`. API versions before
/// 1.41 do not have this field.
async fn count_tasks(context: &Context, services: &mut [Service]) -> anyhow::Result<()> {
    let tasks = crate::commands::tasks::fetch(context, &Filters::default()).await?;
    let mut down = context.nodes().await?;
    down.retain(|node| node.status.state == "down");
    for service in services {
        let mut status = ServiceStatus::default();
        for task in &tasks {
            if task.service_id == service.id && task.desired_state != "shutdown" {
                let is_lost = down.iter().any(|node| node.id == task.node_id);
                status.desired_tasks += 1;
                status.running_tasks += u64::from(task.status.state == "running" && !is_lost);
            }
        }
        status.desired_tasks = service.spec.mode.replicas().unwrap_or(status.desired_tasks);
        service.service_status = Some(status);
    }

    Ok(())
}

fn service_row(service: &Service) -> Row {
    let spec = &service.spec;
    let image = spec.task_template.image();
    let row = row([
        ("ID", short_id(&service.id).to_owned()),
        ("Name", spec.name.clone()),
        ("Mode", mode(spec).to_owned()),
        ("Replicas", replicas(service)),
        ("Image", image.split('@').next().unwrap_or(image).to_owned()),
        ("Ports", ports(service)),
    ]);
    with_labels(row, &json!(spec.labels))
}

/// Returns the name of the service mode, as docker prints it.
pub(super) fn mode(spec: &ServiceSpec) -> &'static str {
    if spec.mode.global.is_some() {
        "global"
    } else if spec.mode.replicated_job.is_some() {
        "replicated job"
    } else if spec.mode.global_job.is_some() {
        "global job"
    } else {
        "replicated"
    }
}

fn replicas(service: &Service) -> String {
    let status = service.service_status.unwrap_or_default();
    let base = format!("{}/{}", status.running_tasks, status.desired_tasks);
    let mode = &service.spec.mode;
    let job_status = service.job_status.as_ref();
    let trouble = job_status.and_then(|job| job.trouble.as_ref());
    let fault = trouble.map_or(String::new(), |trouble| format!(", {}", trouble.fault));
    if let Some(job) = &mode.replicated_job {
        let all = job.total_completions.unwrap_or(0);
        return format!("{base} ({}/{all} completed{fault})", status.completed_tasks);
    }

    if mode.global_job.is_some() {
        let completed = status.completed_tasks;
        return format!(
            "{base} ({completed}/{} completed{fault})",
            status.desired_tasks + completed
        );
    }

    let placement = service.spec.task_template.placement.as_ref();
    match placement.map_or(0, |placement| placement.max_replicas) {
        0 => base,
        most => format!("{base} (max {most} per node)"),
    }
}

/// Formats ingress ports as `*:8080->80/tcp`, with their scopes in place of the star. Adjacent ports are joined into
/// ranges. Routes follow as `https://example.com->80`.
fn ports(service: &Service) -> String {
    let label = service.spec.labels.get(PUBLISH_ON);
    let entries = label
        .and_then(|text| PublishOn::parse(text))
        .unwrap_or_default();
    let place = |port: &PortConfig| {
        let published = u16::try_from(port.published_port).unwrap_or(0);
        let scopes = entries.scopes(published, &port.protocol);
        let scopes = Vec::from_iter(scopes.iter().map(ToString::to_string));
        if scopes.is_empty() {
            "*".to_owned()
        } else {
            scopes.join("+")
        }
    };

    let ports = service.endpoint.ports.iter();
    let mut ports = Vec::from_iter(ports.filter(|port| port.publish_mode != "host"));
    ports.sort_by_key(|port| (&port.protocol, port.published_port, port.target_port));
    let is_next = |before: &&PortConfig, port: &&PortConfig| {
        before.protocol == port.protocol
            && before.published_port + 1 == port.published_port
            && before.target_port + 1 == port.target_port
            && place(before) == place(port)
    };

    let show = |range: &[&PortConfig]| {
        let numbers = |of: fn(&PortConfig) -> u32| match range {
            [first, .., last] => format!("{}-{}", of(first), of(last)),
            _ => of(range[0]).to_string(),
        };
        let published = numbers(|port| port.published_port);
        let target = numbers(|port| port.target_port);
        format!(
            "{}:{published}->{target}/{}",
            place(range[0]),
            range[0].protocol
        )
    };
    let routes = routes::of(&service.spec.labels);
    let routes = routes
        .iter()
        .map(|route| format!("{route}->{}", route.port));
    Vec::from_iter(ports.chunk_by(is_next).map(show).chain(routes)).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::typed;

    #[test]
    fn a_service_as_docker_lists_it() {
        let port = |published: u64, target: u64| json!({"Protocol": "tcp", "TargetPort": target, "PublishedPort": published, "PublishMode": "ingress"});
        let service: Service = typed(json!({
            "ID": "abcdefghijklmnop", "Spec": {"Name": "web", "Mode": {"Replicated": {"Replicas": 3}}, "TaskTemplate": {"ContainerSpec": {"Image": "web:1"}}},
            "Endpoint": {"Ports": [port(8081, 81), port(8080, 80), port(9000, 90)]},
            "ServiceStatus": {"RunningTasks": 2, "DesiredTasks": 3}
        }));
        let table = LISTING
            .render(None, false, vec![service_row(&service)])
            .unwrap();
        assert_eq!(
            table,
            "ID             NAME      MODE         REPLICAS   IMAGE     PORTS\n\
             abcdefghijkl   web       replicated   2/3        web:1     *:8080-8081->80-81/tcp, *:9000->90/tcp\n"
        );
    }

    #[test]
    fn routes_follow_the_ports() {
        let service: Service = typed(json!({
            "Spec": {"Labels": {"shoal.route": "a.test/api:81,h2c\nhttp://b.test:82\n"}},
            "Endpoint": {"Ports": [{"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080}]},
        }));
        assert_eq!(
            ports(&service),
            "*:8080->80/tcp, https://a.test/api->81, http://b.test->82"
        );
    }

    #[test]
    fn jobs_and_limits_are_told() {
        let job: Service = typed(
            json!({"Spec": {"Mode": {"ReplicatedJob": {"TotalCompletions": 5}}}, "ServiceStatus": {"RunningTasks": 1, "DesiredTasks": 2, "CompletedTasks": 3}}),
        );
        assert_eq!(replicas(&job), "1/2 (3/5 completed)");
        let stuck: Service = typed(
            json!({"Spec": {"Mode": {"GlobalJob": {}}}, "ServiceStatus": {"RunningTasks": 1, "DesiredTasks": 1}, "JobStatus": {"Trouble": {"Fault": "stuck"}}}),
        );
        assert_eq!(replicas(&stuck), "1/1 (0/1 completed, stuck)");
        let limited: Service = typed(
            json!({"Spec": {"Mode": {"Replicated": {}}, "TaskTemplate": {"Placement": {"MaxReplicas": 2}}}, "ServiceStatus": {}}),
        );
        assert_eq!(replicas(&limited), "0/0 (max 2 per node)");
    }
}
