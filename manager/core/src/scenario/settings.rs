//! Takes the row of every setting through every level.

use std::fmt::Debug;

use shoal_proto::control::{ControlRequest, ControlResponse};
use shoal_proto::error::Failure;
use shoal_proto::extension::{BOOT_ALONE, Below, Extended, Extension, HOLD_LEVEL, OldLabel};
use shoal_proto::id::ServiceId;
use shoal_proto::level::{LEVEL, OLDEST_LEVEL};
use shoal_proto::object::{Cluster, Service};
use shoal_proto::spec::{ClusterSpec, Labels, ServiceSpec};

use crate::store::Store;
use crate::store::change::Change;
use crate::store::migrate::raise;
use crate::store::newer::restrict;
use crate::store::newer::specs;
use crate::testing::{World, port, replicated, with_task};

/// A kind of spec, of which the store has one.
trait Subject: Extended + Debug {
    fn labelled(labels: Labels) -> Self;
    fn check(&self, store: &Store) -> Result<(), Failure>;
    fn put(self, store: &Store) -> Change;
    fn stored(store: &Store) -> &Self;
}

impl Subject for ServiceSpec {
    fn labelled(labels: Labels) -> Self {
        let mut spec = replicated("web", 1);
        spec.endpoint.ports = vec![port(80, 80)];
        spec.labels = labels;
        spec
    }

    fn check(&self, store: &Store) -> Result<(), Failure> {
        specs::check_service(self, store.services().next().map(AsRef::as_ref), store)
    }

    fn put(self, _: &Store) -> Change {
        Change::put(Service {
            id: ServiceId::from_bits(1),
            spec: self,
            ..Service::default()
        })
    }

    fn stored(store: &Store) -> &Self {
        &store.services().next().unwrap().spec
    }
}

impl Subject for ClusterSpec {
    fn labelled(labels: Labels) -> Self {
        Self {
            labels,
            ..Self::default()
        }
    }

    fn check(&self, store: &Store) -> Result<(), Failure> {
        specs::check_cluster(self, store)
    }

    fn put(self, store: &Store) -> Change {
        Change::put(Cluster {
            spec: self,
            ..Cluster::clone(store.cluster().unwrap())
        })
    }

    fn stored(store: &Store) -> &Self {
        &store.cluster().unwrap().spec
    }
}

fn commit(world: &mut World, mut changes: Vec<Change>) {
    restrict(&world.store, &mut changes);
    world.apply(&changes);
}

fn take_through<S: Subject>(row: &Extension<S>, first: u32) {
    let label = row.label;
    let case = format!("{label} from level {first}");
    let with = |label: &str| S::labelled([(label.into(), row.example.into())].into());
    let parsed = with(label).with_extensions().unwrap();
    for other in S::extensions() {
        let is_own = other.label == label && label != HOLD_LEVEL;
        assert_eq!(other.is_set(&parsed), is_own, "{label}, {}", other.label);
    }

    let (refuses_new, refuses_stored, old) = match Below::of(label) {
        Below::Refused(_, old) if first < row.level() => (true, true, old),
        Below::RefusedIfNew(_, old) if first < row.level() => (true, false, old),
        _ => (false, false, OldLabel::Applied),
    };
    let mut world = World::with_level(0, first);
    let refusal = parsed.check(&world.store).err();
    assert_eq!(refusal.is_some(), refuses_new, "{case}");
    assert!(refusal.is_none_or(|refusal| refusal.message.starts_with(label)));

    // An older release stores the label without a check.
    let put = parsed.clone().put(&world.store);
    commit(&mut world, vec![put]);
    assert_eq!(
        parsed.check(&world.store).is_err(),
        refuses_stored,
        "{case}"
    );

    for level in first..=LEVEL {
        let rise = raise(&world.store, level);
        commit(&mut world, rise);
        let expected = match old {
            OldLabel::Renamed if level > first => with(&format!("ignored.{label}")),
            _ if level < row.level() => with(label),
            _ => parsed.clone(),
        };
        assert_eq!(*S::stored(&world.store), expected, "{case} at {level}");
    }
}

#[test]
fn every_setting_is_treated_as_its_row_says_at_every_level() {
    for level in OLDEST_LEVEL..=LEVEL {
        ServiceSpec::extensions().for_each(|row| take_through(row, level));
        ClusterSpec::extensions().for_each(|row| take_through(row, level));
    }
}

#[test]
fn every_setting_that_the_previous_release_lacks_has_a_row() {
    let labels = ServiceSpec::extensions().map(|row| row.label);
    let labels = labels.chain(ClusterSpec::extensions().map(|row| row.label));
    let released = labels.filter(|label| Below::of(label) == Below::Works);
    assert_eq!(released.count(), 71, "add the new setting to `Below`");
}

#[test]
fn every_setting_among_the_labels_of_a_container_gets_a_warning() {
    let of_service = ServiceSpec::extensions().map(|row| (row.label, "deploy.labels"));
    let of_cluster = ClusterSpec::extensions().map(|row| (row.label, "swarm update"));
    let of_cluster = of_cluster.filter(|(label, _)| *label != BOOT_ALONE);
    for (label, cure) in of_service.chain(of_cluster) {
        let spec = with_task(replicated("web", 1), |task| {
            task.container.labels.insert(label.into(), "1".into());
        });
        let created = World::new(1).request(ControlRequest::CreateService(Box::new(spec)));
        let Ok(ControlResponse::Service(_, warnings)) = created else {
            panic!("{created:?}");
        };
        assert!(
            matches!(&warnings[..], [one] if one.starts_with(label) && one.contains(cure)),
            "{warnings:?}"
        );
    }
}
