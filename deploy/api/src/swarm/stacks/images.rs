//! Routes by which a client sends the images of a stack. `engine/image/src/store/sent.rs` keeps the stacks apart.

use std::sync::Arc;

use shoal_engine::image::store::sent;

use crate::context::Context;
use crate::request::Request;
use crate::response::{Answer, json};
use crate::routes::images::byte_stream;
use crate::swarm::access::Cluster;
use crate::swarm::model;

pub(crate) async fn show(context: Arc<Context>, request: Request) -> Answer {
    Cluster::open(&context).await?;
    let stack = request.id();
    let layers = context.engine.images().layers_of_stack(stack);
    json(&model::StackImages {
        prefix: sent::prefix(stack),
        layers: layers.iter().map(ToString::to_string).collect(),
    })
}

pub(crate) async fn receive(context: Arc<Context>, request: Request) -> Answer {
    Cluster::open(&context).await?;
    let stack = request.id().to_owned();
    let name = request.query.text("name");
    let archive = byte_stream(request.body);
    let image = context.engine.images().receive(&stack, name, archive);
    json(&model::StackImageSent {
        image: image.await?.to_string(),
    })
}
