//! The messages that receivers get.

use std::time::Duration;

use proptest::prelude::*;
use shoal_proto::control::ControlRequest;
use shoal_proto::object::backup::Hidden;
use shoal_proto::object::problem::receiver::{Form, Message, Receiver, ReceiverRequest, Refusal};
use shoal_proto::object::problem::{Kind, Problem, ProblemRequest};

use super::*;

fn add(world: &mut World, name: &str, form: Form) {
    let add = ReceiverRequest::Add {
        name: name.to_owned(),
        url: Hidden::new("https://chat.test/secret"),
        form,
    };
    world.request(ControlRequest::Receivers(add)).unwrap();
}

fn with_receiver(nodes: u128) -> World {
    let mut world = World::new(nodes);
    add(&mut world, "team", Form::Json);
    world
}

fn team(world: &World) -> Receiver {
    Receiver::clone(world.store.receiver("team").unwrap())
}

fn look(world: &mut World) {
    let observe = ProblemRequest::Observe(world.find_problems());
    world.request(ControlRequest::Problems(observe)).unwrap();
    world.pass(ledger::PERIOD.as_secs());
}

fn wait(world: &mut World, seconds: u64) {
    for _ in 0..seconds / ledger::PERIOD.as_secs() {
        world.run();
        look(world);
    }
}

/// Returns a line for each message in the outbox, with `+` before a beginning and `-` before an end.
fn outbox(world: &World) -> Vec<String> {
    let line = |message: &Message| {
        let entries = message.entries.iter().map(|entry| {
            let sign = entry.ended_at.map_or('+', |_| '-');
            format!("{sign}{}", entry.problem.key())
        });
        Vec::from_iter(entries).join(" ")
    };
    team(world).outbox.iter().map(|one| line(one)).collect()
}

fn report(world: &mut World, retry_after_s: Option<u64>) {
    let receiver = team(world);
    let refusal = |seconds| Refusal {
        reason: "busy".to_owned(),
        retry_after: Duration::from_secs(seconds),
    };
    let report = ReceiverRequest::Report {
        name: receiver.name,
        added_at: receiver.meta.created_at,
        message: receiver.outbox.first().map(|message| message.number),
        result: retry_after_s.map(refusal).map_or(Ok(()), Err),
    };
    world.request(ControlRequest::Receivers(report)).unwrap();
}

/// Lets the time pass until the next attempt, and returns its seconds.
fn pause(world: &mut World) -> u64 {
    let mut seconds = 0;
    while receivers::due(&world.store, world.now, &[]).is_empty() {
        world.pass(1);
        seconds += 1;
    }
    seconds
}

fn mute(world: &mut World, seconds: u64) {
    let mute = ProblemRequest::Mute {
        problem: world.find_problems().remove(0),
        until: world.now.after(Duration::from_secs(seconds)),
    };
    world.request(ControlRequest::Problems(mute)).unwrap();
}

#[test]
fn a_lost_node_with_100_tasks_is_one_message_and_its_return_another() {
    let mut world = with_receiver(2);
    for number in 0..25 {
        pinned(&mut world, &format!("web{number}"), 4, "n2");
    }
    world.silence([2], false);
    wait(&mut world, 10);
    world.silence([2], true);
    wait(&mut world, 55);
    assert_eq!(outbox(&world), NONE);

    world.fail_over();
    wait(&mut world, 300);
    assert_eq!(outbox(&world).len(), 1);
    assert!(outbox(&world)[0].starts_with("+node-lost:n2 +replicas:web0"));
    assert_eq!(team(&world).outbox[0].omitted, 6);

    world.back(2);
    look(&mut world);
    wait(&mut world, 60);
    assert_eq!(outbox(&world).len(), 2);
    assert!(outbox(&world)[1].starts_with("-node-lost:n2 -replicas:web0"));
    assert_eq!(world.store.problem_records().count(), 0);
}

#[test]
fn a_clock_that_was_ahead_delays_no_message() {
    let mut world = with_receiver(2);
    let look_from_the_future = |world: &mut World| {
        let later = world.now.after(Duration::from_hours(11));
        let changes = ledger::observe(&world.store, &world.find_problems(), later);
        world.apply(&changes);
    };
    world.lose(2);
    look_from_the_future(&mut world);
    wait(&mut world, 70);
    assert_eq!(outbox(&world), ["+node-lost:n2"]);

    world.back(2);
    look_from_the_future(&mut world);
    wait(&mut world, 25);
    assert_eq!(outbox(&world), ["+node-lost:n2", "-node-lost:n2"]);
}

#[test]
fn a_slow_update_a_slow_drain_and_a_short_outage_send_nothing() {
    let mut world = with_receiver(3);
    let web = world.create(replicated("web", 12));
    world.run();
    let crawl = |world: &mut World| {
        for _ in 0..200 {
            world.turn();
            look(world);
        }
    };

    world.update(web, |spec| image(spec, "web:2"));
    crawl(&mut world);
    assert_eq!(world.update_state(web), "completed");
    world.availability(1, Availability::Drain);
    world.fail_over();
    crawl(&mut world);
    assert!(!world.on_nodes(web).contains_key(&1));

    world.lose(2);
    wait(&mut world, 55);
    world.back(2);
    wait(&mut world, 100);
    assert_eq!(outbox(&world), NONE);
}

