//! Every route with every role. A route that these lists lack must refuse everybody but admins.

use std::sync::Arc;

use http::Method;
use shoal_manager_core::store::change::Change;
use shoal_proto::id::{ServiceId, TaskId};
use shoal_proto::object::Task;
use shoal_proto::spec::dashboard::Session;
use shoal_proto::spec::{Mount, TaskSpec};

use super::testing::{BLOG, SHOP, apply, callers, store, with};
use super::*;
use crate::routes::router;

const FOR_VIEWERS: &str = "
    GET /_ping /version /info /events /shoal/v1/whoami /shoal/v1/images /shoal/v1/root-rotation
    HEAD /_ping
    GET /shoal/v1/advisories /shoal/v1/managers /shoal/v1/problems /shoal/v1/dashboard/sessions
    GET /nodes /nodes/{id} /shoal/v1/nodes/{id}/drain
    GET /networks /networks/ /networks/{id...} /secrets /secrets/{id} /configs /configs/{id}
    GET /shoal/v1/summary /shoal/v1/services/{id}/tasks /shoal/v1/nodes/{id}/tasks
    GET /services /services/{id} /services/{id}/logs /tasks /tasks/{id} /tasks/{id}/logs
    GET /shoal/v1/services/{id}/history /shoal/v1/services/{id}/rebalance
    GET /shoal/v1/volumes /shoal/v1/volumes/{name} /shoal/v1/nodes/{id}/volumes
    GET /shoal/v1/backup-targets /shoal/v1/volumes/{name}/standby
    GET /shoal/v1/scan /shoal/v1/exposure /shoal/v1/routes /shoal/v1/routes/ca
    GET /shoal/v1/targets/{name} /shoal/v1/usage/tasks /shoal/v1/usage/nodes
    GET /shoal/v1/nodes/{id}/usage /shoal/v1/services/{id}/usage /shoal/v1/services/{id}/why
    GET /shoal/v1/stacks /shoal/v1/stacks/{id} /shoal/v1/stacks/{id}/history";

const FOR_DEPLOYERS: &str = "
    GET /distribution/{name...}/json /shoal/v1/signatures /shoal/v1/backups
    POST /services/create /networks/create /secrets/create /configs/create
    POST /shoal/v1/routes/{host}/retry";

const FOR_THE_OWN_DEPLOYER: &str = "
    DELETE /shoal/v1/stacks/{id} /services/{id} /networks/{id...} /secrets/{id} /configs/{id}
    POST /shoal/v1/stacks/{id}/plan /shoal/v1/stacks/{id}/deploy /shoal/v1/stacks/{id}/rollback
    GET /shoal/v1/stacks/{id}/images
    POST /shoal/v1/stacks/{id}/images
    POST /shoal/v1/tasks/{id}/exec /shoal/v1/tasks/{id}/connect
    POST /shoal/v1/tasks/{id}/exec/{exec}/start /shoal/v1/tasks/{id}/exec/{exec}/resize
    GET /shoal/v1/tasks/{id}/exec/{exec}/json /shoal/v1/tasks/{id}/archive /shoal/v1/tasks/{id}/top
    HEAD /shoal/v1/tasks/{id}/archive
    PUT /shoal/v1/tasks/{id}/archive
    POST /shoal/v1/volumes/{name}/move /shoal/v1/volumes/{name}/cancel
    POST /shoal/v1/volumes/{name}/restore /shoal/v1/volumes/{name}/promote /shoal/v1/services/{id}/backup
    POST /shoal/v1/volumes/{name}/restore-id /shoal/v1/volumes/{name}/try /shoal/v1/services/{id}/accept
    POST /shoal/v1/volumes/{name}/use /shoal/v1/volumes/{name}/forget
    POST /services/{id}/update /shoal/v1/services/{id}/restart /secrets/{id}/update /configs/{id}/update
    POST /shoal/v1/services/{id}/run /shoal/v1/services/{id}/pause /shoal/v1/services/{id}/resume
    POST /shoal/v1/services/{id}/promote /shoal/v1/services/{id}/rollback /shoal/v1/services/{id}/rebalance";

fn listed(lists: &[&str]) -> Vec<String> {
    let lines = lists.iter().flat_map(|list| list.lines());
    let mut routes = Vec::new();
    for (method, patterns) in lines.filter_map(|line| line.trim().split_once(' ')) {
        routes.extend(
            patterns
                .split(' ')
                .map(|pattern| format!("{method} {pattern}")),
        );
    }
    routes.sort();
    routes
}

/// Returns the routes that admit the caller to the objects of a stack.
fn admitted(caller: &Caller, stack: &str, bits: u128) -> Vec<String> {
    let identity = Identity {
        caller: caller.clone(),
        store: Some(store()),
    };
    let mut routes = Vec::new();
    for route in router().routes() {
        let object = match route.pattern.contains("/stacks/") {
            true => stack.to_owned(),
            false if route.pattern.contains("/volumes/") => format!("{stack}_data"),
            false => ServiceId::from_bits(bits).to_string(),
        };
        match check(&identity, route.action, &mut [object]) {
            Ok(()) => routes.push(format!("{} {}", route.method, route.pattern)),
            Err(error) => assert_eq!(error.status(), 403, "{}", route.pattern),
        }
    }
    routes.sort();
    routes
}

