//! The table of the API's routes.

use shoal_proto::object::{Config, Secret};

use crate::audit;
use crate::context::Context;
use crate::doctor;
use crate::remote::{forward, target};
use crate::router::{Router, route};
use crate::swarm::{
    backups, cluster, http_routes, jobs, join_tokens, logs, managers, nodes, payloads, problems,
    rollouts, services, sessions, stacks, summary, tasks, users, volumes as cluster_volumes, why,
};

type Route = crate::router::Route<Context>;

pub(crate) mod advisories;
pub(crate) mod build;
mod build_cache;
mod checkpoints;
mod classic;
pub(crate) mod containers;
mod debug;
mod distribution;
pub(crate) mod exec;
pub(crate) mod exposure;
pub(crate) mod files;
pub(crate) mod images;
mod networks;
mod ports;
mod refused;
pub(crate) mod signatures;
pub(crate) mod software;
pub(crate) mod streams;
mod swarm;
mod system;
pub(crate) mod usage;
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
    routes.extend(session_routes());
    routes.extend(object_routes());
    routes.extend(task_routes());
    routes.extend(stack_routes());
    routes.extend(proxy_routes());
    routes.extend(problem_routes());
    routes.extend(cluster_volume_routes());
    routes.extend(backup_routes());
    routes.extend(advisory_routes());
    routes.extend(build_routes());
    routes.extend(refused::routes());
    Router::new(routes)
}

fn stack_routes() -> Vec<Route> {
    vec![
        route!(GET "/shoal/v1/stacks", Read => stacks::list),
        route!(GET "/shoal/v1/stacks/{id}", Read => stacks::inspect),
        route!(DELETE "/shoal/v1/stacks/{id}", ChangeStack => stacks::remove),
        route!(POST "/shoal/v1/stacks/{id}/plan", PlanStack => stacks::plan),
        route!(POST "/shoal/v1/stacks/{id}/deploy", ChangeStack => stacks::deploy),
        route!(POST "/shoal/v1/stacks/{id}/rollback", ChangeStack => stacks::roll_back),
        route!(GET "/shoal/v1/stacks/{id}/history", Read => stacks::history),
        route!(GET "/shoal/v1/stacks/{id}/images", PlanStack => stacks::images::show),
        route!(POST "/shoal/v1/stacks/{id}/images", ChangeStack => stacks::images::receive),
    ]
}

fn proxy_routes() -> Vec<Route> {
    vec![
        route!(GET "/shoal/v1/routes", Read => http_routes::list),
        route!(GET "/shoal/v1/routes/ca", Read => http_routes::local_authority),
        route!(POST "/shoal/v1/routes/{host}/retry", RetryCertificate => http_routes::retry),
    ]
}

fn problem_routes() -> Vec<Route> {
    vec![
        route!(GET "/shoal/v1/problems", Read => problems::list),
        route!(POST "/shoal/v1/problems/mute", Admin => problems::mute),
        route!(GET "/shoal/v1/receivers", AdminRead => problems::list_receivers),
        route!(POST "/shoal/v1/receivers/{name}", Admin => problems::add_receiver),
        route!(DELETE "/shoal/v1/receivers/{name}", Admin => problems::remove_receiver),
        route!(POST "/shoal/v1/receivers/{name}/test", Admin => problems::test_receiver),
    ]
}

fn cluster_volume_routes() -> Vec<Route> {
    vec![
        route!(GET "/shoal/v1/volumes", Read => cluster_volumes::list),
        route!(GET "/shoal/v1/volumes/{name}", Read => cluster_volumes::inspect),
        route!(POST "/shoal/v1/volumes/{name}/move", ChangeVolume => cluster_volumes::begin_move),
        route!(POST "/shoal/v1/volumes/{name}/cancel", ChangeVolume => cluster_volumes::cancel_move),
        route!(POST "/shoal/v1/volumes/{name}/use", ChangeVolume => cluster_volumes::choose),
        route!(POST "/shoal/v1/volumes/{name}/forget", ChangeVolume => cluster_volumes::forget),
        route!(GET "/shoal/v1/nodes/{id}/volumes", Read => cluster_volumes::of_node),
    ]
}

