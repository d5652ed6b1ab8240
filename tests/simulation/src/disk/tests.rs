use rand::SeedableRng;
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};

use super::*;

const TABLE: TableDefinition<'static, u64, u64> = TableDefinition::new("numbers");

struct Host {
    folder: tempfile::TempDir,
    disk: Disk,
}

impl Host {
    fn new(seed: u64) -> Self {
        Self {
            folder: tempfile::tempdir().unwrap(),
            disk: Disk::new(StdRng::seed_from_u64(seed)),
        }
    }

    fn open(&self) -> Result<Database, DatabaseError> {
        self.disk
            .for_manager()
            .open_database(&self.folder.path().join("log"))
    }
}

fn put(database: &Database, number: u64) -> Result<(), redb::Error> {
    let transaction = database.begin_write()?;
    transaction.open_table(TABLE)?.insert(number, number)?;
    transaction.commit()?;
    Ok(())
}

fn numbers(database: &Database) -> Result<Vec<u64>, redb::Error> {
    let transaction = database.begin_read()?;
    let table = transaction.open_table(TABLE)?;
    table
        .iter()?
        .map(|item| item.map(|(key, _)| key.value()).map_err(redb::Error::from))
        .collect()
}

#[test]
fn synced_data_survives_every_power_cut() {
    for seed in 0..40 {
        let host = Host::new(seed);
        let mut expected = Vec::new();
        for round in 0..5 {
            let database = host.open().unwrap();
            for number in round * 10..round * 10 + 10 {
                put(&database, number).unwrap();
                expected.push(number);
            }

            host.disk.crash(true);
            assert!(put(&database, 999).is_err(), "the process is gone");
            drop(database);
        }

        assert_eq!(numbers(&host.open().unwrap()).unwrap(), expected);
    }
}

#[test]
fn unsynced_data_is_lost_torn_or_kept() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..60 {
        let disk = Disk::new(StdRng::seed_from_u64(seed));
        let folder = tempfile::tempdir().unwrap();
        let file = disk.find_or_create(&folder.path().join("a")).unwrap();
        let open = |disk: &Disk| OpenFile {
            disk: disk.clone(),
            file,
            process: disk.state().process,
        };
        let before = open(&disk);
        before.write(0, &[1; PAGE]).unwrap();
        before.sync_data().unwrap();
        before.write(0, &[2; PAGE]).unwrap();
        disk.crash(true);
        let mut left = [0; PAGE];
        open(&disk).read(0, &mut left).unwrap();
        let new = left.chunks(SECTOR).filter(|sector| sector == &[2; SECTOR]);
        let old = left.chunks(SECTOR).filter(|sector| sector == &[1; SECTOR]);
        let (new, old) = (new.count(), old.count());
        assert_eq!(new + old, PAGE / SECTOR, "sectors are written as a whole");
        outcomes.insert((new > 0, old > 0));
    }

    assert_eq!(outcomes.len(), 3, "{outcomes:?}");
}

#[test]
fn a_failed_sync_loses_data_only_at_the_next_power_cut() {
    let disk = Disk::new(StdRng::seed_from_u64(3));
    let folder = tempfile::tempdir().unwrap();
    let file = disk.find_or_create(&folder.path().join("a")).unwrap();
    let open = || OpenFile {
        disk: disk.clone(),
        file,
        process: disk.state().process,
    };
    let before = open();
    before.write(0, &[7; 64 * PAGE]).unwrap();
    disk.set_next_sync_fails(true);
    assert!(before.sync_data().is_err());
    before.sync_data().unwrap();
    let mut seen = vec![0; 64 * PAGE];
    before.read(0, &mut seen).unwrap();
    assert!(seen.iter().all(|byte| *byte == 7));
    disk.crash(true);
    open().read(0, &mut seen).unwrap();
    assert!(seen.contains(&0), "some pages never reached the disk");
}

#[test]
fn a_full_disk_refuses_new_data_and_works_again() {
    let host = Host::new(1);
    let database = host.open().unwrap();
    put(&database, 1).unwrap();
    host.disk.set_full(true);
    let refused = (2..100_000).find_map(|number| put(&database, number).err());
    assert!(matches!(refused, Some(redb::Error::Io(_))), "{refused:?}");
    drop(database);
    host.disk.set_full(false);
    let database = host.open().unwrap();
    assert!(numbers(&database).unwrap().contains(&1));
    put(&database, 100_000).unwrap();
}

#[test]
fn a_renamed_file_keeps_its_content_and_a_deleted_one_loses_it() {
    let host = Host::new(1);
    put(&host.open().unwrap(), 1).unwrap();
    let path = host.folder.path().join("log");
    let elsewhere = host.folder.path().join("old");
    std::fs::rename(&path, &elsewhere).unwrap();
    assert!(numbers(&host.open().unwrap()).is_err(), "it is a new file");
    std::fs::rename(&elsewhere, &path).unwrap();
    assert_eq!(numbers(&host.open().unwrap()).unwrap(), [1]);
}

#[test]
fn a_power_cut_during_a_slow_sync_may_lose_only_its_transaction() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..20 {
        let host = Host::new(seed);
        let database = host.open().unwrap();
        host.disk.set_sync_time(Duration::from_millis(200));
        put(&database, 1).unwrap();
        clock::advance(blocking::spent());
        blocking::forget_spent();

        host.disk
            .stall_until(clock::elapsed() + Duration::from_secs(5));
        put(&database, 2).unwrap();
        assert!(blocking::spent() >= Duration::from_secs(5));
        host.disk.crash(true);
        outcomes.insert(numbers(&host.open().unwrap()).unwrap());
    }

    assert_eq!(outcomes, BTreeSet::from([vec![1], vec![1, 2]]));
}

#[test]
fn a_flipped_bit_changes_the_stored_data() {
    let host = Host::new(1);
    assert!(!host.disk.flip_bit(), "there is no data");
    drop(host.open().unwrap());
    let content = |disk: &Disk| disk.state().files[&1].stored.clone();
    let before = content(&host.disk);
    assert!(host.disk.flip_bit());
    let after = content(&host.disk);
    let changed = before.iter().zip(&after).filter(|(a, b)| a != b).count();
    assert_eq!(changed, 1);
}

#[test]
fn a_failed_sync_after_a_slow_one_loses_only_its_transaction() {
    for seed in 0..20 {
        let host = Host::new(seed);
        let database = host.open().unwrap();
        host.disk.set_sync_time(Duration::from_millis(200));
        (1..=3).for_each(|number| put(&database, number).unwrap());
        host.disk.set_next_sync_fails(true);
        put(&database, 4).unwrap_err();
        drop(database);
        let kept = numbers(&host.open().unwrap()).unwrap();
        assert!(kept.starts_with(&[1, 2, 3]), "{kept:?}");
    }
}
