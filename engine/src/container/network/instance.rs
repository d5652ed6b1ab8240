//! Connects containers to the macvlan networks and bridges of the cluster. The managers only count the users of
//! such a network, and this node assigns the addresses on its own instance.

use std::sync::Arc;

use shoal_model::{ClusterAttachment, EndpointSettings};
use shoal_network::{EndpointInfo, PortPublish};
use shoal_proto::error::Failure;
use shoal_proto::id::NetworkId;

use super::endpoint_options;
use crate::container::record::Record;
use crate::engine::Inner;

/// Connects a container to the network that its record lists under `name`.
pub(super) async fn attach(
    inner: &Arc<Inner>,
    record: &Record,
    name: &str,
    network: NetworkId,
    ports: Vec<PortPublish>,
) -> Result<EndpointInfo, Failure> {
    let mut of_task = record.internal.attachments.iter();
    let settings = match of_task.find(|one| one.network == network) {
        Some(attachment) => task_settings(attachment),
        None => record.networks.get(name).cloned().unwrap_or_default(),
    };
    let mut options = endpoint_options(record, name, &settings, ports)?;
    super::former::add_claims(inner, record, name, &mut options);

    let attach = || {
        inner
            .networks
            .attach_instance(&record.id, network, options.clone())
    };
    inner.teardowns.patiently(attach).await
}

fn task_settings(attachment: &ClusterAttachment) -> EndpointSettings {
    EndpointSettings {
        aliases: Some(attachment.aliases.clone()),
        driver_opts: Some(attachment.driver_options.clone()),
        ..EndpointSettings::default()
    }
}
