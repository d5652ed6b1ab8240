//! The order in which removed services stop.

use shoal_proto::assignment::AssignmentItem;
use shoal_proto::id::{NetworkId, NodeId};
use shoal_proto::object::TaskState;

use super::*;
use crate::dispatch;
use crate::testing::{on, overlay};

/// Returns a deployed stack on one network, in which a proxy depends on the application.
fn with_proxy() -> Shop {
    let mut shop = Shop::new();
    shop.add("proxy");
    shop.depend("proxy", "app");
    let network = NetworkId::from_bits(u128::MAX);
    shop.file.networks.insert(network, overlay("shop_default"));
    for service in &mut shop.file.services {
        Arc::make_mut(&mut service.spec.task).networks = vec![on(network)];
    }
    shop.deploy();
    shop
}

fn remove(shop: &mut Shop) {
    let removal = ControlRequest::RemoveStack(STACK.into());
    shop.world.request(removal).unwrap();
    shop.world.settle();
}

/// Returns the services with a running task that is, or is not, told to stop.
fn running(shop: &Shop, is_stopping: bool) -> Vec<&str> {
    let tasks = shop.world.store.tasks().filter(|task| {
        task.status.state == TaskState::Running
            && (task.desired_state > TaskState::Running) == is_stopping
    });
    let mut names = Vec::from_iter(tasks.map(|task| &*task.service_name));
    names.sort_unstable();
    names
}

fn end(shop: &mut Shop, task: TaskId) {
    shop.world.report(task, TaskState::Shutdown);
    shop.world.settle();
}

fn resolves(shop: &Shop, name: &str) -> bool {
    let mut items =
        (1..=2).flat_map(|node| dispatch::full(&shop.world.store, NodeId::from_bits(node)).put);
    items.any(|item| matches!(item, AssignmentItem::Service(record) if record.name == name))
}

#[test]
fn a_removed_stack_stops_in_reverse_order_and_keeps_its_names_until_then() {
    let mut shop = with_proxy();
    let [proxy, app] = ["proxy", "app"].map(|name| shop.tasks(name)[0]);
    remove(&mut shop);
    assert_eq!(running(&shop, true), ["proxy"]);
    assert!(!shop.has("db") && resolves(&shop, "app") && !resolves(&shop, "proxy"));

    // The migration in between has no task that runs.
    shop.world.fail_over();
    end(&mut shop, proxy);
    assert_eq!(running(&shop, true), ["app"]);
    assert!(resolves(&shop, "db") && !resolves(&shop, "app"));

    end(&mut shop, app);
    assert_eq!(running(&shop, true), ["db"]);
    shop.world.run();
    assert_eq!(shop.world.store.stack_members(STACK).count(), 0);
}

#[test]
fn pruned_services_stop_in_the_order_of_the_last_file_that_had_them() {
    let mut shop = with_proxy();
    let proxy = shop.tasks("proxy")[0];
    shop.omit("proxy");
    shop.deploy();

    shop.omit("app");
    shop.file.prune = true;
    shop.send().unwrap();
    shop.world.settle();
    assert_eq!(running(&shop, true), ["proxy"]);

    end(&mut shop, proxy);
    assert_eq!(running(&shop, true), ["app"]);
    assert_eq!(running(&shop, false), ["db"]);
}

#[test]
fn a_service_that_was_removed_before_is_awaited_unless_its_node_is_lost() {
    let mut shop = with_proxy();
    let proxy = shop.world.running(shop.service("proxy").id).remove(0);
    shop.world.remove(proxy.service_id);
    remove(&mut shop);
    assert_eq!(running(&shop, true), ["proxy"]);

    let node = (1..=2).find(|node| Some(NodeId::from_bits(*node)) == proxy.node_id);
    shop.world.lose(node.unwrap());
    shop.world.run();
    assert!(running(&shop, false).is_empty());
}

#[test]
fn a_service_stops_at_once_when_a_new_one_takes_its_name() {
    let mut shop = with_proxy();
    remove(&mut shop);
    shop.world.create(replicated("app", 0));
    shop.world.settle();
    assert_eq!(running(&shop, true), ["app", "proxy"]);
    assert!(!resolves(&shop, "app"));
}
