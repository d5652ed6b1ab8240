//! The `service create` command.

use anyhow::bail;
use clap::Args;
use shoal_api_types::{
    Accepted, ConfigReference, ContainerSpec, EndpointSpec, Global, Mount, NetworkAttachmentConfig,
    Replicated, ReplicatedJob, SecretReference, ServiceMode, ServiceSpec, TaskSpec, Ulimit,
    capability,
};
use shoal_cli_client::context::Context;
use shoal_cli_client::credentials::AUTH_HEADER;
use shoal_render::output;

use super::flags::SpecFlags;
use super::references;
use super::spec::{self, edit, parse_all};
use crate::parse::message::MessageFlag;
use crate::parse::{limit, mount, pair};

/// Create a new service
#[derive(Debug, Clone, Args)]
#[command(
    override_usage = "shoal service create [OPTIONS] IMAGE [COMMAND] [ARG...]",
    after_help = "Examples:
  shoal service create --name web --replicas 3 -p 8080:80 --network front nginx
  shoal service create --name db --mount type=volume,source=data,target=/var/lib/db \\
      --constraint node.labels.disk==ssd --secret db-password postgres
  shoal service create --mode global --name agent --limit-memory 64m agent:1"
)]
pub(crate) struct CreateArgs {
    /// Service name
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    message: MessageFlag,
    /// Service mode ("replicated", "global", "replicated-job", "global-job")
    #[arg(
        long,
        default_value = "replicated",
        value_parser = ["replicated", "global", "replicated-job", "global-job"]
    )]
    mode: String,
    /// Publish a port on every node (e.g., 8080:80 or published=8080,target=80,mode=host)
    #[arg(short, long, value_name = "PORT")]
    publish: Vec<String>,
    /// Network attachments
    #[arg(long, value_name = "NETWORK")]
    network: Vec<String>,
    /// Attach a filesystem mount to the service (e.g., type=volume,source=data,target=/data)
    #[arg(long, value_name = "MOUNT", value_parser = mount::mount)]
    mount: Vec<Mount>,
    /// Set environment variables
    #[arg(short, long, value_name = "KEY=VALUE")]
    env: Vec<String>,
    /// Read environment variables from a file
    #[arg(long, value_name = "FILE")]
    env_file: Vec<std::path::PathBuf>,
    /// Placement constraints (e.g., node.role==worker)
    #[arg(long, value_name = "CONSTRAINT")]
    constraint: Vec<String>,
    /// Add a placement preference (e.g., spread=node.labels.zone)
    #[arg(long, value_name = "PREFERENCE")]
    placement_pref: Vec<String>,
    /// Specify secrets to expose to the service
    #[arg(long, value_name = "SECRET")]
    secret: Vec<String>,
    /// Specify configs to expose to the service
    #[arg(long, value_name = "CONFIG")]
    config: Vec<String>,
    /// Service labels
    #[arg(short, long, value_name = "KEY=VALUE")]
    label: Vec<String>,
    /// Container labels
    #[arg(long, value_name = "KEY=VALUE")]
    container_label: Vec<String>,
    /// Add Linux capabilities
    #[arg(long, value_name = "CAP")]
    cap_add: Vec<String>,
    /// Drop Linux capabilities
    #[arg(long, value_name = "CAP")]
    cap_drop: Vec<String>,
    /// Set custom DNS servers
    #[arg(long, value_name = "IP")]
    dns: Vec<String>,
    /// Set DNS options
    #[arg(long, value_name = "OPTION")]
    dns_option: Vec<String>,
    /// Set custom DNS search domains
    #[arg(long, value_name = "DOMAIN")]
    dns_search: Vec<String>,
    /// Set one or more supplementary user groups for the container
    #[arg(long, value_name = "GROUP")]
    group: Vec<String>,
    /// Set one or more custom host-to-IP mappings (host:ip)
    #[arg(long = "host", value_name = "HOST:IP", value_parser = limit::extra_host)]
    host: Vec<(String, String)>,
    /// Sysctl options
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair::check)]
    sysctl: Vec<String>,
    /// Ulimit options (e.g., nofile=1024:2048)
    #[arg(long, value_name = "ULIMIT", value_parser = limit::ulimit)]
    ulimit: Vec<Ulimit>,
    /// User-defined resources (e.g., gpu=1)
    #[arg(long, value_name = "NAME=N")]
    generic_resource: Vec<String>,
    #[command(flatten)]
    spec: SpecFlags,
    /// Image, then the command and its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "IMAGE")]
    image: Vec<String>,
}

/// The API's references to the networks, secrets and configs that the flags name. Each reference
/// contains the id of its object.
#[derive(Debug, Clone, Default)]
pub(super) struct Resolved {
    pub(super) networks: Vec<NetworkAttachmentConfig>,
    pub(super) secrets: Vec<SecretReference>,
    pub(super) configs: Vec<ConfigReference>,
    /// Ids of the networks that `service update` detaches.
    pub(super) removed_networks: Vec<String>,
}

