//! Deployments that touch the data of a service, or its protection.

use shoal_proto::control::ControlResponse;
use shoal_proto::extension::Extended;
use shoal_proto::extension::backups::VOLUME_COPIES;
use shoal_proto::object::backup::BackupRequest;
use shoal_proto::spec::{Mount, MountKind};

use super::*;
use crate::report::trouble::{Kind, backups, data};

fn with_copies(spec: &mut ServiceSpec) {
    spec.labels.insert(VOLUME_COPIES.into(), "1".into());
    *spec = spec.clone().with_extensions().unwrap();
}

impl Shop {
    fn with_data() -> Self {
        let mut shop = Self::new();
        shop.world.disks = Some(Default::default());
        shop.add("vault");
        shop.mount("vault", "rows");
        shop.deploy();
        shop
    }

    fn mount(&mut self, service: &str, volume: &str) {
        Arc::make_mut(&mut self.spec(service).task).container.mounts = vec![Mount {
            kind: MountKind::Volume,
            source: volume.into(),
            target: "/data".into(),
            ..Mount::default()
        }];
    }

    fn lists(&mut self, kind: Kind) -> bool {
        let review = ControlRequest::Backups(BackupRequest::Review);
        self.world.request(review).unwrap();
        let all = [backups::all, data::all].map(|find| find(&self.world.store));
        all.concat().iter().any(|one| one.kind == kind)
    }

    fn deploy_with_warnings(&mut self) -> String {
        let request = ControlRequest::DeployStack(Box::new(self.file.clone()));
        let Ok(ControlResponse::Stack { warnings, .. }) = self.world.request(request) else {
            panic!("the deployment is refused");
        };
        self.succeed();
        warnings.join("\n")
    }
}

#[test]
fn a_deployment_keeps_the_protection_that_its_file_never_had() {
    let mut shop = Shop::with_data();
    let id = shop.service("vault").id;
    shop.world.update(id, with_copies);
    shop.set_image("vault", "vault:2");
    assert_eq!(shop.deploy_with_warnings(), "");
    shop.roll_back(None).unwrap();
    shop.succeed();
    assert_eq!(shop.service("vault").spec.backup.copies, 1);
    assert!(!shop.lists(Kind::ProtectionEnded));

    let plain = shop.spec("vault").clone();
    with_copies(shop.spec("vault"));
    shop.deploy();
    *shop.spec("vault") = plain;
    assert!(shop.deploy_with_warnings().contains("is lifted"));
    assert!(shop.lists(Kind::ProtectionEnded));
}

#[test]
fn changed_names_get_a_warning_and_leave_their_data_listed_until_the_rollback() {
    for (service, volume, is_left) in [
        ("vault", "raws", true),
        ("safe", "raws", true),
        ("safe", "rows", false),
    ] {
        let mut shop = Shop::with_data();
        shop.omit("vault");
        shop.add(service);
        shop.mount(service, volume);
        shop.file.prune = true;
        let warnings = shop.deploy_with_warnings();
        assert_eq!(
            warnings.contains("takes the place of"),
            is_left,
            "{warnings}"
        );
        assert_eq!(shop.lists(Kind::DataLeft), is_left);

        shop.roll_back(None).unwrap();
        shop.succeed();
        let rows = shop.world.store.volumes_named("rows").next().unwrap();
        assert!(!rows.is_displaced);
    }
}
