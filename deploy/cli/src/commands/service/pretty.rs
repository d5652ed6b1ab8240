//! The output of `service inspect --pretty`.

use serde_json::json;
use shoal_api_types::{
    ContainerSpec, Document, Driver, FileTarget, HealthConfig, JobStatus, Placement,
    ResourceRequirements, Service, UpdateConfig, UpdateStatus,
};
use shoal_proto::extension::host::LIMIT_BANDWIDTH;
use shoal_proto::network::route::Route;
use shoal_render::human::{binary_size, capitalized, printable, printable_json};

use super::list::mode;
use super::routes;
use crate::parse::duration;

/// Returns the ids of the networks to which a service's tasks are attached.
pub(super) fn networks(service: &Service) -> Vec<&str> {
    let networks = service.spec.attachments().iter();
    networks.map(|network| network.target.as_str()).collect()
}

/// Formats a service as docker does. `networks` holds the names of the service's networks.
pub(super) fn show(service: &Service, networks: &[String]) -> anyhow::Result<String> {
    // The label of the routes may have line ends, so it is parsed before it is escaped.
    let routes = routes::of(&service.spec.labels);
    let escaped = Document::<Service>::new(printable_json(&json!(service), printable))?;
    Ok(lines(&escaped, networks, &routes))
}

fn lines(service: &Service, networks: &[String], routes: &[Route]) -> String {
    let spec = &service.spec;
    let task = service.spec.task_template.clone();
    let container_spec = task.container_spec.unwrap_or_default();
    let mut text = format!("\nID:\t\t{}\nName:\t\t{}\n", service.id, spec.name);
    if !spec.labels.is_empty() {
        text.push_str("Labels:\n");
        for (key, value) in &spec.labels {
            text.push_str(&format!(" {key}={value}\n"));
        }
    }

    let mode = mode(spec)
        .split(' ')
        .map(capitalized)
        .collect::<Vec<_>>()
        .join(" ");
    text.push_str(&format!("Service Mode:\t{mode}\n"));
    if let Some(replicas) = spec.mode.replicas() {
        text.push_str(&format!(" Replicas:\t{replicas}\n"));
    }
    if let Some(job) = &spec.mode.replicated_job {
        text.push_str(&format!(
            " Completions:\t{}\n Concurrent:\t{}\n",
            job.total_completions.unwrap_or(1),
            job.max_concurrent.unwrap_or(1)
        ));
    }

    job_status(&mut text, service.job_status.as_ref());
    update_status(&mut text, service.update_status.as_ref());
    placement(&mut text, &task.placement.unwrap_or_default());
    rolling(&mut text, "Update", spec.update_config.as_ref());
    rolling(&mut text, "Rollback", spec.rollback_config.as_ref());
    container(&mut text, &container_spec);
    log_driver(&mut text, &task.log_driver.unwrap_or_default());
    resources(&mut text, &task.resources.unwrap_or_default());
    if let Some(limit) = spec.labels.get(LIMIT_BANDWIDTH) {
        text.push_str(&format!(" Bandwidth:\t{limit}\n"));
    }
    if !networks.is_empty() {
        text.push_str(&format!("Networks: {} \n", printable(&networks.join(" "))));
    }

    endpoint(&mut text, service, routes);
    health(&mut text, container_spec.healthcheck.as_ref());
    text.push('\n');
    text
}

fn job_status(text: &mut String, status: Option<&JobStatus>) {
    let Some(status) = status else { return };

    text.push_str("JobStatus:\n");
    if let Some(trouble) = &status.trouble {
        text.push_str(&format!(
            " Problem:\t{}\n Next step:\t{}\n",
            trouble.message, trouble.command
        ));
    }
    for (label, time) in [
        ("Next run", &status.next_execution),
        ("Queued", &status.queued),
        ("Last skipped", &status.last_skipped),
    ] {
        if let Some(time) = time {
            text.push_str(&format!(" {label}:\t{time}\n"));
        }
    }
    for run in status.runs.iter().rev() {
        let skipped = match run.skipped_nodes {
            0 => String::new(),
            1 => " without 1 node".to_owned(),
            count => format!(" without {count} nodes"),
        };
        let line = format!(
            " Iteration {}:\t{} {}{skipped} {}",
            run.iteration,
            run.started_at,
            run.state.into_str(),
            run.error
        );
        text.push_str(line.trim_end());
        text.push('\n');
    }
}