fn backup_routes() -> Vec<Route> {
    vec![
        route!(GET "/shoal/v1/backup-targets", Read => backups::list_targets),
        route!(POST "/shoal/v1/backup-targets", Admin => backups::add_target),
        route!(DELETE "/shoal/v1/backup-targets/{name}", Admin => backups::remove_target),
        route!(POST "/shoal/v1/backup-targets/{name}/update", Admin => backups::update_target),
        route!(POST "/shoal/v1/backup-targets/{name}/run", Admin => backups::run_target),
        route!(POST "/shoal/v1/backup-targets/{name}/check", Admin => backups::check),
        route!(POST "/shoal/v1/backup-targets/{name}/prune", Admin => backups::prune),
        route!(POST "/shoal/v1/backup-targets/{name}/password", Admin => backups::change_password),
        route!(POST "/shoal/v1/backup-targets/{name}/repair", Admin => backups::repair),
        route!(GET "/shoal/v1/backups", ListBackups => backups::list),
        route!(POST "/shoal/v1/services/{id}/backup", ChangeService => backups::run_service),
        route!(POST "/shoal/v1/volumes/{name}/restore", ChangeVolume => cluster_volumes::restore),
        route!(POST "/shoal/v1/volumes/{name}/restore-id", ChangeVolume => cluster_volumes::restore_id),
        route!(POST "/shoal/v1/volumes/{name}/try", ChangeVolume => cluster_volumes::try_backup),
        route!(POST "/shoal/v1/services/{id}/accept", ChangeService => backups::accept),
        route!(GET "/shoal/v1/volumes/{name}/standby", Read => cluster_volumes::standby),
        route!(POST "/shoal/v1/volumes/{name}/promote", ChangeVolume => cluster_volumes::promote),
        route!(POST "/shoal/v1/site/restore", Admin => backups::restore_site),
        route!(POST "/shoal/v1/site/restore-volumes", Admin => backups::restore_awaited),
        route!(POST "/shoal/v1/site/confirm", Admin => backups::confirm),
    ]
}

fn advisory_routes() -> Vec<Route> {
    vec![
        route!(GET "/shoal/v1/advisories", Read => advisories::list),
        route!(DELETE "/shoal/v1/advisories", Admin => advisories::remove),
        route!(GET "/shoal/v1/advisories/ecosystems", AdminRead => advisories::ecosystems),
        route!(POST "/shoal/v1/advisories/import", Admin => advisories::import),
        route!(POST "/shoal/v1/advisories/update", Admin => advisories::update),
        route!(GET "/shoal/v1/images/{name...}/scan", AdminRead => advisories::scan_image),
    ]
}

fn task_routes() -> Vec<Route> {
    vec![
        route!(GET "/shoal/v1/targets/{name}", Read => target::resolve),
        route!(POST "/shoal/v1/tasks/{id}/exec", EnterTask => forward::create_exec),
        route!(POST "/shoal/v1/tasks/{id}/exec/{exec}/start", InspectTask => forward::start_exec),
        route!(POST "/shoal/v1/tasks/{id}/exec/{exec}/resize", InspectTask => forward::resize_exec),
        route!(GET "/shoal/v1/tasks/{id}/exec/{exec}/json", InspectTask => forward::inspect_exec),
        route!(HEAD "/shoal/v1/tasks/{id}/archive", InspectTask => forward::stat),
        route!(GET "/shoal/v1/tasks/{id}/archive", EnterTask => forward::archive),
        route!(PUT "/shoal/v1/tasks/{id}/archive", EnterTask => forward::extract),
        route!(GET "/shoal/v1/tasks/{id}/top", InspectTask => forward::top),
        route!(POST "/shoal/v1/tasks/{id}/connect", EnterTask => forward::connect),
        route!(GET "/shoal/v1/scan", Read => exposure::scan),
        route!(GET "/shoal/v1/exposure", Read => exposure::show),
        route!(GET "/shoal/v1/usage/tasks", Read => usage::of_tasks),
        route!(GET "/shoal/v1/usage/nodes", Read => usage::of_nodes),
        route!(GET "/shoal/v1/nodes/{id}/usage", Read => usage::of_node),
        route!(GET "/shoal/v1/services/{id}/usage", Read => usage::of_service),
    ]
}

