//! Creates and removes users, and grants them hosts.

use std::collections::BTreeSet;

use shoal_proto::error::Failure;
use shoal_proto::network::route::parse_host;
use shoal_proto::object::{Cluster, User, UserCa, UserRole, UserSpec};

use super::{Planned, Reply, one};
use crate::store::Store;
use crate::store::change::Change;

/// Each change of the cluster's object writes all users into one raft entry, so their size is bounded.
const MAX_USERS: usize = 500;
const MAX_STACKS: usize = 32;
const MAX_HOSTS: usize = 64;
const MAX_HOSTS_BYTES: usize = 2048;
const LONGEST_NAME: usize = 64;

/// A name has no colon, by which the audit tells other callers from users.
fn check_name(name: &str) -> Result<(), Failure> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte);
    let begins_well = name.starts_with(|first: char| first.is_ascii_alphanumeric());
    if begins_well && name.len() <= LONGEST_NAME && name.bytes().all(is_allowed) {
        return Ok(());
    }

    Err(Failure::invalid(format!(
        "invalid user name {name:?}: use up to {LONGEST_NAME} characters of [a-zA-Z0-9-_.@], and begin with a letter \
         or a digit"
    )))
}

fn check_stacks(spec: &UserSpec) -> Result<(), Failure> {
    for stack in &spec.stacks {
        super::stack::check_name(stack)?;
    }

    match (spec.role, spec.stacks.len()) {
        (UserRole::Deployer, 1..=MAX_STACKS) | (UserRole::Viewer | UserRole::Admin, 0) => Ok(()),
        (UserRole::Deployer, _) => Err(Failure::invalid(format!(
            "a deployer needs 1 to {MAX_STACKS} stacks: name them with --stack"
        ))),
        (role, _) => Err(Failure::invalid(format!(
            "the role {} covers the whole cluster: only a deployer has stacks",
            role.into_str()
        ))),
    }
}

fn check_hosts(spec: &UserSpec) -> Result<(), Failure> {
    if spec.hosts.is_empty() {
        return Ok(());
    }

    if spec.role != UserRole::Deployer {
        return Err(Failure::invalid(format!(
            "{} has the role {}: only a deployer is granted hosts",
            spec.name,
            spec.role.into_str()
        )));
    }

    let bytes: usize = spec.hosts.iter().map(String::len).sum();
    if spec.hosts.len() > MAX_HOSTS || bytes > MAX_HOSTS_BYTES {
        return Err(Failure::invalid(format!(
            "a deployer can have up to {MAX_HOSTS} hosts with {MAX_HOSTS_BYTES} characters \
             together: grant a whole domain, such as *.example.com"
        )));
    }

    // Routes have their hosts in this form, so another spelling would grant nothing.
    for host in &spec.hosts {
        let usual = parse_host(host).map_err(Failure::invalid)?;
        if usual != *host {
            return Err(Failure::invalid(format!(
                "write the host {host:?} as {usual}"
            )));
        }
    }
    Ok(())
}

pub(super) fn position(cluster: &Cluster, name: &str) -> Result<usize, Failure> {
    let index = cluster.users.iter().position(|user| user.spec.name == name);
    index.ok_or_else(|| Failure::not_found(format!("user {name} not found")))
}

pub(super) fn cluster_of(store: &Store) -> Result<Cluster, Failure> {
    let cluster = store.cluster().map(|cluster| Cluster::clone(cluster));
    cluster.ok_or_else(|| Failure::unavailable("the cluster is not initialized yet"))
}

pub(super) fn create(store: &Store, user: &User, ca: &UserCa) -> Result<Planned, Failure> {
    let mut cluster = cluster_of(store)?;
    let name = &user.spec.name;
    check_name(name)?;
    check_stacks(&user.spec)?;
    check_hosts(&user.spec)?;

    if cluster.users.iter().any(|other| other.spec.name == *name) {
        return Err(Failure::conflict(format!("user {name} already exists")));
    }
    if cluster.users.len() >= MAX_USERS {
        return Err(Failure::conflict(format!(
            "the cluster has its maximum of {MAX_USERS} users: remove one first"
        )));
    }
    if cluster.user_ca.get_or_insert_with(|| ca.clone()) != ca {
        return Err(Failure::unavailable(
            "another request has created the CA of the users: try again",
        ));
    }

    cluster.users.push(user.clone());
    Ok(one(Change::update(cluster), Reply::Done))
}

pub(super) fn grant_hosts(
    store: &Store,
    name: &str,
    hosts: &BTreeSet<String>,
) -> Result<Planned, Failure> {
    let mut cluster = cluster_of(store)?;
    let index = position(&cluster, name)?;
    let spec = &mut cluster.users[index].spec;
    spec.hosts.clone_from(hosts);
    check_hosts(spec)?;
    Ok(one(Change::update(cluster), Reply::Done))
}

