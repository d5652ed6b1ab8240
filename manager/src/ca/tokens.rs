//! Creates and recognises join tokens.

use std::sync::Arc;

use shoal_kit::ca_client::{TOKEN_ROTATED, TOKEN_UNKNOWN};
use shoal_kit::entropy::Entropy;
use shoal_kit::join_token::JoinToken;
use shoal_manager_core::control::use_token;
use shoal_manager_core::store::Store;
use shoal_manager_core::store::change::{Change, Object};
use shoal_proto::control::{ControlRequest, ControlResponse};
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::object::{Cluster, LimitedToken, TokenSpec};
use shoal_proto::spec::NodeRole;
use shoal_proto::time::Timestamp;
use subtle::ConstantTimeEq;
use tonic::Status;

use super::service::denied;
use super::{CaError, digest, root_der};
use crate::inner::ManagerHandle;

/// Number of rotated and removed tokens to remember.
const RETIRED_LIMIT: usize = 64;

pub(super) fn new_token(root_pem: &str, entropy: &Entropy) -> Result<String, CaError> {
    let mut secret = [0; 16];
    entropy.fill(&mut secret);
    Ok(JoinToken::new(&root_der(root_pem)?, secret).to_string())
}

/// Returns the role and the labels that a token gives to a new node. Counts the use of a limited token in `cluster`.
pub(super) fn redeem(
    store: &Store,
    cluster: &mut Cluster,
    token: &str,
    node: NodeId,
    now: Timestamp,
) -> Result<TokenSpec, Status> {
    token
        .parse::<JoinToken>()
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    let digest = digest(token);
    if let Some(limited) = cluster
        .limited_tokens
        .iter_mut()
        .find(|one| one.digest == digest)
    {
        use_token(store, limited, node, now)
            .map_err(|failure| Status::permission_denied(failure.message))?;
        return Ok(limited.spec.clone());
    }

    // Both tokens are always compared, so that the response time does not tell which one matched.
    let is = |known: &str| bool::from(known.as_bytes().ct_eq(token.as_bytes()));
    let ca = &cluster.root_ca;
    let role = match (is(&ca.worker_token), is(&ca.manager_token)) {
        (_, true) => NodeRole::Manager,
        (true, false) => NodeRole::Worker,
        _ if ca.retired_tokens.contains(&digest) => {
            return Err(denied("the join token was rotated", TOKEN_ROTATED));
        }
        _ => return Err(denied("the join token is wrong", TOKEN_UNKNOWN)),
    };
    Ok(TokenSpec {
        role,
        ..TokenSpec::default()
    })
}

fn digests(cluster: &Cluster) -> Vec<String> {
    let ca = &cluster.root_ca;
    let mut digests = vec![digest(&ca.worker_token), digest(&ca.manager_token)];
    digests.extend(
        cluster
            .limited_tokens
            .iter()
            .map(|token| token.digest.clone()),
    );
    digests
}

/// Remembers the tokens that `changes` replace or remove, so that a node that uses one learns the reason.
pub(crate) fn retire_tokens(store: &Store, changes: &mut [Change]) {
    for change in changes {
        if let Change::Put {
            object: Object::Cluster(cluster),
            ..
        } = change
            && let Some(old) = store.cluster()
        {
            let kept = digests(cluster);
            let retired = &mut Arc::make_mut(cluster).root_ca.retired_tokens;
            retired.extend(digests(old).into_iter().filter(|one| !kept.contains(one)));
            retired.drain(..retired.len().saturating_sub(RETIRED_LIMIT));
        }
    }
}

impl ManagerHandle {
    /// Creates a limited join token. Returns its text, which nobody can ask for again, and its record.
    pub async fn create_token(&self, spec: TokenSpec) -> Result<(String, LimitedToken), Failure> {
        let store = self.read().await?;
        let root = store
            .cluster()
            .map_or("", |cluster| &cluster.root_ca.certificate_pem);
        let token = new_token(root, &self.inner.options.entropy)
            .map_err(|error| Failure::internal(&error))?;
        let digest = digest(&token);
        let request = ControlRequest::CreateJoinToken {
            digest: digest.clone(),
            spec,
        };
        if let ControlResponse::Cluster(cluster) = self.control(request).await?
            && cluster.root_ca.certificate_pem == root
            && let Some(record) = cluster
                .limited_tokens
                .iter()
                .find(|one| one.digest == digest)
        {
            return Ok((token, record.clone()));
        }
        Err(Failure::unavailable(
            "the root certificate was rotated at the same time: try again",
        ))
    }
}
