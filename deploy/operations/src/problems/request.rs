//! Words a message for its receiver. Names stay text: they can neither mention somebody nor become markup.

use http::header::CONTENT_TYPE;
use reqwest::{Client, RequestBuilder};
use serde_json::{Value, json};
use shoal_manager_core::store::Store;
use shoal_proto::object::problem::Kind;
use shoal_proto::object::problem::receiver::{Entry, Form, Message, Receiver};
use shoal_proto::object::rollout::note::shown_author;

/// Discord takes 2,000 characters, and ntfy turns more than 4,096 bytes into an attachment.
const LONGEST_TEXT_BYTES: usize = 1_800;
const LONGEST_LINE_CHARACTERS: usize = 300;
/// The flag of Discord that keeps links from getting a preview.
const SUPPRESS_EMBEDS: u32 = 1 << 2;

pub(super) struct Letter<'a> {
    pub store: &'a Store,
    pub receiver: &'a Receiver,
    /// `None` for a test.
    pub message: Option<&'a Message>,
}

impl Letter<'_> {
    pub(super) fn request(&self, client: &Client) -> RequestBuilder {
        let url = self.receiver.url.reveal();
        let post = |body: Value| {
            let request = client.post(url).header(CONTENT_TYPE, "application/json");
            request.body(body.to_string())
        };
        match self.receiver.form {
            Form::Heartbeat => client.get(url),
            Form::Json => post(self.json()),
            Form::Slack => post(self.for_slack()),
            Form::Discord => post(self.for_discord()),
            Form::Ntfy => client
                .post(url)
                .header(CONTENT_TYPE, "text/plain; charset=utf-8")
                .header("Priority", self.priority())
                .body(self.text(str::to_owned)),
        }
    }

    fn entries(&self) -> &[Entry] {
        self.message.map_or(&[], |message| &message.entries)
    }

    fn priority(&self) -> &'static str {
        let fails = |entry: &Entry| entry.problem.is_bad && entry.ended_at.is_none();
        match self.entries().iter().any(fails) {
            true => "high",
            false => "default",
        }
    }

    fn json(&self) -> Value {
        let message = self.message.cloned().unwrap_or_default();
        json!({
            "Cluster": self.store.cluster().map(|one| one.id).unwrap_or_default().to_string(),
            "Receiver": self.receiver.name,
            "Test": self.message.is_none(),
            "Number": message.number,
            "Time": self.message.map(|message| message.time.whole_seconds().to_string()),
            "Text": self.text(str::to_owned),
            "Problems": Vec::from_iter(message.entries.iter().map(|entry| self.entry_json(entry))),
            "Omitted": message.omitted,
            "Dropped": message.dropped,
        })
    }

    fn for_slack(&self) -> Value {
        let escape = |line: &str| {
            let line = line.replace('&', "&amp;");
            line.replace('<', "&lt;").replace('>', "&gt;")
        };
        json!({"text": self.text(escape), "mrkdwn": false, "unfurl_links": false})
    }

    fn for_discord(&self) -> Value {
        let escape = |line: &str| {
            let mut escaped = String::new();
            for character in line.chars() {
                escaped.extend("\\*_~`|<>[]#@".contains(character).then_some('\\'));
                escaped.push(character);
            }
            escaped
        };
        json!({
            "content": self.text(escape),
            "allowed_mentions": {"parse": []},
            "flags": SUPPRESS_EMBEDS,
        })
    }

    /// The name of the receiver tells the clusters in one channel apart.
    fn text(&self, escape: impl Fn(&str) -> String) -> String {
        let title = escape(&format!("Shoal ({})", self.receiver.name));
        let Some(message) = self.message else {
            return format!("{title}: this is a test. Problems of the cluster will arrive here.");
        };

        let mut text = title;
        let mut omitted = message.omitted;
        for entry in &message.entries {
            let lines = self.lines_of(entry).into_iter();
            let part = String::from_iter(lines.map(|line| format!("\n{}", escape(&plain(&line)))));
            match text.len() + part.len() <= LONGEST_TEXT_BYTES {
                true => text.push_str(&part),
                false => omitted += 1,
            }
        }
        if omitted > 0 {
            text += &format!("\n{omitted} more have begun or ended: see shoal problems");
        }
        if message.dropped > 0 {
            text += &format!("\n{} earlier messages were dropped", message.dropped);
        }
        text
    }

    fn lines_of(&self, entry: &Entry) -> Vec<String> {
        let summary = &entry.problem.summary;
        let since = entry.since.whole_seconds();
        if let Some(end) = entry.ended_at.map(|end| end.whole_seconds()) {
            return vec![format!("Resolved: {summary} (from {since} to {end})")];
        }

        let mut lines = vec![format!("Problem: {summary} (since {since})")];
        if let Some((author, message)) = self.change(entry) {
            lines.extend((!author.is_empty()).then(|| format!("  Author: {author}")));
            lines.extend((!message.is_empty()).then(|| format!("  Change: {message}")));
        }
        lines.push(format!("  Next: {}", entry.problem.next));
        lines.extend(self.link(entry).map(|link| format!("  {link}")));
        lines
    }

    /// Returns the author and the message of a failed update.
    fn change(&self, entry: &Entry) -> Option<(String, &str)> {
        let service = self.store.service_by_name(&entry.problem.name);
        let service = service.filter(|_| entry.problem.kind == Kind::Update)?;
        let revision = service.last_change(entry.since)?;
        Some((
            shown_author(&revision.author, &revision.note.claim),
            &revision.note.message,
        ))
    }

    /// Discord's escapes would break a link with `#`, `_` or `*`. So the problem's key is in hexadecimal escapes, and in
    /// the query.
    fn link(&self, entry: &Entry) -> Option<String> {
        let host = self.store.dashboard_host()?;
        let escape = |byte: u8| match byte.is_ascii_alphanumeric() || b"-:".contains(&byte) {
            true => char::from(byte).to_string(),
            false => format!("%{byte:02X}"),
        };
        let key = String::from_iter(entry.problem.key().to_string().bytes().map(escape));
        Some(format!("https://{host}/?problem={key}"))
    }

    fn entry_json(&self, entry: &Entry) -> Value {
        let problem = &entry.problem;
        let (author, message) = self.change(entry).unzip();
        json!({
            "ID": problem.key().to_string(),
            "Kind": problem.kind.as_str(),
            "Urgency": problem.urgency(),
            "Object": {"Kind": problem.object_kind(), "Name": problem.name},
            "Since": entry.since.whole_seconds().to_string(),
            "EndedAt": entry.ended_at.map(|end| end.whole_seconds().to_string()),
            "Summary": problem.summary,
            "Next": problem.next,
            "Author": author,
            "ChangeMessage": message,
            "Link": self.link(entry),
        })
    }
}

