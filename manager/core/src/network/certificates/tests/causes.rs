//! The wait after a failure depends on its cause.

use super::*;

impl Site {
    /// Notes a failure as the leader does, and returns the wait in seconds.
    fn fail_by(&mut self, cause: Cause, mut failure: Setback) -> u64 {
        self.change(HOST, |record, directory, now| {
            failure.directory = directory;
            if !record::fail(record, failure, cause, now) {
                record.order = None;
            }
        });
        let retry_at = self.record(HOST).failure.unwrap().retry_at;
        retry_at.since(self.0.now).as_secs()
    }

    fn fail_validation(&mut self, hint: &str) -> u64 {
        self.count(HOST);
        self.open(HOST);
        let failure = Setback {
            hint: hint.to_owned(),
            ..Setback::default()
        };
        self.fail_by(Cause::Lasting, failure)
    }

    fn pass_check(&mut self) {
        self.change(HOST, |record, _, now| record::pass_check(record, now));
    }
}

fn check() -> Vec<Job> {
    vec![Job::Check(HOST.into())]
}

#[test]
fn a_passing_error_is_repeated_within_seconds_on_the_same_order() {
    let mut site = Site::ready("shop.example.com:80");
    site.count(HOST);
    site.open(HOST);
    for seconds in [2, 4, 8, 16, 32, 64] {
        assert_eq!(site.fail_by(Cause::Passing, Setback::default()), seconds);
        site.assert_status(HOST, State::Failing, "the next attempt follows at");
        site.0.pass(seconds - 1);
        assert_eq!(site.due(), []);
        site.0.pass(1);
        assert_eq!(site.due(), [Job::Continue(HOST.into())]);
    }

    let waits = (0..40).map(|_| site.fail_by(Cause::Passing, Setback::default()));
    assert_eq!(waits.max(), Some(DAY));
}

#[test]
fn an_order_that_a_busy_authority_has_not_opened_counts_against_no_limit() {
    let mut site = Site::ready("shop.example.com:80");
    for seconds in [3, 4, 8, 16, 32, 64] {
        assert_eq!(site.due(), order());
        site.count(HOST);
        let wish = Setback {
            retry_at: site.0.now.after(Duration::from_secs(3)),
            ..Setback::default()
        };
        assert_eq!(site.fail_by(Cause::Passing, wish), seconds);
        site.0.pass(seconds);
    }
    assert_eq!(site.record(HOST).tally.orders, []);
}

#[test]
fn each_kind_of_failure_has_its_own_waits() {
    let mut site = Site::ready("shop.example.com:80");
    for minutes in [15, 30] {
        site.count(HOST);
        assert_eq!(site.fail_by(Cause::Passing, Setback::default()), 2);
        assert_eq!(site.fail_validation(""), minutes * MINUTE);
    }
}

#[test]
fn only_repeated_refusals_end_an_open_order() {
    let mut site = Site::ready("shop.example.com:80");
    site.count(HOST);
    site.open(HOST);
    let waits = [(); 5].map(|()| site.fail_by(Cause::Refusal, Setback::default()));
    assert_eq!(waits, [2, 4, 8, 16, 15 * MINUTE]);
    assert_eq!(site.record(HOST).order, None);

    site.count(HOST);
    let wait = site.fail_by(Cause::Refusal, Setback::default());
    assert_eq!(wait, 30 * MINUTE, "the refusal of a new order lasts");
}

#[test]
fn a_check_that_begins_to_pass_ends_the_wait_within_the_limits() {
    let mut site = Site::ready("shop.example.com:80");
    for attempt in 1..=4 {
        site.fail_validation("192.0.2.1:80 is another server");
        site.assert_status(HOST, State::Failing, "the leader looks each minute");
        assert_eq!(site.due(), check());
        assert_eq!(due(&site.0.store, site.0.now, &check()), []);

        site.0.pass(MINUTE);
        site.pass_check();
        let expected = if attempt < 4 { order() } else { Vec::new() };
        assert_eq!(due(&site.0.store, site.0.now, &check()), expected);
    }

    site.0.pass(HOUR - 4 * MINUTE - 1);
    assert_eq!(site.due(), []);
    site.0.pass(1);
    assert_eq!(site.due(), order());
}

#[test]
fn a_check_that_never_changes_keeps_the_waits() {
    for (hint, meanwhile) in [("192.0.2.1:80 does not answer", check()), ("", Vec::new())] {
        let mut site = Site::ready("shop.example.com:80");
        for minutes in [15, 30, 60] {
            assert_eq!(site.fail_validation(hint), minutes * MINUTE);
            site.0.pass(minutes * MINUTE - 1);
            assert_eq!(site.due(), meanwhile);
            site.0.pass(1);
            assert_eq!(site.due(), order());
        }
    }
}