fn update_status(text: &mut String, status: Option<&UpdateStatus>) {
    let Some(status) = status else { return };

    text.push_str(&format!("UpdateStatus:\n State:\t\t{}\n", status.state));
    for (label, value) in [
        ("Started", status.started_at.as_ref()),
        ("Completed", status.completed_at.as_ref()),
        ("Message", Some(&status.message)),
    ] {
        if let Some(value) = value.filter(|value| !value.is_empty()) {
            text.push_str(&format!(" {label}:\t{value}\n"));
        }
    }
}

fn placement(text: &mut String, placement: &Placement) {
    text.push_str("Placement:\n");
    if !placement.constraints.is_empty() {
        text.push_str(&format!(
            " Constraints:\t[{}]\n",
            placement.constraints.join(" ")
        ));
    }

    for preference in &placement.preferences {
        let spread = preference.spread.as_ref();
        text.push_str(&format!(
            " Preference:\tspread={}\n",
            spread.map_or("", |spread| &spread.spread_descriptor)
        ));
    }

    if placement.max_replicas > 0 {
        text.push_str(&format!(
            " Max Replicas Per Node:\t{}\n",
            placement.max_replicas
        ));
    }
}

fn rolling(text: &mut String, what: &str, config: Option<&UpdateConfig>) {
    let Some(config) = config else { return };

    text.push_str(&format!(
        "{what}Config:\n Parallelism:\t{}\n",
        config.parallelism
    ));
    if config.delay > 0 {
        text.push_str(&format!(" Delay:\t\t{}\n", duration::show(config.delay)));
    }

    text.push_str(&format!(" On failure:\t{}\n", config.failure_action));
    if config.monitor > 0 {
        text.push_str(&format!(
            " Monitoring Period: {}\n",
            duration::show(config.monitor)
        ));
    }

    let ratio = config.max_failure_ratio;
    text.push_str(&format!(" Max failure ratio: {ratio}\n"));
    text.push_str(&format!(
        " {:<19}{}\n",
        format!("{what} order:"),
        config.order
    ));
}

fn container(text: &mut String, container: &ContainerSpec) {
    text.push_str(&format!("ContainerSpec:\n Image:\t\t{}\n", container.image));
    for (field, words) in [
        ("Command", &container.command),
        ("Args", &container.args),
        ("Env", &container.env),
        ("Hosts", &container.hosts),
    ] {
        if !words.is_empty() {
            text.push_str(&format!(" {field}:\t\t{}\n", words.join(" ")));
        }
    }

    if let Some(init) = container.init {
        text.push_str(&format!(" Init:\t\t{init}\n"));
    }

    for (field, value) in [
        ("Dir", &container.dir),
        ("User", &container.user),
        ("Hostname", &container.hostname),
    ] {
        if !value.is_empty() {
            text.push_str(&format!(" {field}:\t\t{value}\n"));
        }
    }

    privileges(text, container);
    if !container.mounts.is_empty() {
        text.push_str("Mounts:\n");
    }
    for mount in &container.mounts {
        let kind = &mount.kind;
        let source = &mount.source;
        let target = &mount.target;
        text.push_str(&format!(
            " Target:\t{target}\n  Source:\t{source}\n  ReadOnly:\t{}\n  Type:\t\t\
             {kind}\n",
            mount.read_only
        ));
    }

    if !container.secrets.is_empty() {
        text.push_str("Secrets:\n");
    }
    for secret in &container.secrets {
        file(text, secret.file.as_ref(), &secret.secret_name);
    }

    if !container.configs.is_empty() {
        text.push_str("Configs:\n");
    }
    for config in &container.configs {
        file(text, config.file.as_ref(), &config.config_name);
    }
}