#[test]
fn viewers_and_deployers_get_exactly_their_routes() {
    let [viewer, deployer, _] = callers();
    assert_eq!(admitted(&viewer, "shop", SHOP), listed(&[FOR_VIEWERS]));
    assert_eq!(
        admitted(&deployer, "blog", BLOG),
        listed(&[FOR_VIEWERS, FOR_DEPLOYERS])
    );
    assert_eq!(
        admitted(&deployer, "shop", SHOP),
        listed(&[FOR_VIEWERS, FOR_DEPLOYERS, FOR_THE_OWN_DEPLOYER])
    );
}

fn browsers(is_link: bool) -> [Caller; 3] {
    let session = Session {
        is_link,
        ..Session::default()
    };
    callers().map(|caller| match caller {
        Caller::User(user) => Caller::browser(&user.spec, &session),
        other => panic!("{other:?}"),
    })
}

#[test]
fn a_session_only_reads_and_sees_no_values_whatever_its_user_is() {
    let sign_out = "POST /shoal/v1/dashboard/sign-out";
    let extras = [
        "",
        "GET /shoal/v1/backups",
        "GET /shoal/v1/backups /shoal/v1/doctor /shoal/v1/audit",
    ];
    for (browser, extra) in browsers(false).iter().zip(extras) {
        assert_eq!(
            admitted(browser, "shop", SHOP),
            listed(&[FOR_VIEWERS, sign_out, extra])
        );
        assert!(!hide::sees_values_of(
            browser,
            &store(),
            ServiceId::from_bits(SHOP)
        ));
    }
}

#[test]
fn a_link_only_signs_in() {
    for caller in browsers(true) {
        let identity = Identity {
            caller,
            store: Some(store()),
        };
        for route in router().routes() {
            let is_admitted = check(&identity, route.action, &mut ["admin".to_owned()]).is_ok();
            assert_eq!(
                is_admitted,
                route.pattern.ends_with("/sign-in"),
                "{}",
                route.pattern
            );
        }
    }
}

#[test]
fn only_an_admin_or_the_user_with_its_certificate_makes_a_link() {
    let may_link = |caller: Caller, user: &str| {
        let identity = Identity {
            caller,
            store: Some(store()),
        };
        check(&identity, Action::OwnUser, &mut [user.to_owned()]).is_ok()
    };
    assert_eq!(
        callers().map(|one| may_link(one, "viewer")),
        [true, false, true]
    );
    assert_eq!(
        callers().map(|one| may_link(one, "admin")),
        [false, false, true]
    );
    assert_eq!(
        browsers(false).map(|one| may_link(one.clone(), &one.name())),
        [false; 3]
    );
}

#[test]
fn admins_the_socket_and_operators_get_all_routes() {
    let [_, _, admin] = callers();
    let operator = Caller::Operator {
        common_name: "viewer".to_owned(),
    };
    for caller in [
        admin,
        operator,
        Caller::Socket { uid: Some(1000) },
        Caller::Tcp,
        Caller::Manager,
    ] {
        assert_eq!(
            admitted(&caller, "blog", BLOG).len(),
            router().routes().len()
        );
    }
}

#[test]
fn every_route_that_changes_something_is_audited() {
    for route in router().routes() {
        let is_passive = matches!(route.method, Method::GET | Method::HEAD)
            || matches!(
                route.pattern.rsplit('/').next(),
                Some("wait" | "resize" | "plan")
            );
        // The creation of an exec has its entry already.
        let is_second_step = route.pattern.ends_with("/{exec}/start");
        assert!(
            is_passive || is_second_step || route.action.is_audited(),
            "{}",
            route.pattern
        );
    }
}

#[test]
fn the_handler_gets_the_id_of_the_checked_object() {
    let [_, caller, _] = callers();
    let identity = Identity {
        caller,
        store: Some(store()),
    };
    let mut params = ["shop_one".to_owned()];
    assert_eq!(check(&identity, Action::ChangeService, &mut params), Ok(()));
    assert_eq!(params, [ServiceId::from_bits(SHOP).to_string()]);
}

#[test]
fn an_old_task_with_access_to_the_host_is_not_entered() {
    let mut store = store();
    let id = TaskId::from_bits(9);
    let spec = Arc::new(with(|task: &mut TaskSpec| {
        task.container.mounts.push(Mount::default())
    }));
    apply(
        &mut store,
        &[Change::put(Task {
            id,
            spec,
            service_id: ServiceId::from_bits(SHOP),
            slot: 2,
            ..Task::default()
        })],
    );

    let [_, caller, _] = callers();
    let identity = Identity {
        caller,
        store: Some(store),
    };
    let enter = |id: TaskId| check(&identity, Action::EnterTask, &mut [id.to_string()]);
    assert_eq!(enter(TaskId::from_bits(SHOP)), Ok(()));
    assert!(enter(id).unwrap_err().message().contains("bind mount"));
}
