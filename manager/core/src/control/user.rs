//! Creates and removes users.

use shoal_proto::error::Failure;
use shoal_proto::level::Feature;
use shoal_proto::object::{Cluster, User, UserCa};

use super::{Planned, Reply, one};
use crate::change::Change;
use crate::store::Store;

fn cluster_of(store: &Store) -> Result<Cluster, Failure> {
    store.require(Feature::Users, "a user")?;
    let cluster = store.cluster().map(|cluster| Cluster::clone(cluster));
    cluster.ok_or_else(|| Failure::unavailable("the cluster is not initialized yet"))
}

pub(super) fn create(store: &Store, user: &User, ca: &UserCa) -> Result<Planned, Failure> {
    let mut cluster = cluster_of(store)?;
    let name = &user.spec.name;
    if cluster.users.iter().any(|other| other.spec.name == *name) {
        return Err(Failure::conflict(format!("user {name} already exists")));
    }
    if cluster.user_ca.get_or_insert_with(|| ca.clone()) != ca {
        return Err(Failure::unavailable(
            "another request has created the CA of the users: try again",
        ));
    }

    cluster.users.push(user.clone());
    Ok(one(Change::update(cluster), Reply::Done))
}

pub(super) fn remove(store: &Store, name: &str) -> Result<Planned, Failure> {
    let mut cluster = cluster_of(store)?;
    let index = cluster.users.iter().position(|user| user.spec.name == name);
    let index = index.ok_or_else(|| Failure::not_found(format!("user {name} not found")))?;
    cluster.users.remove(index);
    Ok(one(Change::update(cluster), Reply::Done))
}
