//! Managers that follow the unlock key of their cluster.

use shoal_kit::identity::NodeIdentity;
use shoal_kit::unlock_key::UnlockKey;
use shoal_manager::Manager;
use shoal_proto::spec::ClusterSpec;

use crate::harness::{
    Cluster, Member, clock, eventually, has_secret, options, signer, test_spec, write,
};

/// Returns whether the files of a manager need exactly this key.
fn needs(member: &Member, key: Option<&UnlockKey>) -> bool {
    let directory = NodeIdentity::directory(&member.root);
    let Ok(Some(identity)) =
        NodeIdentity::unlock(&directory, clock(), key, &member.options.entropy)
    else {
        return false;
    };
    let stored = identity.storage().unlock_key();
    stored.as_ref() == key && directory.join("raft-kek").exists() == key.is_none()
}

impl Cluster {
    /// Gives the cluster a new key or none, and waits for the managers that run.
    async fn change_key(&self, is_on: bool) -> Option<UnlockKey> {
        self.any().set_autolock(is_on, true).await.unwrap();
        let key = self.any().unlock_key().await.unwrap();
        assert_eq!(key.is_some(), is_on);
        self.wait_key(key.as_ref()).await;
        key
    }

    async fn wait_key(&self, key: Option<&UnlockKey>) {
        for member in self.members.iter().filter(|member| member.is_up()) {
            eventually("the files have the key", async || {
                needs(member, key).then_some(())
            })
            .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_managers_and_managers_that_were_away_get_the_key() {
    let mut cluster = Cluster::new(2).await;
    let old = cluster.change_key(true).await;
    let late = cluster.add_manager().await;
    assert!(needs(&cluster.members[late], old.as_ref()));

    cluster.members[late].kill().await;
    let new = cluster.change_key(true).await;
    write(&cluster.any(), "meanwhile").await.unwrap();
    assert!(old != new && needs(&cluster.members[late], old.as_ref()));
    cluster.members[late].start().await;
    cluster.wait_key(new.as_ref()).await;

    cluster.change_key(false).await;
    cluster.members[late].kill().await;
    cluster.members[late].start().await;
    let store = cluster.members[late].handle().read().await.unwrap();
    assert!(has_secret(&store, "meanwhile"));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_keeps_the_present_key_and_gives_a_new_machine_that_of_the_backup() {
    let spec = ClusterSpec {
        auto_lock_managers: true,
        ..test_spec()
    };
    let mut cluster = Cluster::with_spec(1, spec).await;
    let old = cluster.any().unlock_key().await.unwrap();
    let backup = cluster.any().backup().await.unwrap();
    let new = cluster.change_key(true).await;

    let member = &mut cluster.members[0];
    member.stop().await;
    Manager::restore(&member.options, backup.clone(), None)
        .await
        .unwrap();
    member.start().await;
    assert_eq!(member.handle().unlock_key().await.unwrap(), new);
    assert!(needs(member, new.as_ref()));

    let root = cluster.folder.path().join("new");
    let directory = NodeIdentity::directory(&root);
    let identity = backup.create_identity(&directory, &signer()).await;
    let other = Member {
        options: options(&root, identity.unwrap()),
        root,
        manager: None,
    };
    Manager::restore(&other.options, backup, None)
        .await
        .unwrap();
    assert!(old.is_some() && needs(&other, old.as_ref()));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_takes_no_key_that_has_reached_only_the_log() {
    let mut cluster = Cluster::new(1).await;
    let old = cluster.change_key(true).await;

    // A directory in the place of a temporary file stops the rotation before it changes the identity.
    let member = &mut cluster.members[0];
    let obstacle = member.options.data_dir.join("former-unlock-key.tmp");
    std::fs::create_dir(&obstacle).unwrap();
    member.handle().set_autolock(true, true).await.unwrap();
    eventually("the failure is shown", async || {
        member.handle().lock_failure()
    })
    .await;
    member.stop().await;
    std::fs::remove_dir(&obstacle).unwrap();

    Manager::recover(&member.options).await.unwrap();
    member.start().await;
    assert_eq!(member.handle().unlock_key().await.unwrap(), old);
    assert!(needs(member, old.as_ref()));
    cluster.shutdown().await;
}