#[test]
fn a_quiet_cluster_writes_nothing_although_a_problem_lasts() {
    let mut world = with_receiver(1);
    pinned(&mut world, "db", 1, "n2");
    wait(&mut world, 70);
    let present = world.find_problems();
    assert!(!present[0].detail.is_empty());
    assert_eq!(ledger::observe(&world.store, &present, world.now), []);
    assert_eq!(team(&world).outbox[0].entries[0].problem.detail, "");
}

#[test]
fn a_mute_outlasts_a_pause_of_its_problem_and_then_ends() {
    let mut world = with_receiver(1);
    world.lose(1);
    mute(&mut world, 600);
    wait(&mut world, 100);
    world.back(1);
    wait(&mut world, 100);
    world.lose(1);
    wait(&mut world, 400);
    assert_eq!(outbox(&world), NONE);
    wait(&mut world, 10);
    assert_eq!(outbox(&world), ["+node-lost:n1"]);
}

#[test]
fn a_problem_that_gets_worse_is_told_again_and_one_that_changes_its_kind_leaves_no_gap() {
    let mut world = with_receiver(1);
    let mut observe = |kind, is_bad, looks| {
        let problem = Problem {
            kind,
            name: "web".to_owned(),
            is_bad,
            ..Problem::default()
        };
        for _ in 0..looks {
            let request = ProblemRequest::Observe(vec![problem.clone()]);
            world.request(ControlRequest::Problems(request)).unwrap();
            world.pass(5);
        }
    };
    for is_bad in [false, true, false, true] {
        observe(Kind::Replicas, is_bad, 20);
    }
    observe(Kind::CrashLoop, true, 20);
    assert_eq!(
        outbox(&world),
        [
            "+replicas:web",
            "+replicas:web",
            "+crash-loop:web -replicas:web"
        ]
    );
}

#[test]
fn a_problem_that_ends_while_its_message_waits_is_told_nevertheless() {
    let mut world = with_receiver(2);
    world.lose(1);
    wait(&mut world, 25);
    world.lose(2);
    wait(&mut world, 45);
    world.back(1);
    wait(&mut world, 60);
    assert_eq!(outbox(&world), ["+node-lost:n2 -node-lost:n1"]);
}

#[test]
fn a_new_receiver_hears_of_present_problems() {
    let mut world = World::new(1);
    world.lose(1);
    wait(&mut world, 70);
    add(&mut world, "team", Form::Slack);
    assert_eq!(outbox(&world), ["+node-lost:n1"]);
}

#[test]
fn a_failed_delivery_is_repeated_ever_later_and_is_a_problem_itself() {
    let mut world = with_receiver(1);
    world.lose(1);
    wait(&mut world, 70);
    world.back(1);

    let pauses = [0, 0, 0, 900, 999_999, 0, 0, 0, 0].map(|retry_after| {
        report(&mut world, Some(retry_after));
        pause(&mut world)
    });
    assert_eq!(pauses, [2, 4, 8, 900, 3600, 64, 128, 256, 300]);
    assert_eq!(world.problems(), ["receiver:team"]);
    wait(&mut world, 100);
    assert_eq!(outbox(&world), ["+node-lost:n1", "-node-lost:n1"]);

    report(&mut world, None);
    assert_eq!(outbox(&world), ["-node-lost:n1"]);
    assert_eq!(world.problems(), NONE);
}

#[test]
fn a_pause_does_not_grow_by_the_lead_of_the_former_leaders_clock() {
    let mut world = with_receiver(1);
    world.lose(1);
    wait(&mut world, 70);
    let behind = world.now;
    world.pass(900);
    report(&mut world, Some(5));

    assert!(receivers::due(&world.store, world.now, &[]).is_empty());
    assert_eq!(receivers::due(&world.store, behind, &[]).len(), 1);
}

#[test]
fn a_full_outbox_counts_what_it_drops() {
    let mut world = with_receiver(1);
    for _ in 0..52 {
        world.disk_pressure(1, true);
        wait(&mut world, 65);
        world.disk_pressure(1, false);
        wait(&mut world, 20);
    }
    let outbox = team(&world).outbox;
    assert_eq!((outbox.len(), outbox[0].dropped), (100, 4));
}

#[test]
fn a_heartbeat_comes_each_minute_and_gets_no_messages() {
    let mut world = World::new(1);
    add(&mut world, "team", Form::Heartbeat);
    world.lose(1);
    wait(&mut world, 70);
    assert_eq!((outbox(&world).len(), pause(&mut world)), (0, 0));
    report(&mut world, None);
    assert_eq!(pause(&mut world), 60);
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 16,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]
    #[test]
    fn each_long_problem_is_told_once_and_so_is_its_end(
        steps in prop::collection::vec((1..=3_u128, any::<bool>(), 1..25_u64), 1..30),
    ) {
        let mut world = with_receiver(3);
        let is_open = |world: &World, node| {
            let words = outbox(world).join(" ");
            let key = format!("disk:n{node}");
            let signs = words.split(' ').filter_map(|word| word.strip_suffix(&key));
            let signs = String::from_iter(signs);
            assert!(!signs.contains("++"), "{words}");
            signs.ends_with('+')
        };

        for (node, is_full, periods) in steps {
            world.disk_pressure(node, is_full);
            wait(&mut world, periods * 5);
            if periods >= 20 {
                prop_assert_eq!(is_open(&world, node), is_full);
            }
        }
    }
}
