//! The text format of Prometheus.

use std::fmt::{Display, Write};

use shoal_engine::metrics::{BUCKETS_S, Snapshot};

/// A metric that each object of a kind has: its name, its help, and its value.
pub(super) type Metric<T> = (&'static str, &'static str, fn(&T) -> f64);

/// The labels that name one object.
pub(super) type Labels = Vec<(&'static str, String)>;

#[derive(Debug, Default)]
pub(super) struct Page(pub(super) String);

impl Page {
    pub(super) fn head(&mut self, name: &str, kind: &str, help: &str) {
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}");
    }

    pub(super) fn line(&mut self, name: &str, labels: &[(&str, &str)], value: impl Display) {
        let escape = |text: &str| {
            text.replace('\\', "\\\\")
                .replace('"', "\\\"")
                .replace('\n', "\\n")
        };
        let labels: Vec<_> = labels
            .iter()
            .map(|(name, value)| format!("{name}=\"{}\"", escape(value)))
            .collect();
        let labels = if labels.is_empty() {
            String::new()
        } else {
            format!("{{{}}}", labels.join(","))
        };
        let _ = writeln!(self.0, "{name}{labels} {value}");
    }

    pub(super) fn one(&mut self, name: &str, kind: &str, help: &str, value: impl Display) {
        self.head(name, kind, help);
        self.line(name, &[], value);
    }

    /// Adds each metric for each object.
    pub(super) fn table<T>(&mut self, metrics: &[Metric<T>], objects: &[(Labels, T)]) {
        for (name, help, value) in metrics {
            let samples = objects
                .iter()
                .map(|(labels, object)| (labels, value(object)));
            self.family(name, help, samples);
        }
    }

    /// Adds the samples of one metric. It is a counter if its name ends with `_total`.
    pub(super) fn family<L: AsRef<Labels>, V: Display>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (L, V)>,
    ) {
        let is_counter = name.ends_with("_total");
        self.head(name, if is_counter { "counter" } else { "gauge" }, help);
        for (labels, value) in samples {
            let labels: Vec<_> = labels
                .as_ref()
                .iter()
                .map(|(name, text)| (*name, &**text))
                .collect();
            self.line(name, &labels, value);
        }
    }

    pub(super) fn histogram(&mut self, name: &str, action: &str, seen: &Snapshot) {
        let bucket = format!("{name}_bucket");
        for (bound, count) in BUCKETS_S.iter().zip(seen.cumulative) {
            self.line(
                &bucket,
                &[("action", action), ("le", &bound.to_string())],
                count,
            );
        }
        self.line(&bucket, &[("action", action), ("le", "+Inf")], seen.count);
        self.line(&format!("{name}_sum"), &[("action", action)], seen.sum_s);
        self.line(&format!("{name}_count"), &[("action", action)], seen.count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_format_is_prometheus() {
        let mut page = Page::default();
        page.one("a_total", "counter", "How many.", 3);
        page.line("b", &[("name", "say \"hi\"\n")], 1.5);
        let seen = Snapshot {
            cumulative: [1; BUCKETS_S.len()],
            count: 2,
            sum_s: 12.5,
        };
        page.histogram("h", "start", &seen);
        assert!(page.0.starts_with(
            "# HELP a_total How many.\n# TYPE a_total counter\na_total 3\nb{name=\"say \
             \\\"hi\\\"\\n\"} 1.5\n"
        ));
        assert!(
            page.0
                .contains("h_bucket{action=\"start\",le=\"0.005\"} 1\n")
        );
        assert!(page.0.ends_with(
            "h_bucket{action=\"start\",le=\"+Inf\"} 2\nh_sum{action=\"start\"} \
             12.5\nh_count{action=\"start\"} 2\n"
        ));
    }
}