fn file(text: &mut String, target: Option<&FileTarget>, source: &str) {
    let target = target.map_or("", |target| &target.name);
    text.push_str(&format!(" Target:\t{target}\n  Source:\t{source}\n"));
}

/// Adds the capabilities, kernel parameters and ulimits of a container.
fn privileges(text: &mut String, container: &ContainerSpec) {
    let add = &container.capability_add;
    let drop = &container.capability_drop;
    if !add.is_empty() || !drop.is_empty() {
        text.push_str("Capabilities:\n");
    }

    for (title, names) in [("Add", add), ("Drop", drop)] {
        if !names.is_empty() {
            text.push_str(&format!(" {title}: {}\n", names.join(", ")));
        }
    }

    if !container.sysctls.is_empty() {
        text.push_str("SysCtls:\n");
    }

    for (name, value) in &container.sysctls {
        text.push_str(&format!(" {name}: {value}\n"));
    }

    if !container.ulimits.is_empty() {
        text.push_str("Ulimits:\n");
    }

    for limit in &container.ulimits {
        text.push_str(&format!(" {}: {}:{}\n", limit.name, limit.soft, limit.hard));
    }
}

fn log_driver(text: &mut String, driver: &Driver) {
    let name = &driver.name;
    if name.is_empty() && driver.options.is_empty() {
        return;
    }

    text.push_str("Log Driver:\n");
    if !name.is_empty() {
        text.push_str(&format!(" Name:\t\t{name}\n"));
    }
    if !driver.options.is_empty() {
        text.push_str(" LogOpts:\n");
    }

    for (name, value) in &driver.options {
        text.push_str(&format!("  {:<15} {value}\n", format!("{name}:")));
    }

    text.push('\n');
}

fn health(text: &mut String, check: Option<&HealthConfig>) {
    let Some(check) = check else { return };

    text.push_str(&format!(
        " Healthcheck:\n  Interval = {}\n  Retries = {}\n  StartPeriod =\t{}\n  Timeout =\t{}\n",
        duration::show(check.interval),
        check.retries,
        duration::show(check.start_period),
        duration::show(check.timeout)
    ));
    let test = check.test.as_deref().unwrap_or_default();
    if !test.is_empty() {
        text.push_str("  Tests:\n");
    }

    for word in test {
        text.push_str(&format!("\t Test = {word}\n"));
    }
}

#[expect(clippy::cast_precision_loss, reason = "CPUs are shown with few digits")]
fn resources(text: &mut String, resources: &ResourceRequirements) {
    text.push_str("Resources:\n");
    for (title, amount) in [
        ("Reservations", &resources.reservations),
        ("Limits", &resources.limits),
    ] {
        let Some(amount) = amount else { continue };
        let cpus = amount.nano_cpus;
        let memory = amount.memory_bytes;
        let pids = amount.pids;
        if cpus == 0 && memory == 0 && pids == 0 {
            continue;
        }
        text.push_str(&format!(" {title}:\n"));
        if cpus > 0 {
            text.push_str(&format!("  CPU:\t\t{}\n", cpus as f64 / 1e9));
        }
        if memory > 0 {
            text.push_str(&format!("  Memory:\t{}\n", binary_size(memory)));
        }
        if pids > 0 {
            text.push_str(&format!("  PIDs:\t\t{pids}\n"));
        }
    }
}

