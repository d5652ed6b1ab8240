//! Flags for the settings that Docker lacks. The flag `--NAME` sets the service's label `shoal.NAME`,
//! and the daemon checks the value.

mod host;

use clap::Args;
use shoal_api_types::Labels;
use shoal_proto::extension;

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct SettingFlags {
    /// Show tasks the addresses of their clients through the routing mesh (default hide)
    #[arg(long, value_parser = ["keep", "hide"], value_name = "MODE")]
    client_address: Option<String>,
    /// Open published ports only on a subnet or interface of the nodes (e.g., eth1 or 8080=10.1.0.0/16; an empty
    /// SCOPE removes the entry)
    #[arg(long, value_name = "[PORT=]SCOPE")]
    publish_on: Vec<String>,
    /// Move tasks to nodes that join or return (default manual)
    #[arg(long, value_parser = ["auto", "manual"], value_name = "MODE")]
    rebalance: Option<String>,
    /// Number of tasks that an update replaces before it waits for `service promote` (0 for none)
    #[arg(long, value_name = "N")]
    update_canary: Option<String>,
    /// Let a new task without a health check run only once it listens, if earlier tasks did (default auto)
    #[arg(long, value_parser = ["auto", "never"], value_name = "MODE")]
    wait_for_port: Option<String>,
    /// Time that a task keeps running after it has left DNS and the load balancers (default 0s)
    #[arg(long, value_name = "DURATION")]
    stop_delay: Option<String>,
    /// Keep tasks on the nodes that have their volumes (default preferred)
    #[arg(long, value_parser = ["preferred", "required", "none"], value_name = "AFFINITY")]
    volume_affinity: Option<String>,
    /// Run a job at the times of a cron expression (e.g., '0 3 * * *'; '' removes it)
    #[arg(long, value_name = "CRON")]
    schedule: Option<String>,
    /// Time zone of the schedule (e.g., Europe/Berlin; default UTC)
    #[arg(long, value_name = "ZONE")]
    schedule_time_zone: Option<String>,
    /// Rule for a time that comes while the job runs (default skip)
    #[arg(long, value_parser = ["skip", "queue", "replace"], value_name = "RULE")]
    schedule_overlap: Option<String>,
    /// Rule for times at which the cluster had no leader (default run)
    #[arg(long, value_parser = ["run", "skip"], value_name = "RULE")]
    schedule_missed: Option<String>,
    #[command(flatten)]
    host: host::HostOptionFlags,
}

impl SettingFlags {
    /// Sets the label of each given flag. An empty value removes the label.
    pub(super) fn apply(&self, labels: &mut Labels) {
        let present = labels
            .get(extension::ports::PUBLISH_ON)
            .map_or("", String::as_str);
        let scopes = (!self.publish_on.is_empty())
            .then(|| extension::ports::merge_publish_on(present, &self.publish_on.join(",")));
        let mut set = |label: &str, value: Option<&str>| match value {
            None => {}
            Some("") => drop(labels.remove(label)),
            Some(value) => drop(labels.insert(label.to_owned(), value.to_owned())),
        };

        for (label, value) in self.host.labels() {
            set(label, value.as_deref());
        }
        set(extension::ports::PUBLISH_ON, scopes.as_deref());
        set(
            extension::ports::CLIENT_ADDRESS,
            self.client_address.as_deref(),
        );
        set(extension::REBALANCE, self.rebalance.as_deref());
        set(extension::UPDATE_CANARY, self.update_canary.as_deref());
        set(extension::WAIT_FOR_PORT, self.wait_for_port.as_deref());
        set(extension::STOP_DELAY, self.stop_delay.as_deref());
        set(extension::VOLUME_AFFINITY, self.volume_affinity.as_deref());
        set(extension::SCHEDULE, self.schedule.as_deref());
        set(
            extension::SCHEDULE_TIME_ZONE,
            self.schedule_time_zone.as_deref(),
        );
        set(
            extension::SCHEDULE_OVERLAP,
            self.schedule_overlap.as_deref(),
        );
        set(extension::SCHEDULE_MISSED, self.schedule_missed.as_deref());
    }
}
