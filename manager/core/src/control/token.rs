//! Creates, uses and removes limited join tokens.

use std::time::Duration;

use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::id::NodeId;
use shoal_proto::object::{Cluster, LimitedToken, TokenSpec};
use shoal_proto::spec::NodeSpec;
use shoal_proto::time::Timestamp;

use super::{Planned, Reply, one};
use crate::services::validate;
use crate::store::Store;
use crate::store::change::Change;

/// Each counted use writes all tokens, so their number and size have limits.
const TOKEN_LIMIT: usize = 250;
const LABEL_LIMIT_BYTES: usize = 2048;

fn cluster_of(store: &Store) -> Result<Cluster, Failure> {
    let cluster = store.cluster().map(|cluster| Cluster::clone(cluster));
    cluster.ok_or_else(|| Failure::unavailable("the cluster is not initialized yet"))
}

fn check(spec: &TokenSpec) -> Result<(), Failure> {
    if spec.ttl.is_some_and(|ttl| ttl < Duration::from_secs(1)) {
        return Err(Failure::invalid(
            "the TTL of a join token must be at least 1s",
        ));
    }
    if spec.uses == Some(0) {
        return Err(Failure::invalid(
            "the uses of a join token must be at least 1",
        ));
    }
    let sizes = spec
        .labels
        .iter()
        .map(|(name, value)| name.len() + value.len());
    if sizes.sum::<usize>() > LABEL_LIMIT_BYTES {
        return Err(Failure::invalid(format!(
            "the labels of a join token must have at most {LABEL_LIMIT_BYTES} bytes"
        )));
    }

    validate::node(&NodeSpec {
        labels: spec.labels.clone(),
        ..NodeSpec::default()
    })
}

/// Returns whether a node was admitted, but has had no session yet.
fn is_joining(store: &Store, id: NodeId) -> bool {
    store
        .node(id)
        .is_some_and(|node| node.description.is_none())
}

/// Returns whether a token can never admit a node again.
fn is_spent(store: &Store, token: &LimitedToken, now: Timestamp) -> bool {
    let is_awaited = token.joining.iter().any(|id| is_joining(store, *id));
    token.has_expired(now) || token.is_used_up() && !is_awaited
}

/// Stores a token, and forgets the spent ones.
pub(super) fn create(
    store: &Store,
    digest: &str,
    spec: &TokenSpec,
    now: Timestamp,
) -> Result<Planned, Failure> {
    check(spec)?;
    let mut cluster = cluster_of(store)?;
    cluster
        .limited_tokens
        .retain(|token| !is_spent(store, token, now));
    if cluster.limited_tokens.len() >= TOKEN_LIMIT {
        return Err(Failure::conflict(format!(
            "the cluster has {TOKEN_LIMIT} limited join tokens already: remove one with `swarm join-token rm`"
        )));
    }

    cluster.limited_tokens.push(LimitedToken {
        digest: digest.to_owned(),
        spec: spec.clone(),
        created_at: now,
        ..LimitedToken::default()
    });
    let reply = Reply::Cluster(cluster.id);
    Ok(one(Change::update(cluster), reply))
}

pub(super) fn remove(store: &Store, id: &str) -> Result<Planned, Failure> {
    let mut cluster = cluster_of(store)?;
    let place = cluster
        .limited_tokens
        .iter()
        .position(|token| token.id() == id);
    let place = place.ok_or_else(|| Failure::not_found(format!("join token {id} not found")))?;
    cluster.limited_tokens.remove(place);
    Ok(one(Change::update(cluster), Reply::Done))
}

/// Counts the join of a node. The caller has to store the token and the new node in one entry.
pub fn use_token(
    store: &Store,
    token: &mut LimitedToken,
    node: NodeId,
    now: Timestamp,
) -> Result<(), Failure> {
    let refuse = |reason| {
        let message = format!("the join token {reason}: ask a manager for a new one");
        Err(Failure::new(ErrorKind::PermissionDenied, message))
    };
    if token.has_expired(now) {
        return refuse("has expired");
    }

    token.joining.retain(|id| is_joining(store, *id));
    if token.spec.uses.is_none() || token.joining.contains(&node) {
        return Ok(());
    }
    if token.is_used_up() {
        return refuse("is used up");
    }

    token.used += 1;
    token.joining.push(node);
    Ok(())
}

#[cfg(test)]
mod tests {
    use shoal_proto::control::ControlRequest;
    use shoal_proto::object::Node;

    use super::*;
    use crate::testing::World;

    fn add(
        world: &mut World,
        digest: &str,
        change: fn(&mut TokenSpec),
    ) -> Result<Vec<LimitedToken>, Failure> {
        let mut spec = TokenSpec::default();
        change(&mut spec);
        let digest = digest.to_owned();
        world.request(ControlRequest::CreateJoinToken { digest, spec })?;
        Ok(cluster_of(&world.store)?.limited_tokens)
    }

    #[test]
    fn only_a_node_without_a_session_may_repeat_the_last_use() {
        let mut world = World::new(0);
        let mut token = add(&mut world, "a", |spec| spec.uses = Some(1))
            .unwrap()
            .remove(0);
        let mut admits = |world: &World, node| {
            use_token(&world.store, &mut token, NodeId::from_bits(node), world.now).is_ok()
        };
        assert!(admits(&world, 1));
        world.apply(&[Change::create(Node {
            id: NodeId::from_bits(1),
            ..Node::default()
        })]);
        assert!(!admits(&world, 2));
        assert!(admits(&world, 1));

        world.change_node(1, |node| node.description = Some(Default::default()));
        assert!(!admits(&world, 1));
    }

    #[test]
    fn an_expired_token_is_refused_and_later_forgotten() {
        let mut world = World::new(0);
        let mut tokens = add(&mut world, "a", |spec| {
            spec.ttl = Some(Duration::from_secs(60))
        })
        .unwrap();
        let mut join = |world: &World| {
            use_token(
                &world.store,
                &mut tokens[0],
                NodeId::from_bits(1),
                world.now,
            )
        };
        world.pass(59);
        assert_eq!(join(&world), Ok(()));
        world.pass(1);
        assert!(join(&world).unwrap_err().message.contains("expired"));

        assert_eq!(add(&mut world, "b", |_| {}).unwrap().len(), 1);
        assert_eq!(
            remove(&world.store, "a").unwrap_err().kind,
            ErrorKind::NotFound
        );
    }

    #[test]
    fn bad_values_are_refused_by_name() {
        let refusal =
            |change: fn(&mut TokenSpec)| add(&mut World::new(0), "a", change).unwrap_err().message;
        assert!(refusal(|spec| spec.uses = Some(0)).contains("uses"));
        assert!(refusal(|spec| spec.ttl = Some(Duration::ZERO)).contains("TTL"));
        assert!(
            refusal(|spec| spec.labels = [(String::new(), "a".into())].into()).contains("label")
        );
        assert!(
            refusal(|spec| spec.labels = [("a".into(), "a".repeat(3000))].into()).contains("bytes")
        );
    }
}