fn endpoint(text: &mut String, service: &Service, routes: &[Route]) {
    let spec = service.spec.endpoint_spec.as_ref();
    let mode = spec.map_or("", |spec| &spec.mode);
    text.push_str(&format!("Endpoint Mode:\t{mode}\n"));
    if !service.endpoint.ports.is_empty() {
        text.push_str("Ports:\n");
    }

    for port in &service.endpoint.ports {
        let published = port.published_port;
        let target = port.target_port;
        let protocol = &port.protocol;
        let mode = &port.publish_mode;
        text.push_str(&format!(
            " PublishedPort = {published}\n  Protocol = {protocol}\n  TargetPort = {target}\n  \
             PublishMode = {mode}\n"
        ));
    }

    for (index, route) in routes.iter().enumerate() {
        let heading = if index == 0 { "Routes:\n" } else { "" };
        text.push_str(&format!("{heading} {}\n", routes::written(route)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::typed;

    #[test]
    fn mounts_share_a_heading_and_log_options_need_no_driver() {
        let service: Service = typed(json!({"Spec": {"TaskTemplate": {
            "ContainerSpec": {"Mounts": [{"Target": "/a"}, {"Target": "/b"}]},
            "LogDriver": {"Options": {"max-size": "1m"}},
        }}}));
        let text = show(&service, &[]).unwrap();
        assert_eq!(text.matches("Mounts:").count(), 1, "{text}");
        assert_eq!(text.matches(" Target:").count(), 2, "{text}");
        assert!(
            text.contains("Log Driver:\n LogOpts:\n  max-size:"),
            "{text}"
        );
    }

    #[test]
    fn a_label_or_an_argument_stays_in_its_line() {
        let service: Service = typed(json!({"Spec": {
            "Labels": {"a\x1b[2J": "b\nName:\tother"},
            "TaskTemplate": {"ContainerSpec": {"Args": ["\u{202e}\r"]}},
        }}));
        let text = show(&service, &[]).unwrap();
        assert!(
            text.contains("\n a\\u{1b}[2J=b\\nName:\\tother\n"),
            "{text}"
        );
        assert!(text.contains(" Args:\t\t\\u{202e}\\r\n"), "{text}");
    }

    /// The expected text is the output of docker 28, including parts that few services have.
    #[test]
    fn every_part_is_shown() {
        let service: Service = typed(json!({"ID": "je34ysp4", "Spec": {
            "Name": "web",
            "Mode": {"Replicated": {"Replicas": 0}},
            "EndpointSpec": {"Mode": "vip"},
            "TaskTemplate": {
                "ContainerSpec": {
                    "Image": "page:1", "Args": ["sh"], "Init": true, "User": "1",
                    "CapabilityAdd": ["CAP_NET_ADMIN"], "Sysctls": {"net.core.somaxconn": "5"},
                    "Ulimits": [{"Name": "nofile", "Soft": 5, "Hard": 6}],
                    "Healthcheck": {"Test": ["CMD-SHELL", "true"]},
                },
                "LogDriver": {"Name": "json-file", "Options": {"max-size": "1m"}},
                "Resources": {"Limits": {"Pids": 5}},
                "Networks": [{"Target": "n1"}],
            },
        }}));
        assert_eq!(networks(&service), ["n1"]);
        let expected = [
            "",
            "ID:\t\tje34ysp4",
            "Name:\t\tweb",
            "Service Mode:\tReplicated",
            " Replicas:\t0",
            "Placement:",
            "ContainerSpec:",
            " Image:\t\tpage:1",
            " Args:\t\tsh",
            " Init:\t\ttrue",
            " User:\t\t1",
            "Capabilities:",
            " Add: CAP_NET_ADMIN",
            "SysCtls:",
            " net.core.somaxconn: 5",
            "Ulimits:",
            " nofile: 5:6",
            "Log Driver:",
            " Name:\t\tjson-file",
            " LogOpts:",
            "  max-size:       1m",
            "",
            "Resources:",
            " Limits:",
            "  PIDs:\t\t5",
            "Networks: app ",
            "Endpoint Mode:\tvip",
            " Healthcheck:",
            "  Interval = 0s",
            "  Retries = 0",
            "  StartPeriod =\t0s",
            "  Timeout =\t0s",
            "  Tests:",
            "\t Test = CMD-SHELL",
            "\t Test = true",
            "",
            "",
        ];
        assert_eq!(
            show(&service, &["app".to_owned()]).unwrap(),
            expected.join("\n")
        );
    }
}
