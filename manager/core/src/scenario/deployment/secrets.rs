//! Secrets, logins and replicas in the rollbacks of stacks, and the users of secrets.

use shoal_proto::control::ControlResponse;
use shoal_proto::object::rollout::Steering;
use shoal_proto::spec::RegistryAuth;

use super::*;
use crate::services::revision::Logins;

fn with_password(data: &str) -> Shop {
    let mut shop = Shop::new();
    shop.set_password(data);
    shop.deploy();
    shop
}

fn password<'a>(shop: &'a Shop, service: &str) -> &'a [u8] {
    let id = shop.service(service).spec.task.container.secrets[0].id;
    &shop.world.store.secret(id).unwrap().spec.data
}

fn warnings(shop: &mut Shop, request: ControlRequest) -> String {
    match shop.world.request(request).unwrap() {
        ControlResponse::Stack { warnings, .. } => warnings.join("\n"),
        other => panic!("{other:?}"),
    }
}

fn rollback(stack: &str, to: u64, with_secrets: bool) -> ControlRequest {
    ControlRequest::RollbackStack {
        name: stack.into(),
        to: Some(to),
        with_secrets,
    }
}

/// Deploys another stack, whose service has the shop's password as an external secret.
fn deploy_site(shop: &mut Shop, name: &str) {
    let mut spec = replicated("site", 1);
    image(&mut spec, name);
    let secrets = shop.spec("app").task.container.secrets.clone();
    Arc::make_mut(&mut spec.task).container.secrets = secrets;
    let file = StackRequest {
        name: "site".into(),
        services: vec![StackService {
            spec,
            ..StackService::default()
        }],
        ..StackRequest::default()
    };
    warnings(shop, ControlRequest::DeployStack(Box::new(file)));
    pass(shop);
}

fn pass(shop: &mut Shop) {
    for _ in 0..6 {
        shop.world.run();
        shop.world.pass(10);
    }
}

fn log_in(spec: &mut ServiceSpec, login: &str) {
    Arc::make_mut(&mut spec.task).container.registry_auth = RegistryAuth::new(login);
}

fn login<'a>(shop: &'a Shop, service: &str) -> &'a str {
    let container = &shop.service(service).spec.task.container;
    container.registry_auth.header()
}

#[test]
fn a_rollback_keeps_and_names_a_replaced_password_unless_a_flag_takes_it_back() {
    let mut shop = with_password("leaked");
    shop.set_image("app", "app:2");
    shop.deploy();
    shop.set_password("fresh");
    shop.deploy();

    let refusal = shop.roll_back(None).unwrap_err().message;
    assert!(refusal.contains("--with-secrets"), "{refusal}");

    let said = warnings(&mut shop, rollback(STACK, 1, false));
    assert!(said.contains("secret password keeps"), "{said}");
    shop.succeed();
    assert_eq!(shop.image("app"), "app:1");
    assert_eq!(password(&shop, "app"), b"fresh");

    warnings(&mut shop, rollback(STACK, 1, true));
    shop.succeed();
    assert_eq!(password(&shop, "app"), b"leaked");
}

#[test]
fn the_rollback_of_one_service_keeps_a_replaced_password() {
    let mut shop = with_password("leaked");
    shop.set_image("app", "app:2");
    shop.deploy();
    shop.set_password("fresh");
    shop.deploy();

    let id = shop.service("app").id;
    let back = |number| ControlRequest::SteerService {
        id,
        steering: Steering::RollBackTo(number),
    };
    let refusal = shop.world.request(back(2)).unwrap_err().message;
    assert!(refusal.contains("--with-secrets"), "{refusal}");

    shop.world.request(back(1)).unwrap();
    assert_eq!(shop.image("app"), "app:1");
    assert_eq!(password(&shop, "app"), b"fresh");
}

#[test]
fn a_password_that_never_worked_gives_way_to_the_last_good_one() {
    let mut shop = with_password("leaked");
    shop.set_password("fresh");
    shop.deploy();
    shop.set_password("mistyped");
    shop.set_image("app", "crash");
    shop.send().unwrap();
    shop.fail_with("non-zero exit");

    shop.roll_back(Some(1)).unwrap();
    shop.succeed();
    assert_eq!(password(&shop, "app"), b"fresh");
}

#[test]
fn a_fixed_name_means_the_present_content_of_its_stack() {
    let mut shop = with_password("old");
    deploy_site(&mut shop, "site:1");

    shop.set_password("new");
    let request = ControlRequest::DeployStack(Box::new(shop.file.clone()));
    let said = warnings(&mut shop, request);
    assert!(said.contains("service site still has an old"), "{said}");
    shop.succeed();

    let mut plain = shop.service("site").spec.clone();
    plain.labels.clear();
    shop.world.store.follow_names(&mut plain);
    let followed = &plain.task.container.secrets[0];
    let newest = shop.service("app").spec.task.container.secrets[0].id;
    assert_eq!((followed.name.as_str(), followed.id), ("password", newest));

    deploy_site(&mut shop, "site:2");
    assert_eq!(password(&shop, "site"), b"new");
    warnings(&mut shop, rollback("site", 1, false));
    pass(&mut shop);
    assert_eq!(shop.image("site"), "site:1");
    assert_eq!(password(&shop, "site"), b"new");
}

#[test]
fn the_proven_version_uses_its_secret_until_its_service_is_removed() {
    let mut shop = with_password("first");
    let app = shop.service("app").id;
    let secret = shop.world.store.secret_by_name("password").unwrap().id;
    shop.world.update(app, |spec| {
        image(spec, "crash");
        Arc::make_mut(&mut spec.task).container.secrets.clear();
    });

    // The update has no status at first, and has failed later.
    for _ in 0..2 {
        let removal = shop.world.request(ControlRequest::RemoveSecret(secret));
        assert!(removal.unwrap_err().message.ends_with("service: app"));
        pass(&mut shop);
    }

    shop.world.remove(app);
    let removal = shop.world.request(ControlRequest::RemoveSecret(secret));
    removal.unwrap();
}

#[test]
fn the_newest_login_of_a_stack_outlasts_a_rollback_and_makes_no_revision() {
    let mut shop = Shop::new();
    shop.add("worker");
    shop.set_image("worker", "app:1");
    for (name, token) in [("app:1", "one"), ("app:2", "two"), ("app:2", "three")] {
        shop.set_image("app", name);
        log_in(shop.spec("app"), token);
        shop.deploy();
        shop.world.pass(1);
        assert_eq!(login(&shop, "worker"), token);
    }
    assert_eq!(shop.stack().revision.number, 2);

    let worker = shop.service("worker").id;
    shop.world.update(worker, |spec| log_in(spec, "four"));
    let logins = Logins::of_tasks(&shop.world.store, shop.service("app"));
    assert_eq!(logins.get("app:2").unwrap().header(), "four");

    shop.roll_back(None).unwrap();
    shop.succeed();
    assert_eq!((shop.image("app"), login(&shop, "app")), ("app:1", "four"));
}

#[test]
fn the_rollback_of_a_stack_keeps_the_replicas_that_a_user_has_set() {
    let mut shop = Shop::new();
    shop.wanted("app").keeps_replicas = false;
    shop.deploy();
    shop.set_image("app", "app:2");
    shop.deploy();
    shop.world.scale(shop.service("app").id, 3);

    shop.roll_back(None).unwrap();
    shop.succeed();
    assert_eq!((shop.image("app"), shop.tasks("app").len()), ("app:1", 3));
}
