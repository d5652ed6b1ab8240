//! The metrics of backups and standby copies.

use shoal_manager_core::report::metrics::backup_problems;
use shoal_manager_core::store::Store;
use shoal_proto::object::backup::Chore;

use super::page::{Labels, Page};

pub(super) fn add(page: &mut Page, store: &Store) {
    for (chore, name, help) in [
        (
            Chore::Backup,
            "shoal_backup_timestamp_seconds",
            "Time of the data in the last good backup.",
        ),
        (
            Chore::Copy,
            "shoal_standby_timestamp_seconds",
            "Time of the data in the standby copies.",
        ),
    ] {
        page.family(name, help, times(store, chore));
    }

    let counts = backup_problems(store)
        .into_iter()
        .map(|((service, kind), count)| {
            (vec![("service", service), ("kind", kind.to_owned())], count)
        });
    let help = "Problems with backups and standby copies.";
    page.family("shoal_backup_problems", help, counts);
}

fn times(store: &Store, chore: Chore) -> Vec<(Labels, i64)> {
    let mut samples = Vec::new();
    for record in store.protections() {
        let is_of_cluster = record.service.is_empty();
        if !is_of_cluster && store.service_by_name(&record.service).is_none() {
            continue;
        }
        for (part, runs) in record
            .parts
            .iter()
            .filter_map(|(key, part)| Some((key, part.runs.get(&chore)?)))
        {
            let mut labels = vec![("service", record.service.clone())];
            labels.extend((!is_of_cluster).then(|| ("slot", part.clone())));
            labels.extend((chore == Chore::Backup).then(|| ("target", runs.target.clone())));
            samples.extend(runs.succeeded_at.map(|at| (labels, at.0 / 1_000_000_000)));
        }
    }
    samples
}
