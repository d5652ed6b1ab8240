//! The table of the API's routes.

use shoal_proto::object::{Config, Secret};

use crate::context::Context;
use crate::router::{Router, route};
use crate::swarm::{
    admission, cluster, jobs, logs, nodes, payloads, rollouts, services, stacks, tasks,
};

type Route = crate::router::Route<Context>;

pub(crate) mod build;
mod build_cache;
mod checkpoints;
mod classic;
mod containers;
mod debug;
mod distribution;
mod exec;
mod files;
mod images;
mod networks;
mod refused;
pub(crate) mod streams;
mod swarm;
mod system;
mod volumes;

/// Returns all routes of the Docker Engine API, including those that only explain why they are not
/// supported.
pub(crate) fn router() -> Router<Context> {
    let mut routes = Vec::new();
    routes.extend(system_routes());
    routes.extend(container_routes());
    routes.extend(file_routes());
    routes.extend(image_routes());
    routes.extend(network_and_volume_routes());
    routes.extend(cluster_routes());
    routes.extend(object_routes());
    routes.extend(stack_routes());
    routes.extend(build_routes());
    routes.extend(refused::routes());
    Router::new(routes)
}

fn stack_routes() -> Vec<Route> {
    vec![
        route!(GET "/shoal/v1/stacks" => stacks::list),
        route!(GET "/shoal/v1/stacks/{id}" => stacks::inspect),
        route!(DELETE "/shoal/v1/stacks/{id}" => stacks::remove),
        route!(POST "/shoal/v1/stacks/{id}/plan" => stacks::plan),
        route!(POST "/shoal/v1/stacks/{id}/deploy" => stacks::deploy),
        route!(POST "/shoal/v1/stacks/{id}/rollback" => stacks::roll_back),
        route!(GET "/shoal/v1/stacks/{id}/history" => stacks::history),
    ]
}

fn system_routes() -> Vec<Route> {
    vec![
        route!(GET "/_ping" => system::ping),
        route!(HEAD "/_ping" => system::ping),
        route!(GET "/version" => system::version),
        route!(GET "/info" => system::info),
        route!(GET "/events" => system::events),
        route!(GET "/system/df" => system::disk_usage),
        route!(GET "/debug/vars" => debug::vars),
        route!(GET "/debug/pprof" => debug::index),
        route!(GET "/debug/pprof/" => debug::index),
        route!(GET "/debug/pprof/goroutine" => debug::dump),
        route!(GET "/debug/pprof/{profile}" => debug::profile),
    ]
}

fn container_routes() -> Vec<Route> {
    vec![
        route!(GET "/containers/json" => containers::list),
        route!(POST "/containers/create" => containers::create),
        route!(POST "/containers/prune" => containers::prune),
        route!(GET "/containers/{id}/json" => containers::inspect),
        route!(GET "/containers/{id}/top" => containers::top),
        route!(GET "/containers/{id}/stats" => streams::stats),
        route!(GET "/containers/{id}/logs" => streams::logs),
        route!(POST "/containers/{id}/attach" => streams::attach),
        route!(GET "/containers/{id}/attach/ws" => streams::attach_websocket),
        route!(POST "/containers/{id}/start" => containers::start),
        route!(POST "/containers/{id}/stop" => containers::stop),
        route!(POST "/containers/{id}/restart" => containers::restart),
        route!(POST "/containers/{id}/kill" => containers::kill),
        route!(POST "/containers/{id}/pause" => containers::pause),
        route!(POST "/containers/{id}/unpause" => containers::unpause),
        route!(POST "/containers/{id}/rename" => containers::rename),
        route!(POST "/containers/{id}/update" => containers::update),
        route!(POST "/containers/{id}/resize" => containers::resize),
        route!(POST "/containers/{id}/wait" => streams::wait),
        route!(POST "/containers/{id}/exec" => exec::create),
        route!(POST "/containers/{id}/checkpoints" => checkpoints::create),
        route!(GET "/containers/{id}/checkpoints" => checkpoints::list),
        route!(DELETE "/containers/{id}/checkpoints/{checkpoint}" => checkpoints::remove),
        // `{id...}` also matches the name of a link, which contains a slash (`container/alias`).
        route!(DELETE "/containers/{id...}" => containers::remove),
        route!(POST "/exec/{id}/start" => exec::start),
        route!(POST "/exec/{id}/resize" => exec::resize),
        route!(GET "/exec/{id}/json" => exec::inspect),
    ]
}

fn file_routes() -> Vec<Route> {
    vec![
        route!(HEAD "/containers/{id}/archive" => files::stat),
        route!(GET "/containers/{id}/archive" => files::archive),
        route!(PUT "/containers/{id}/archive" => files::extract),
        route!(GET "/containers/{id}/export" => files::export),
        route!(GET "/containers/{id}/changes" => files::changes),
        route!(POST "/commit" => files::commit),
    ]
}

