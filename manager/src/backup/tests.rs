use shoal_manager_core::store::change::Change;
use shoal_proto::id::SecretId;
use shoal_proto::object::{Cluster, Secret};
use shoal_proto::spec::SecretSpec;

use super::*;

fn passphrase(text: &str) -> Passphrase {
    Passphrase::new(text.to_owned())
}

/// Returns a backup of a cluster with a secret of `size` bytes.
fn backup(size: usize) -> Backup {
    let id = ClusterId::from_bits(4);
    let cluster = Cluster {
        id,
        ..Cluster::default()
    };
    let secret = Secret {
        id: SecretId::from_bits(5),
        spec: SecretSpec {
            name: "a-name-one-would-find".to_owned(),
            data: vec![7; size],
            ..SecretSpec::default()
        },
        ..Secret::default()
    };
    let mut store = Store::new();
    let changes = [Change::create(cluster), Change::create(secret)];
    store.apply(9, Timestamp(1), &changes).unwrap();
    let info = BackupInfo {
        cluster: id,
        ..BackupInfo::default()
    };
    Backup {
        info,
        store,
        is_for_new_site: false,
    }
}

fn written(backup: &Backup) -> Vec<u8> {
    let mut file = Vec::new();
    let entropy = Entropy::from_seed(1);
    backup
        .write(&passphrase("correct horse"), &entropy, &mut file)
        .unwrap();
    file
}

fn read(file: &[u8]) -> Result<Backup, BackupError> {
    Backup::read(&passphrase("correct horse"), file)
}

#[test]
fn a_backup_of_any_size_is_read_as_it_was_written() {
    for size in [0, 1 << 18, 600_000] {
        let original = backup(size);
        let file = written(&original);
        let name = b"a-name-one-would-find";
        assert!(!file.windows(name.len()).any(|window| window == name));
        let restored = read(&file).unwrap();
        assert_eq!(restored.info, original.info);
        assert_eq!(restored.store.version(), 9);
        let secret = restored.store.secret_by_name("a-name-one-would-find");
        assert_eq!(secret.unwrap().spec.data.len(), size);
    }
}

#[test]
fn a_wrong_passphrase_and_a_damaged_file_are_different_errors() {
    let file = written(&backup(600_000));
    let wrong = Backup::read(&passphrase("Correct horse"), file.as_slice());
    assert!(matches!(wrong, Err(BackupError::Passphrase)), "{wrong:?}");

    // One byte in the salt, in the first block, in a later block and in the digest.
    for position in [9, 100, 400_000, file.len() - 1] {
        let mut damaged = file.clone();
        damaged[position] ^= 1;
        let error = read(&damaged).unwrap_err();
        assert!(matches!(error, BackupError::Damaged), "{position}: {error}");
    }
    for length in [8, 30, 50, 300_000, file.len() - 1] {
        let error = read(&file[..length]).unwrap_err();
        assert!(matches!(error, BackupError::Damaged), "{length}: {error}");
    }
}

#[test]
fn other_files_are_refused_by_name() {
    for nonsense in [&b""[..], b"SHOAL", b"PK\x03\x04 an archive"] {
        assert!(matches!(read(nonsense), Err(BackupError::Foreign)));
    }
    let mut later = written(&backup(0));
    later[7] = b'2';
    let error = read(&later).unwrap_err().to_string();
    assert!(error.contains("format 2"), "{error}");
}

#[tokio::test]
async fn a_backup_passes_through_streams() {
    let pieces = backup(600_000).stream(passphrase("x"));
    let pieces = pieces.map(|piece| piece.map_err(io::Error::other));
    let restored = Backup::receive(passphrase("x"), pieces).await.unwrap();
    assert_eq!(restored.store.version(), 9);
    let cut = futures::stream::iter([Ok(Bytes::from_static(b"SHOALBK1"))]);
    let error = Backup::receive(passphrase("x"), cut).await.unwrap_err();
    assert!(error.message.contains("incomplete"), "{error:?}");
}

#[test]
fn spaces_are_ignored_only_around_an_unlock_key() {
    for (sealing, opening, opens) in [
        ("SWMKEY-1-a", "    SWMKEY-1-a\t ", true),
        (" SWMKEY-1-a", " SWMKEY-1-a", true),
        ("SWMKEY-1-a", " SWMKEY-1-b", false),
        ("horse", "horse ", false),
    ] {
        let mut file = Vec::new();
        backup(1 << 18)
            .write(&passphrase(sealing), &Entropy::from_seed(1), &mut file)
            .unwrap();
        let opened = Backup::read(&passphrase(opening), file.as_slice());
        assert_eq!(opened.is_ok(), opens, "{opening:?}");
    }
}