impl CreateArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let resolved = Resolved {
            networks: references::networks(context, &self.network).await?,
            secrets: references::secrets(context, &self.secret).await?,
            configs: references::configs(context, &self.config).await?,
            removed_networks: Vec::new(),
        };

        output::warnings(&pair::repeated_labels(&self.label));
        output::warnings(&pair::repeated_labels(&self.container_label));
        let mut body = self.body(&resolved)?;
        super::pin_image(context, &self.spec, &mut body).await;
        let login = super::registry_auth(context, &self.spec, &body).await;
        let created: Accepted = context
            .client
            .post("/services/create")
            .query("cluster-tags", 1)
            .query_some("message", self.message.message.as_ref())
            .header(AUTH_HEADER, login)
            .body(serde_json::to_value(body)?)
            .decode()
            .await?;
        output::warnings(&created.warnings);
        let id = &created.id;
        output::line(id)?;
        if self.spec.detach {
            return Ok(());
        }

        super::progress::wait(context, id, &Default::default(), self.spec.quiet).await
    }

    /// Returns the body of the create request.
    pub(super) fn body(&self, resolved: &Resolved) -> anyhow::Result<ServiceSpec> {
        let mut body = ServiceSpec {
            name: self.name.clone().unwrap_or_default(),
            labels: pair::labels(&self.label),
            mode: self.mode(),
            task_template: self.task(resolved)?,
            endpoint_spec: Some(EndpointSpec {
                mode: "vip".to_owned(),
                ports: parse_all(&self.publish, spec::ports)?.concat(),
            }),
            ..ServiceSpec::default()
        };
        spec::apply(&mut body, &self.spec)?;

        if let Some(EndpointSpec { mode, ports }) = &body.endpoint_spec
            && mode == "dnsrr"
            && ports.iter().any(|port| port.publish_mode == "ingress")
        {
            bail!("EndpointSpec: port published with ingress mode can't be used with dnsrr mode");
        }

        Ok(body)
    }

    fn mode(&self) -> ServiceMode {
        let mut mode = ServiceMode::default();
        match self.mode.as_str() {
            "global" => mode.global = Some(Global {}),
            "global-job" => mode.global_job = Some(Global {}),
            "replicated-job" => {
                let total = self.spec.replicas.or(Some(1));
                mode.replicated_job = Some(ReplicatedJob {
                    max_concurrent: total,
                    total_completions: total,
                });
            }
            _ => mode.replicated = Some(Replicated::default()),
        }
        mode
    }

    fn task(&self, resolved: &Resolved) -> anyhow::Result<TaskSpec> {
        let mut task = TaskSpec {
            container_spec: Some(self.container(resolved)?),
            networks: resolved.networks.clone(),
            ..TaskSpec::default()
        };

        let preferences = parse_all(&self.placement_pref, spec::preference)?;
        edit(&mut task.placement, |placement| {
            placement.constraints.clone_from(&self.constraint);
            placement.preferences = preferences;
        });

        let generic = parse_all(&self.generic_resource, spec::generic_resource)?;
        if !generic.is_empty() {
            let reservations = &mut task.resources.get_or_insert_default().reservations;
            reservations.get_or_insert_default().generic_resources = generic;
        }

        Ok(task)
    }

    fn container(&self, resolved: &Resolved) -> anyhow::Result<ContainerSpec> {
        let (capability_add, capability_drop) =
            capability::effective(&self.cap_add, &self.cap_drop);
        let mut container = ContainerSpec {
            image: with_tag(self.image.first().map_or("", String::as_str)),
            args: self.image.iter().skip(1).cloned().collect(),
            labels: pair::labels(&self.container_label),
            env: pair::environment(&self.env, &self.env_file)?,
            mounts: self.mount.clone(),
            groups: self.group.clone(),
            hosts: spec::hosts(&self.host),
            secrets: resolved.secrets.clone(),
            configs: resolved.configs.clone(),
            ulimits: limit::last_ulimits(&self.ulimit),
            sysctls: pair::labels(&self.sysctl),
            capability_add,
            capability_drop,
            ..ContainerSpec::default()
        };
        edit(&mut container.dns_config, |dns| {
            dns.nameservers.clone_from(&self.dns);
            dns.search.clone_from(&self.dns_search);
            dns.options.clone_from(&self.dns_option);
        });
        Ok(container)
    }
}

/// Returns an image's name with a tag. As in docker, `latest` is added to a name that has neither a
/// tag nor a digest.
pub(super) fn with_tag(image: &str) -> String {
    let (_, tag) = shoal_cli_client::image_name::split_name(image);
    let is_id = image.len() == 64 && image.chars().all(|character| character.is_ascii_hexdigit());
    if !tag.is_empty() || image.contains('@') || is_id {
        image.to_owned()
    } else {
        format!("{image}:latest")
    }
}