fn image_routes() -> Vec<Route> {
    vec![
        route!(GET "/images/json" => images::list),
        route!(GET "/images/get" => images::save_many),
        route!(GET "/images/search" => images::search),
        route!(POST "/images/create" => images::create),
        route!(POST "/images/load" => images::load),
        route!(POST "/images/prune" => images::prune),
        route!(POST "/images/verify" => images::verify),
        route!(GET "/images/{name...}/json" => images::inspect),
        route!(GET "/images/{name...}/history" => images::history),
        route!(GET "/images/{name...}/get" => images::save_one),
        route!(POST "/images/{name...}/tag" => images::tag),
        route!(POST "/images/{name...}/push" => images::push),
        route!(POST "/auth" => images::login),
        route!(DELETE "/images/{name...}" => images::remove),
        route!(GET "/distribution/{name...}/json" => distribution::inspect),
        route!(POST "/distribution/{name...}/platforms" => images::push_list),
    ]
}

fn build_routes() -> Vec<Route> {
    vec![
        route!(POST "/grpc" => build::grpc),
        route!(POST "/session" => build::session),
        route!(POST "/build" => classic::classic),
        route!(POST "/build/cancel" => classic::cancel),
        route!(POST "/build/prune" => build_cache::prune),
        route!(GET "/build/cache/export" => build_cache::export),
        route!(POST "/build/cache/import" => build_cache::import),
    ]
}

fn network_and_volume_routes() -> Vec<Route> {
    vec![
        route!(GET "/networks" => networks::list),
        // As in dockerd, `/networks` is the only path that is also served with a slash at its end.
        route!(GET "/networks/" => networks::list),
        route!(POST "/networks/create" => networks::create),
        route!(POST "/networks/prune" => networks::prune),
        route!(GET "/networks/{id...}" => networks::inspect),
        route!(DELETE "/networks/{id...}" => networks::remove),
        route!(POST "/networks/{id...}/connect" => networks::connect),
        route!(POST "/networks/{id...}/disconnect" => networks::disconnect),
        route!(GET "/volumes" => volumes::list),
        route!(POST "/volumes/create" => volumes::create),
        route!(POST "/volumes/prune" => volumes::prune),
        route!(GET "/volumes/{name}" => volumes::inspect),
        route!(DELETE "/volumes/{name}" => volumes::remove),
    ]
}

fn cluster_routes() -> Vec<Route> {
    vec![
        route!(GET "/swarm" => cluster::inspect),
        route!(POST "/swarm/init" => cluster::init),
        route!(POST "/swarm/join" => cluster::join),
        route!(POST "/swarm/leave" => cluster::leave),
        route!(POST "/swarm/update" => cluster::update),
        route!(GET "/swarm/unlockkey" => cluster::unlock_key),
        route!(POST "/swarm/unlock" => cluster::unlock),
        route!(POST "/swarm/backup" => swarm::back_up),
        route!(GET "/shoal/v1/images" => swarm::needed_images),
        route!(POST "/swarm/restore" => swarm::restore),
        route!(GET "/shoal/v1/root-rotation" => admission::rotation),
        route!(GET "/shoal/v1/join-tokens" => admission::list_tokens),
        route!(POST "/shoal/v1/join-tokens" => admission::create_token),
        route!(DELETE "/shoal/v1/join-tokens/{id}" => admission::remove_token),
        route!(GET "/nodes" => nodes::list),
        route!(GET "/nodes/{id}" => nodes::inspect),
        route!(POST "/nodes/{id}/update" => nodes::update),
        route!(GET "/shoal/v1/nodes/{id}/drain" => rollouts::drain_status),
        route!(POST "/shoal/v1/nodes/{id}/drain" => rollouts::drain),
        route!(DELETE "/nodes/{id}" => nodes::remove),
    ]
}

fn object_routes() -> Vec<Route> {
    vec![
        route!(GET "/services" => services::list),
        route!(POST "/services/create" => services::create),
        route!(GET "/services/{id}" => services::inspect),
        route!(DELETE "/services/{id}" => services::remove),
        route!(POST "/services/{id}/update" => services::update),
        route!(POST "/shoal/v1/services/{id}/run" => jobs::run),
        route!(POST "/shoal/v1/services/{id}/pause" => rollouts::pause),
        route!(POST "/shoal/v1/services/{id}/resume" => rollouts::resume),
        route!(POST "/shoal/v1/services/{id}/promote" => rollouts::promote),
        route!(POST "/shoal/v1/services/{id}/rollback" => rollouts::roll_back),
        route!(GET "/shoal/v1/services/{id}/history" => rollouts::history),
        route!(POST "/shoal/v1/services/{id}/rebalance" => rollouts::rebalance),
        route!(GET "/shoal/v1/services/{id}/rebalance" => rollouts::rebalance_status),
        route!(GET "/services/{id}/logs" => logs::of_service),
        route!(GET "/tasks" => tasks::list),
        route!(GET "/tasks/{id}" => tasks::inspect),
        route!(GET "/tasks/{id}/logs" => logs::of_task),
        route!(GET "/secrets" => payloads::list::<Secret>),
        route!(POST "/secrets/create" => payloads::create::<Secret>),
        route!(GET "/secrets/{id}" => payloads::inspect::<Secret>),
        route!(DELETE "/secrets/{id}" => payloads::remove::<Secret>),
        route!(POST "/secrets/{id}/update" => payloads::update::<Secret>),
        route!(GET "/configs" => payloads::list::<Config>),
        route!(POST "/configs/create" => payloads::create::<Config>),
        route!(GET "/configs/{id}" => payloads::inspect::<Config>),
        route!(DELETE "/configs/{id}" => payloads::remove::<Config>),
        route!(POST "/configs/{id}/update" => payloads::update::<Config>),
    ]
}
