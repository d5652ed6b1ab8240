//! Routes by which a client sends the images of a stack. `engine/image/src/sent.rs` keeps the stacks apart.

use std::sync::Arc;

use shoal_engine::image::sent;
use shoal_proto::error::Failure;

use crate::context::Context;
use crate::old;
use crate::request::Request;
use crate::response::{Answer, json};
use crate::routes::images::byte_stream;
use crate::swarm::access::Cluster;
use crate::swarm::model;

pub(crate) async fn show(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let stack = request.id();
    let layers = context.engine.images().layers_of_stack(stack);
    json(&model::StackImages {
        prefix: sent::prefix(stack),
        layers: layers.iter().map(ToString::to_string).collect(),
        obstacle: old::obstacle_to_images(&cluster),
    })
}

pub(crate) async fn receive(context: Arc<Context>, request: Request) -> Answer {
    if let Some(reason) = old::obstacle_to_images(&*Cluster::open(&context).await?) {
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
