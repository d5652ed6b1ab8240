//! [`Answers`], the digests that clients have got for tags.
//!
//! A client asks for the digest of a tag, and then creates or updates a service. Only the second request names the
//! service and can get warnings, so the answer to the first one waits here.

use std::mem::discriminant;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use shoal_manager_core::cluster::tags::{Question, Resolution, TagName};
use shoal_proto::time::Timestamp;

/// Time after which a digest in a request counts as the user's own choice.
const LIFETIME: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub enum Answer {
    /// The cluster has resolved the tag.
    Cluster(Question, Box<Resolution>),
    /// A registry has resolved the tag, or the user has named the digest.
    Fixed { tag: TagName, digest: String },
}

impl Answer {
    fn tag_and_digest(&self) -> (&TagName, &str) {
        match self {
            Self::Cluster(question, found) => (&question.tag, &found.image.digest),
            Self::Fixed { tag, digest } => (tag, digest),
        }
    }
}

/// The answers that no request has used yet, each with its time, oldest first.
#[derive(Debug, Default)]
pub struct Answers(Mutex<Vec<(Answer, Timestamp)>>);

impl Answers {
    fn recent(&self, now: Timestamp) -> MutexGuard<'_, Vec<(Answer, Timestamp)>> {
        let mut all = self.0.lock();
        all.retain(|(_, given)| now.since(*given) < LIFETIME);
        all
    }

    /// Adds an answer. It replaces the answers of the other kind for the same tag and digest.
    pub fn note(&self, answer: Answer, now: Timestamp) {
        let mut all = self.recent(now);
        let (tag, digest) = answer.tag_and_digest();
        all.retain(|(old, _)| {
            let (old_tag, old_digest) = old.tag_and_digest();
            discriminant(old) == discriminant(&answer)
                || old_tag.full != tag.full
                || old_digest != digest
        });
        all.push((answer, now));
    }

    /// Removes the newest answer from which a client can have made the name `image`.
    pub(crate) fn take(&self, image: &str, now: Timestamp) -> Option<Answer> {
        let mut all = self.recent(now);
        let position = all.iter().rposition(|(answer, _)| {
            let (tag, digest) = answer.tag_and_digest();
            tag.digest_in(image) == Some(digest)
        })?;
        Some(all.remove(position).0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tags::tag_and_digest;

    #[test]
    fn each_answer_serves_one_request_for_a_short_time() {
        let answers = Answers::default();
        let (tag, digest) = tag_and_digest("web:latest@sha256:1").expect("name");
        let note = || {
            let mut found = Box::<Resolution>::default();
            found.image.digest = digest.to_owned();
            let question = Question::without_registry(tag.clone());
            answers.note(Answer::Cluster(question, found), Timestamp::ZERO);
        };
        let has = |image| answers.take(image, Timestamp::ZERO).is_some();
        note();
        note();
        assert!(!has("web:latest@sha256:2") && !has("web:1@sha256:1") && !has("web:latest"));
        assert!(has("web:latest@sha256:1") && has("docker.io/library/web:latest@sha256:1"));
        assert!(!has("web:latest@sha256:1"));

        note();
        let fixed = Answer::Fixed {
            tag: tag.clone(),
            digest: digest.to_owned(),
        };
        answers.note(fixed, Timestamp::ZERO);
        let taken = answers.take("web:latest@sha256:1", Timestamp::ZERO);
        assert!(matches!(taken, Some(Answer::Fixed { .. })));
        assert!(!has("web:latest@sha256:1"));

        note();
        let later = Timestamp::ZERO.after(LIFETIME);
        assert!(answers.take("web:latest@sha256:1", later).is_none());
    }
}