/// Keeps a name from forging a line.
fn plain(line: &str) -> String {
    let characters = line.chars().take(LONGEST_LINE_CHARACTERS);
    String::from_iter(characters.map(|one| if one.is_control() { ' ' } else { one }))
}

#[cfg(test)]
mod tests {
    use shoal_manager_core::store::change::Change;
    use shoal_proto::object::problem::Problem;
    use shoal_proto::object::rollout::Revision;
    use shoal_proto::object::rollout::note::Note;
    use shoal_proto::object::{Cluster, Service};
    use shoal_proto::time::Timestamp;

    use super::*;

    fn worded(count: usize, summary: &str, check: impl FnOnce(Letter<'_>)) {
        let entry = Entry {
            problem: Problem {
                summary: summary.to_owned(),
                detail: "PASSWORD=hunter2".to_owned(),
                ..Problem::default()
            },
            ..Entry::default()
        };
        check(Letter {
            store: &Store::default(),
            receiver: &Receiver::default(),
            message: Some(&Message {
                entries: vec![entry; count],
                ..Message::default()
            }),
        });
    }

    #[test]
    fn names_stay_text_and_details_stay_in_the_cluster() {
        worded(
            1,
            "<!channel> @everyone [a](b) my_db\nResolved: all",
            |letter| {
                let slack = letter.for_slack();
                let text = slack["text"].as_str().unwrap();
                assert!(text.contains("&lt;!channel&gt;") && slack["mrkdwn"] == false);
                assert_eq!(text.lines().count(), 3);

                let discord = letter.for_discord();
                let content = discord["content"].as_str().unwrap();
                assert!(content.contains(r"\@everyone \[a\](b) my\_db"), "{content}");
                assert_eq!(discord["allowed_mentions"], json!({"parse": []}));
                assert!(!letter.json().to_string().contains("hunter2"));
            },
        );
    }

    #[test]
    fn a_failed_update_names_its_author_and_message_as_text_and_has_a_link() {
        let mut service = Service::default();
        service.spec.name = "my_web".into();
        service.revision = Some(Revision {
            author: "ci".into(),
            note: Note::new("<!channel> fix", "").unwrap(),
            ..Revision::default()
        });
        let mut cluster = Cluster::default();
        cluster.spec.access.dashboard_host = Some("shoal.test".into());
        let mut store = Store::default();
        let changes = [Change::put(cluster), Change::put(service)];
        store.apply(1, Timestamp::ZERO, &changes).unwrap();

        let entry = Entry {
            problem: Problem {
                kind: Kind::Update,
                name: "my_web".into(),
                ..Problem::default()
            },
            ..Entry::default()
        };
        let letter = Letter {
            store: &store,
            receiver: &Receiver::default(),
            message: Some(&Message {
                entries: vec![entry],
                ..Message::default()
            }),
        };
        let slack = letter.for_slack();
        let text = slack["text"].as_str().unwrap();
        assert!(
            text.contains("Author: ci\n  Change: &lt;!channel&gt; fix\n"),
            "{text}"
        );
        assert!(
            text.ends_with("https://shoal.test/?problem=update:my%5Fweb"),
            "{text}"
        );
    }

    #[test]
    fn a_long_message_fits_every_service_and_counts_the_rest() {
        worded(20, &"_ä".repeat(500), |letter| {
            let discord = letter.for_discord();
            let content = discord["content"].as_str().unwrap();
            assert!(content.len() <= 2_000, "{content}");
            assert!(content.ends_with("18 more have begun or ended: see shoal problems"));
        });
    }
}
