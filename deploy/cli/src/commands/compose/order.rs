//! Runs the work for several services or containers side by side, as far as their order allows.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::{LocalBoxFuture, join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use shoal_compose::model::Service;
use shoal_render::exit::Failures;

type Work<'a> = LocalBoxFuture<'a, anyhow::Result<()>>;

/// Runs all work to its end, and returns all failures.
pub(super) fn side_by_side<'a>(
    work: impl IntoIterator<Item = impl Future<Output = anyhow::Result<()>> + 'a>,
) -> Work<'a> {
    finish(work.into_iter().map(|one| one.boxed_local()).collect()).boxed_local()
}

async fn finish(work: Vec<Work<'_>>) -> anyhow::Result<()> {
    let mut failures = Failures::default();
    for result in join_all(work).await {
        failures.keep(result);
    }
    failures.finish()
}

/// Work for services, some of which wait for others.
#[derive(Default)]
pub(super) struct Schedule<'a> {
    waiting: Vec<Entry<'a>>,
}

struct Entry<'a> {
    name: &'a str,
    /// The services that come first, each with whether its work must succeed.
    after: Vec<(&'a str, bool)>,
    work: Work<'a>,
}

impl<'a> Schedule<'a> {
    /// Adds work that runs only after the work for the services `needed` has succeeded. Services
    /// without work in this schedule do not count.
    pub(super) fn after(&mut self, name: &'a str, needed: &[&'a str], work: Work<'a>) {
        let after = needed.iter().map(|other| (*other, true)).collect();
        self.waiting.push(Entry { name, after, work });
    }

    /// Adds work in the order of a start. It is skipped if a required dependency fails.
    pub(super) fn after_dependencies(
        &mut self,
        name: &'a str,
        service: &'a Service,
        work: Work<'a>,
    ) {
        let dependencies = service.depends_on.iter();
        let after = dependencies
            .map(|(other, how)| (other.as_str(), how.required))
            .collect();
        self.waiting.push(Entry { name, after, work });
    }

    /// Adds work in the order of a stop. It also runs after a failure.
    pub(super) fn after_dependents(
        &mut self,
        name: &'a str,
        services: &'a BTreeMap<String, Service>,
        work: Work<'a>,
    ) {
        let dependents = services
            .iter()
            .filter(|(_, other)| other.depends_on.contains_key(name));
        let after = dependents
            .map(|(other, _)| (other.as_str(), false))
            .collect();
        self.waiting.push(Entry { name, after, work });
    }

    pub(super) async fn run(mut self) -> anyhow::Result<()> {
        let mut unfinished = BTreeSet::from_iter(self.waiting.iter().map(|entry| entry.name));
        let mut failed = BTreeSet::new();
        let mut failures = Failures::default();
        let mut running = FuturesUnordered::new();
        loop {
            while let Some(Entry { name, after, work }) = self.take(&unfinished, running.is_empty())
            {
                if after
                    .iter()
                    .any(|(other, is_needed)| *is_needed && failed.contains(other))
                {
                    unfinished.remove(name);
                    failed.insert(name);
                } else {
                    running.push(work.map(move |result| (name, result)));
                }
            }

            let Some((name, result)) = running.next().await else {
                return failures.finish();
            };
            unfinished.remove(name);
            if failures.keep(result).is_none() {
                failed.insert(name);
            }
        }
    }

    /// Returns an entry that can begin. Dependencies from labels may form a circle, so any entry
    /// begins if nothing else runs.
    fn take(&mut self, unfinished: &BTreeSet<&str>, is_idle: bool) -> Option<Entry<'a>> {
        let is_free = |entry: &Entry<'_>| {
            entry
                .after
                .iter()
                .all(|(other, _)| !unfinished.contains(other))
        };
        match self.waiting.iter().position(is_free) {
            Some(index) => Some(self.waiting.remove(index)),
            None if is_idle => self.waiting.pop(),
            None => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// Returns the names in the order of their work. The work for `bad` fails.
    async fn order_of(entries: &[(&str, &[&str])]) -> (String, bool) {
        let log = &RefCell::new(Vec::new());
        let mut schedule = Schedule::default();
        for (name, needed) in entries {
            let work = async move {
                log.borrow_mut().push(*name);
                anyhow::ensure!(*name != "bad");
                Ok(())
            };
            schedule.after(name, needed, work.boxed_local());
        }
        let is_ok = schedule.run().await.is_ok();
        (log.take().join(" "), is_ok)
    }

    #[tokio::test]
    async fn a_failure_skips_only_the_work_that_needs_it() {
        let order = order_of(&[
            ("d", &["c"]),
            ("c", &["bad"]),
            ("bad", &["a"]),
            ("b", &["a"]),
            ("a", &["absent"]),
        ]);
        assert_eq!(order.await, ("a bad b".to_owned(), false));
    }

    #[tokio::test]
    async fn a_circle_does_not_block() {
        let order = order_of(&[("a", &["b"]), ("b", &["a"])]);
        assert_eq!(order.await, ("b a".to_owned(), true));
    }
}
