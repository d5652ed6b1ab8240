//! [`Answers`], the digests that clients have got from the cluster instead of a registry.
//!
//! A client asks for the digest of a tag, and then creates or updates a service. Only the second request names the
//! service and can get warnings, so the answer to the first one waits here.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use shoal_engine::image::reference::Reference;
use shoal_manager::ManagerHandle;
use shoal_proto::error::Failure;
use shoal_proto::object::Service;
use shoal_proto::spec::{Platform, ServiceSpec};
use shoal_proto::time::Timestamp;

use super::deployed::{Deployed, digest_of};
use super::{Meaning, Question, decide};

/// Time after which a digest in a request counts as the user's own choice.
const LIFETIME: Duration = Duration::from_secs(30);

#[derive(Debug)]
struct Answer {
    question: Question,
    meaning: Meaning,
    given: Timestamp,
}

/// The answers that no request has used yet, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Answers(Mutex<Vec<Answer>>);

impl Answers {
    fn recent(&self, now: Timestamp) -> MutexGuard<'_, Vec<Answer>> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|answer| now.since(answer.given) < LIFETIME);
        all
    }

    pub(crate) fn note(&self, question: Question, meaning: Meaning, now: Timestamp) {
        self.recent(now).push(Answer {
            question,
            meaning,
            given: now,
        });
    }

    /// Removes the answers for a tag that a registry has resolved, or with a digest that the user has named.
    pub(crate) fn forget(&self, name: &Reference) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_meant = |answer: &Answer| match name.digest() {
            Some(digest) => answer.meaning.digest == digest.to_string(),
            None => answer.question.tag == *name,
        };
        all.retain(|answer| !is_meant(answer));
    }

    /// Removes the newest answer from which a client can have made the name `image`.
    fn take(&self, image: &str, now: Timestamp) -> Option<Answer> {
        let mut all = self.recent(now);
        let fits = |answer: &Answer| {
            digest_of(image, &answer.question.tag) == Some(&answer.meaning.digest)
        };
        let place = all.iter().rposition(fits)?;
        Some(all.remove(place))
    }

    /// Returns the warning for the image of a new spec. If the client has got its digest from the cluster, and
    /// `service` has another image or a lost one, the spec gets the image that the tag means for this service.
    pub(crate) async fn settle(
        &self,
        manager: &ManagerHandle,
        spec: &mut ServiceSpec,
        service: Option<&Service>,
    ) -> Result<Option<String>, Failure> {
        let Some(answer) = self.take(&spec.task.container.image, manager.now()) else {
            return Ok(None);
        };
        let own = service.and_then(|one| Deployed::of(&manager.local(), one, &answer.question.tag));
        if own.is_none_or(|own| own.digest == answer.meaning.digest && !own.is_lost) {
            return Ok(answer.meaning.warning);
        }

        let meaning = decide(manager, &answer.question, None, service).await?;
        let meaning = meaning.unwrap_or_default();
        if meaning.digest != answer.meaning.digest {
            pin(spec, &meaning);
        }
        Ok(meaning.warning)
    }
}

/// Replaces the digest and the platforms of a spec, as the command lines would have written them.
fn pin(spec: &mut ServiceSpec, meaning: &Meaning) {
    let task = Arc::make_mut(&mut spec.task);
    let image = &mut task.container.image;
    image.truncate(image.find('@').unwrap_or(image.len()));
    if !meaning.digest.is_empty() {
        *image = format!("{image}@{}", meaning.digest);
    }
    let platforms = meaning.platforms.iter().map(|platform| Platform {
        os: platform.os.clone(),
        // `arm` fits all nodes, because they report names such as `armv7l`.
        architecture: match platform.architecture.as_str() {
            "arm" => String::new(),
            name => name.to_owned(),
        },
    });
    task.placement.platforms = platforms.collect();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_answer_serves_one_request_for_a_short_time() {
        let answers = Answers::default();
        let note = || {
            let question = Question {
                tag: Reference::parse("web:latest").expect("name"),
                refusal: None,
                is_anonymous: true,
            };
            let meaning = Meaning {
                digest: "sha256:1".to_owned(),
                ..Meaning::default()
            };
            answers.note(question, meaning, Timestamp::ZERO);
        };
        let has = |image| answers.take(image, Timestamp::ZERO).is_some();
        note();
        note();
        assert!(!has("web:latest@sha256:2") && !has("web:1@sha256:1") && !has("web:latest"));
        assert!(has("web:latest@sha256:1") && has("docker.io/library/web:latest@sha256:1"));
        assert!(!has("web:latest@sha256:1"));

        note();
        answers.forget(&Reference::parse("web:latest").expect("name"));
        assert!(!has("web:latest@sha256:1"));

        note();
        let later = Timestamp::ZERO.after(LIFETIME);
        assert!(answers.take("web:latest@sha256:1", later).is_none());
    }
}