fn system_routes() -> Vec<Route> {
    vec![
        route!(GET "/_ping", Read => system::ping),
        route!(HEAD "/_ping", Read => system::ping),
        route!(GET "/version", Read => system::version),
        route!(GET "/info", Read => system::info),
        route!(GET "/shoal/v1/whoami", Read => system::who_am_i),
        route!(GET "/events", Read => system::events),
        route!(GET "/system/df", AdminRead => system::disk_usage),
        route!(GET "/debug/vars", AdminRead => debug::vars),
        route!(GET "/debug/pprof", AdminRead => debug::index),
        route!(GET "/debug/pprof/", AdminRead => debug::index),
        route!(GET "/debug/pprof/goroutine", AdminRead => debug::dump),
        route!(GET "/debug/pprof/{profile}", AdminRead => debug::profile),
    ]
}

fn container_routes() -> Vec<Route> {
    vec![
        route!(GET "/containers/json", AdminRead => containers::list),
        route!(POST "/containers/create", Admin => containers::create),
        route!(POST "/containers/prune", Admin => containers::prune),
        route!(GET "/containers/{id}/json", AdminRead => containers::inspect),
        route!(GET "/containers/{id}/top", AdminRead => containers::top),
        route!(GET "/containers/{id}/stats", AdminRead => streams::stats),
        route!(GET "/containers/{id}/logs", AdminRead => streams::logs),
        route!(POST "/containers/{id}/attach", Admin => streams::attach),
        route!(GET "/containers/{id}/attach/ws", Admin => streams::attach_websocket),
        route!(POST "/containers/{id}/start", Admin => containers::start),
        route!(POST "/containers/{id}/stop", Admin => containers::stop),
        route!(POST "/containers/{id}/restart", Admin => containers::restart),
        route!(POST "/containers/{id}/kill", Admin => containers::kill),
        route!(POST "/containers/{id}/pause", Admin => containers::pause),
        route!(POST "/containers/{id}/unpause", Admin => containers::unpause),
        route!(POST "/containers/{id}/rename", Admin => containers::rename),
        route!(POST "/containers/{id}/update", Admin => containers::update),
        route!(POST "/containers/{id}/resize", AdminRead => containers::resize),
        route!(POST "/containers/{id}/wait", AdminRead => streams::wait),
        route!(POST "/containers/{id}/exec", Admin => exec::create),
        route!(POST "/containers/{id}/checkpoints", Admin => checkpoints::create),
        route!(GET "/containers/{id}/checkpoints", AdminRead => checkpoints::list),
        route!(DELETE "/containers/{id}/checkpoints/{checkpoint}", Admin => checkpoints::remove),
        // `{id...}` also matches the name of a link, which contains a slash (`container/alias`).
        route!(DELETE "/containers/{id...}", Admin => containers::remove),
        route!(POST "/exec/{id}/start", Admin => exec::start),
        route!(POST "/exec/{id}/resize", AdminRead => exec::resize),
        route!(GET "/exec/{id}/json", AdminRead => exec::inspect),
    ]
}

fn file_routes() -> Vec<Route> {
    vec![
        route!(HEAD "/containers/{id}/archive", AdminRead => files::stat),
        route!(GET "/containers/{id}/archive", Admin => files::archive),
        route!(PUT "/containers/{id}/archive", Admin => files::extract),
        route!(GET "/containers/{id}/export", Admin => files::export),
        route!(GET "/containers/{id}/changes", AdminRead => files::changes),
        route!(POST "/commit", Admin => files::commit),
    ]
}

