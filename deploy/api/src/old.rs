//! Refuses the routes that the level of the cluster lacks.
//!
//! The manager refuses each such write. So only those routes need a row that read objects of a higher level, or look
//! one up before they write.

use http::Method;
use shoal_manager_core::store::Store;
use shoal_manager_core::store::old::requests::{
    BACKUPS, HOSTS, IMAGES, IMPORTS, Need, PASSWORDS, PROBLEMS, ROLLOUTS, ROUTES, SOUNDNESS,
    STACKS, VOLUMES, meet,
};

use crate::access::Directory;
use crate::error::ApiError;

/// Nodes of lower levels would run a sent image for any stack.
const FIRST_GUARDING_LEVEL: u32 = 4;

fn needs_of(method: &Method, pattern: &str) -> &'static [Need] {
    let Some(path) = pattern.strip_prefix("/shoal/v1/") else {
        return &[];
    };
    match Vec::from_iter(path.split('/'))[..] {
        ["images"] => &[IMAGES],
        ["stacks", _] if method == Method::DELETE => &[STACKS],
        ["stacks", _, "plan" | "deploy" | "rollback" | "history"] => &[STACKS],
        [
            "services",
            _,
            "pause" | "resume" | "promote" | "rollback" | "history" | "rebalance",
        ]
        | ["nodes", _, "drain"] => &[ROLLOUTS],
        ["backup-targets", _, "password"] => &[BACKUPS, PASSWORDS],
        ["backup-targets", _, "repair"] | ["volumes", _, "try"] | ["services", _, "accept"] => {
            &[BACKUPS, SOUNDNESS]
        }
        ["backup-targets", ..]
        | ["backups"]
        | ["services", _, "backup"]
        | [
            "volumes",
            _,
            "restore" | "restore-id" | "standby" | "promote",
        ]
        | ["site", "restore-volumes" | "confirm"] => &[BACKUPS],
        ["volumes", ..] | ["nodes", _, "volumes"] => &[VOLUMES],
        ["routes", _, "retry"] => &[ROUTES],
        ["users", _, "route-hosts"] => &[HOSTS],
        ["problems", "mute"] => &[PROBLEMS],
        ["services", "import"] => &[IMPORTS],
        _ => &[],
    }
}

/// Fails if the level of the cluster lacks a route. The level may have just risen, so only a confirmed store can refuse.
/// Without a manager, the handler tells the reason.
pub(crate) async fn check_route(
    directory: &impl Directory,
    method: &Method,
    pattern: &str,
) -> Result<(), ApiError> {
    let needs = needs_of(method, pattern);
    if needs.is_empty()
        || directory
            .local()
            .is_none_or(|store| meet(&store, needs).is_ok())
    {
        return Ok(());
    }
    Ok(meet(&directory.confirmed().await?, needs)?)
}

/// Returns the reason why the cluster takes no images yet.
pub(crate) fn obstacle_to_images(store: &Store) -> Option<String> {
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
        obstacle_to_images(&store)
    }

    /// Returns the number of the routes that a level lacks.
    fn refused_at(level: u32) -> usize {
        let cluster = with(|cluster: &mut Cluster| cluster.level = level);
        let mut store = Store::new();
        apply(&mut store, &[Change::put(cluster)]);

        let router = crate::routes::router();
        let needs = router
            .routes()
            .iter()
            .map(|route| needs_of(&route.method, route.pattern));
        needs.filter(|needs| meet(&store, needs).is_err()).count()
    }

    /// A renamed route would silently lose its row.
    #[test]
    fn each_level_refuses_the_routes_of_the_later_ones() {
        assert_eq!([2, 3, 4, 5].map(refused_at), [44, 29, 5, 0]);
    }

    #[test]
    fn no_image_is_taken_while_an_older_release_may_run() {
        assert!(obstacle_at(3, 4).unwrap().ends_with("finish the upgrade"));
        assert!(obstacle_at(4, 3).unwrap().ends_with("upgrade the node w1"));
        assert_eq!(obstacle_at(4, 4), None);
    }
}
