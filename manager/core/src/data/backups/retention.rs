//! The backups in a repository, and those that a retention gives up.
//!
//! ## Design notes
//! Only backups of the same volumes displace each other. A volume that was lost and has begun anew has another id, so
//! its backups never displace those of the lost data.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::tz::TimeZone;
use shoal_proto::flaw::Flaw;
use shoal_proto::id::VolumeId;
use shoal_proto::spec::Retention;
use shoal_proto::time::Timestamp;

use crate::store::Store;

/// All backups stay that are this close to the newest, so that a run after a mistake does not displace the one before.
const RECENT: Duration = Duration::from_hours(24);

/// One of restic's snapshots.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Snapshot {
    pub id: String,
    pub at: Timestamp,
    /// Version of the cluster's store at the start of the run; 0 in the backups of lower levels.
    pub version: u64,
    pub cluster: String,
    /// Empty for the cluster's state.
    pub service: String,
    pub part: String,
    /// Empty outside of stacks.
    pub stack: String,
    pub volumes: BTreeMap<String, VolumeId>,
    pub bytes: u64,
    /// Whether a state lacks some of its images.
    pub is_incomplete: bool,
    /// Whether a repair has cut lost parts out.
    pub is_repaired: bool,
    /// For the output of a command: whether the deployers of the stack could enter its task. `None` for volumes, and
    /// in the backups of release 0.4.
    pub is_confined: Option<bool>,
}

impl Snapshot {
    /// Orders the backups of one cluster as they were made. Only those of release 0.4 depend on a clock, and a date in
    /// the future proves that clock wrong.
    pub fn rank(&self, now: Timestamp) -> impl Ord + use<> {
        (self.version, self.at <= now, self.at)
    }
}

/// Returns the backups to remove. Those of other clusters stay, and so do those of services that have ceased to use the target.
pub fn expired<'a>(
    store: &Store,
    name: &str,
    all: &'a [Snapshot],
    now: Timestamp,
) -> Vec<&'a Snapshot> {
    let (Some(cluster), Some(target)) = (store.cluster(), store.backup_target(name)) else {
        return Vec::new();
    };
    // The damage may have been found since the prune began.
    if store.damage(target).is_some() {
        return Vec::new();
    }

    let retention_of = |service: &str| {
        if service.is_empty() {
            return Some(target.keep);
        }
        let spec = &store.service_by_name(service)?.spec;
        // An automatic rollback or a changed target can leave a spec below its floor, although no request may.
        let floor = store.retention_floor(service).unwrap_or(target.keep);
        let keep = spec.backup.keep.unwrap_or(target.keep).at_least(floor);
        (store.target_of(spec) == Some(name)).then_some(keep)
    };

    let own = cluster.id.to_string();
    let mut series = BTreeMap::<_, Vec<_>>::new();
    // A date in the future would take the periods of real backups, so such a backup stays and counts for none.
    for one in all.iter().filter(|one| one.cluster == own && one.at <= now) {
        series
            .entry((
                &one.service,
                &one.volumes,
                one.bytes == 0 || one.is_incomplete && !Flaw::IncompleteDisplaces.is_planted(),
                one.is_repaired,
            ))
            .or_default()
            .push(one);
    }
    let thinned = series
        .into_iter()
        .filter_map(|((service, ..), series)| Some(thin(series, retention_of(service)?)));
    thinned.flatten().collect()
}

/// Counts only the days, weeks and months that have a backup, in UTC. So neither a long outage nor a wrong clock
/// removes more than one backup for each new one.
fn thin(mut series: Vec<&Snapshot>, keep: Retention) -> Vec<&Snapshot> {
    series.sort_by_key(|one| Reverse(one.at));
    let newest = series[0].at;
    // A clock may have been behind during the last run.
    let last = series.iter().map(|one| (one.version, one.at)).max();
    let mut periods =
        [keep.days, keep.weeks, keep.months].map(|count| (usize::from(count), BTreeSet::new()));

    series.retain(|one| {
        let mut is_kept = newest.since(one.at) < RECENT || Some((one.version, one.at)) == last;
        for ((count, seen), period) in periods.iter_mut().zip(periods_of(one.at)) {
            is_kept |= seen.len() < *count && seen.insert(period);
        }
        !is_kept
    });
    series
}

/// Returns the numbers of the day, the week from Monday, and the month.
fn periods_of(time: Timestamp) -> [i64; 3] {
    let seconds = time.0.div_euclid(1_000_000_000);
    let day = seconds.div_euclid(24 * 3600);
    let date = TimeZone::UTC.to_datetime(jiff::Timestamp::from_second(seconds).unwrap_or_default());
    [
        day,
        (day + 3).div_euclid(7),
        i64::from(date.year()) * 12 + i64::from(date.month()),
    ]
}