pub(super) fn remove(store: &Store, name: &str) -> Result<Planned, Failure> {
    let mut cluster = cluster_of(store)?;
    let index = position(&cluster, name)?;
    cluster.users.remove(index);
    Ok(one(Change::update(cluster), Reply::Done))
}

#[cfg(test)]
mod tests {
    use shoal_proto::control::ControlRequest;
    use shoal_proto::object::UserRole::{Admin, Deployer, Viewer};

    use super::*;
    use crate::testing::World;

    fn add(
        world: &mut World,
        name: &str,
        role: UserRole,
        stacks: &[&str],
        ca: &str,
    ) -> Result<(), String> {
        let spec = UserSpec {
            hosts: BTreeSet::new(),
            name: name.to_owned(),
            role,
            stacks: stacks.iter().map(ToString::to_string).collect(),
        };
        let user = User {
            spec,
            ..User::default()
        };
        let ca = UserCa {
            certificate_pem: ca.to_owned(),
            ..UserCa::default()
        };

        send(
            world,
            ControlRequest::CreateUser {
                user: Box::new(user),
                ca: Box::new(ca),
            },
        )
    }

    fn send(world: &mut World, request: ControlRequest) -> Result<(), String> {
        world
            .request(request)
            .map(drop)
            .map_err(|failure| failure.message)
    }

    #[test]
    fn invalid_users_are_refused_with_the_reason() {
        let mut world = World::new(0);
        add(&mut world, "ci@example.com", Deployer, &["shop"], "").unwrap();

        for (name, role, stacks, reason) in [
            ("ci@example.com", Admin, &[][..], "already exists"),
            ("", Admin, &[], "user name"),
            ("..", Admin, &[], "user name"),
            ("unix:0", Admin, &[], "user name"),
            (&"a".repeat(65), Admin, &[], "user name"),
            ("ann", Deployer, &[], "--stack"),
            ("ann", Deployer, &[""], "stack name"),
            ("ann", Deployer, &["a,b"], "stack name"),
            ("ann", Viewer, &["shop"], "only a deployer"),
        ] {
            let message = add(&mut world, name, role, stacks, "").unwrap_err();
            assert!(message.contains(reason), "{message}");
        }
    }

    fn grant(world: &mut World, name: &str, hosts: &[&str]) -> Result<(), String> {
        let hosts = hosts.iter().map(ToString::to_string).collect();
        send(
            world,
            ControlRequest::GrantHosts {
                user: name.to_owned(),
                hosts,
            },
        )
    }

    #[test]
    fn a_grant_replaces_the_hosts_of_a_deployer() {
        let mut world = World::new(0);
        add(&mut world, "ci", Deployer, &["shop"], "").unwrap();
        add(&mut world, "ann", Viewer, &[], "").unwrap();
        grant(&mut world, "ci", &["a.test"]).unwrap();
        grant(&mut world, "ci", &["*.b.test"]).unwrap();

        let many = Vec::from_iter((0..=MAX_HOSTS).map(|number| format!("h{number}.test")));
        let many = Vec::from_iter(many.iter().map(String::as_str));
        for (name, hosts, reason) in [
            ("bob", &["a.test"][..], "not found"),
            ("ann", &["a.test"], "only a deployer"),
            ("ci", &["*"], "not a host name"),
            ("ci", &["*test"], "not a host name"),
            ("ci", &["A.test."], "as a.test"),
            ("ci", &many, "whole domain"),
        ] {
            let message = grant(&mut world, name, hosts).unwrap_err();
            assert!(message.contains(reason), "{message}");
        }

        let hosts = &world.store.cluster().unwrap().users[0].spec.hosts;
        assert_eq!(Vec::from_iter(hosts), ["*.b.test"]);
    }

    #[test]
    fn the_first_authority_outlasts_its_users() {
        let mut world = World::new(0);
        add(&mut world, "ann", Viewer, &[], "first").unwrap();
        world.apply(&remove(&world.store, "ann").unwrap().changes);

        assert!(remove(&world.store, "ann").is_err());
        assert!(add(&mut world, "ann", Viewer, &[], "second").is_err());
        assert_eq!(add(&mut world, "ann", Viewer, &[], "first"), Ok(()));
    }

    #[test]
    fn the_number_of_users_is_bounded() {
        let mut world = World::new(0);
        for number in 0..MAX_USERS {
            add(&mut world, &number.to_string(), Viewer, &[], "").unwrap();
        }

        let message = add(&mut world, "ann", Viewer, &[], "").unwrap_err();
        assert!(message.contains("maximum"), "{message}");
    }
}