fn image_routes() -> Vec<Route> {
    vec![
        route!(GET "/images/json", AdminRead => images::list),
        route!(GET "/images/get", Admin => images::save_many),
        route!(GET "/images/search", AdminRead => images::search),
        route!(POST "/images/create", Admin => images::create),
        route!(POST "/images/load", Admin => images::load),
        route!(POST "/images/prune", Admin => images::prune),
        route!(POST "/images/verify", Admin => images::verify),
        route!(GET "/images/{name...}/json", AdminRead => images::inspect),
        route!(GET "/images/{name...}/history", AdminRead => images::history),
        route!(GET "/shoal/v1/images/software", AdminRead => software::list),
        route!(GET "/shoal/v1/images/spdx", AdminRead => software::document),
        route!(GET "/images/{name...}/get", Admin => images::save_one),
        route!(POST "/images/{name...}/tag", Admin => images::tag),
        route!(POST "/images/{name...}/push", Admin => images::push),
        route!(POST "/auth", Admin => images::login),
        route!(DELETE "/images/{name...}", Admin => images::remove),
        route!(GET "/distribution/{name...}/json", ResolveImage => distribution::inspect),
        route!(POST "/distribution/{name...}/platforms", Admin => images::push_list),
        route!(GET "/shoal/v1/signatures", ResolveImage => signatures::search),
        route!(POST "/shoal/v1/signatures", Admin => signatures::add),
    ]
}

fn build_routes() -> Vec<Route> {
    vec![
        route!(POST "/grpc", Admin => build::grpc),
        route!(POST "/session", Admin => build::session),
        route!(POST "/build", Admin => classic::classic),
        route!(POST "/build/cancel", Admin => classic::cancel),
        route!(POST "/build/prune", Admin => build_cache::prune),
        route!(GET "/build/cache/export", Admin => build_cache::export),
        route!(POST "/build/cache/import", Admin => build_cache::import),
    ]
}

fn network_and_volume_routes() -> Vec<Route> {
    vec![
        route!(POST "/shoal/v1/networks/{id}/subnets", Admin => networks::add_subnets),
        route!(GET "/shoal/v1/ports/exemption", AdminRead => ports::show_exemption),
        route!(POST "/shoal/v1/ports/exemption", Admin => ports::exempt),
        route!(DELETE "/shoal/v1/ports/exemption", Admin => ports::end_exemption),
        route!(GET "/networks", Read => networks::list),
        // As in dockerd, `/networks` is the only path that is also served with a slash at its end.
        route!(GET "/networks/", Read => networks::list),
        route!(POST "/networks/create", Create => networks::create),
        route!(POST "/networks/prune", Admin => networks::prune),
        route!(GET "/networks/{id...}", Read => networks::inspect),
        route!(DELETE "/networks/{id...}", ChangeNetwork => networks::remove),
        route!(POST "/networks/{id...}/connect", Admin => networks::connect),
        route!(POST "/networks/{id...}/disconnect", Admin => networks::disconnect),
        route!(GET "/volumes", AdminRead => volumes::list),
        route!(POST "/volumes/create", Admin => volumes::create),
        route!(POST "/volumes/prune", Admin => volumes::prune),
        route!(GET "/volumes/{name}", AdminRead => volumes::inspect),
        route!(DELETE "/volumes/{name}", Admin => volumes::remove),
    ]
}

fn cluster_routes() -> Vec<Route> {
    vec![
        route!(GET "/swarm", Admin => cluster::inspect),
        route!(POST "/swarm/init", Admin => cluster::init),
        route!(POST "/swarm/join", Admin => cluster::join),
        route!(POST "/shoal/v1/reconnect", Admin => cluster::reconnect),
        route!(POST "/swarm/leave", Admin => cluster::leave),
        route!(POST "/swarm/update", Admin => cluster::update),
        route!(GET "/swarm/unlockkey", Admin => cluster::unlock_key),
        route!(POST "/swarm/unlock", Admin => cluster::unlock),
        route!(POST "/swarm/backup", Admin => swarm::back_up),
        route!(GET "/shoal/v1/images", Read => swarm::needed_images),
        route!(POST "/swarm/restore", Admin => swarm::restore),
        route!(GET "/shoal/v1/root-rotation", Read => join_tokens::rotation),
        route!(GET "/shoal/v1/join-tokens", AdminRead => join_tokens::list_tokens),
        route!(POST "/shoal/v1/join-tokens", Admin => join_tokens::create_token),
        route!(DELETE "/shoal/v1/join-tokens/{id}", Admin => join_tokens::remove_token),
        route!(GET "/shoal/v1/doctor", Oversee => doctor::report),
        route!(POST "/shoal/v1/doctor/knock", Admin => doctor::knocks::obey),
        route!(GET "/shoal/v1/managers", Read => managers::list),
        route!(GET "/shoal/v1/users", AdminRead => users::list),
        route!(POST "/shoal/v1/users", Admin => users::create),
        route!(POST "/shoal/v1/users/{id}/route-hosts", Admin => users::change_hosts),
        route!(DELETE "/shoal/v1/users/{id}", Admin => users::remove),
        route!(GET "/shoal/v1/audit", Oversee => audit::routes::list),
        route!(GET "/nodes", Read => nodes::list),
        route!(GET "/nodes/{id}", Read => nodes::inspect),
        route!(POST "/nodes/{id}/update", Admin => nodes::update),
        route!(GET "/shoal/v1/nodes/{id}/drain", Read => rollouts::drain_status),
        route!(POST "/shoal/v1/nodes/{id}/drain", Admin => rollouts::drain),
        route!(DELETE "/nodes/{id}", Admin => nodes::remove),
    ]
}

