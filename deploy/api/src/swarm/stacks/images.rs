//! Routes by which a client sends the images of a stack. `engine/image/src/sent.rs` keeps the stacks apart.

use std::sync::Arc;

use shoal_engine::image::sent;
use shoal_manager_core::store::Store;
use shoal_proto::error::Failure;

use crate::context::Context;
use crate::request::Request;
use crate::response::{Answer, json};
use crate::routes::images::byte_stream;
use crate::swarm::access::Cluster;
use crate::swarm::model;

/// Nodes of lower levels would run a sent image for any stack.
const FIRST_GUARDING_LEVEL: u32 = 4;

pub(crate) async fn show(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let stack = request.id();
    let layers = context.engine.images().layers_of_stack(stack);
    json(&model::StackImages {
        prefix: sent::prefix(stack),
        layers: layers.iter().map(ToString::to_string).collect(),
        obstacle: obstacle(&cluster),
    })
}

pub(crate) async fn receive(context: Arc<Context>, request: Request) -> Answer {
    if let Some(reason) = obstacle(&*Cluster::open(&context).await?) {
        return Err(Failure::conflict(reason).into());
    }

    let stack = request.id().to_owned();
    let name = request.query.text("name");
    let archive = byte_stream(request.body);
    let image = context.engine.images().receive(&stack, name, archive);
    json(&model::StackImageSent {
        image: image.await?.to_string(),
    })
}

/// Returns the reason why the cluster takes no images yet.
fn obstacle(store: &Store) -> Option<String> {
    let mut descriptions = store.nodes().filter_map(|node| node.description.as_ref());
    let remedy = match descriptions.find(|node| node.level < FIRST_GUARDING_LEVEL) {
        Some(old) => format!("upgrade the node {}", old.hostname),
        None if store.level() < FIRST_GUARDING_LEVEL => "finish the upgrade".to_owned(),
        None => return None,
    };
    Some(format!(
        "the cluster takes images without a registry only at level {FIRST_GUARDING_LEVEL}: {remedy}"
    ))
}

#[cfg(test)]
mod tests {
    use shoal_manager_core::store::change::Change;
    use shoal_proto::object::{Cluster, Node, NodeDescription};

    use super::*;
    use crate::access::testing::{apply, with};

    fn obstacle_at(cluster_level: u32, node_level: u32) -> Option<String> {
        let description = NodeDescription {
            hostname: "w1".to_owned(),
            level: node_level,
            ..NodeDescription::default()
        };
        let node = with(|node: &mut Node| node.description = Some(description));
        let cluster = with(|cluster: &mut Cluster| cluster.level = cluster_level);

        let mut store = Store::new();
        apply(&mut store, &[Change::put(cluster), Change::put(node)]);
        obstacle(&store)
    }

    #[test]
    fn no_image_is_taken_while_an_older_release_may_run() {
        assert!(obstacle_at(3, 4).unwrap().ends_with("finish the upgrade"));
        assert!(obstacle_at(4, 3).unwrap().ends_with("upgrade the node w1"));
        assert_eq!(obstacle_at(4, 4), None);
    }
}