fn session_routes() -> Vec<Route> {
    vec![
        route!(POST "/shoal/v1/users/{id}/link", OwnUser => sessions::link),
        route!(DELETE "/shoal/v1/users/{id}/sessions", OwnUser => sessions::end),
        route!(GET "/shoal/v1/dashboard/sessions", Read => sessions::list),
        route!(POST "/shoal/v1/dashboard/sign-in", SignIn => sessions::sign_in),
        route!(POST "/shoal/v1/dashboard/sign-out", SignOut => sessions::sign_out),
    ]
}

fn object_routes() -> Vec<Route> {
    vec![
        route!(GET "/services", Read => services::list),
        route!(POST "/services/create", Create => services::create),
        route!(POST "/shoal/v1/services/import", Admin => services::import),
        route!(GET "/services/{id}", Read => services::inspect),
        route!(DELETE "/services/{id}", ChangeService => services::remove),
        route!(POST "/services/{id}/update", ChangeService => services::update),
        route!(POST "/shoal/v1/services/{id}/restart", ChangeService => services::restart),
        route!(POST "/shoal/v1/services/{id}/run", ChangeService => jobs::run),
        route!(POST "/shoal/v1/services/{id}/pause", ChangeService => rollouts::pause),
        route!(POST "/shoal/v1/services/{id}/resume", ChangeService => rollouts::resume),
        route!(POST "/shoal/v1/services/{id}/promote", ChangeService => rollouts::promote),
        route!(POST "/shoal/v1/services/{id}/rollback", ChangeService => rollouts::roll_back),
        route!(GET "/shoal/v1/services/{id}/history", Read => rollouts::history),
        route!(GET "/shoal/v1/services/{id}/why", ReadLogs => why::diagnose),
        route!(POST "/shoal/v1/services/{id}/rebalance", ChangeService => rollouts::rebalance),
        route!(GET "/shoal/v1/services/{id}/rebalance", Read => rollouts::rebalance_status),
        route!(GET "/services/{id}/logs", ReadLogs => logs::of_service),
        route!(GET "/shoal/v1/summary", Read => summary::show),
        route!(GET "/shoal/v1/services/{id}/tasks", Read => summary::tasks::of_service),
        route!(GET "/shoal/v1/nodes/{id}/tasks", Read => summary::tasks::of_node),
        route!(GET "/tasks", Read => tasks::list),
        route!(GET "/tasks/{id}", Read => tasks::inspect),
        route!(GET "/tasks/{id}/logs", ReadLogs => logs::of_task),
        route!(GET "/secrets", Read => payloads::list::<Secret>),
        route!(POST "/secrets/create", Create => payloads::create::<Secret>),
        route!(GET "/secrets/{id}", Read => payloads::inspect::<Secret>),
        route!(DELETE "/secrets/{id}", ChangeSecret => payloads::remove::<Secret>),
        route!(POST "/secrets/{id}/update", ChangeSecret => payloads::update::<Secret>),
        route!(GET "/configs", Read => payloads::list::<Config>),
        route!(POST "/configs/create", Create => payloads::create::<Config>),
        route!(GET "/configs/{id}", Read => payloads::inspect::<Config>),
        route!(DELETE "/configs/{id}", ChangeConfig => payloads::remove::<Config>),
        route!(POST "/configs/{id}/update", ChangeConfig => payloads::update::<Config>),
    ]
}
