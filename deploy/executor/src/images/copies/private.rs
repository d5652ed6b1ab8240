//! Reports the images of this node's tasks that their registry gives only to a client with a login.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use shoal_engine::image::reference::Reference;
use shoal_engine::registry::Credentials;
use shoal_manager_core::cluster::tags::is_denied;
use shoal_proto::error::ErrorKind;
use shoal_proto::level::Feature;
use shoal_proto::object::image::{ImageReport, OwnImage};
use tokio::time::{sleep, timeout};

use super::{AFTER_FAILURE, Copies, PAUSE};

/// Time limit for the answer of a registry. No task waits for it.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest time until a registry that has not answered is asked again.
const RECHECK: Duration = Duration::from_secs(300);

pub(super) struct PrivateImages<'a> {
    copies: &'a Copies,
    /// Whether each image of this node's tasks needs a login, by name. A registry is asked until it has answered once.
    answers: BTreeMap<String, bool>,
}

impl<'a> PrivateImages<'a> {
    pub(super) const fn new(copies: &'a Copies) -> Self {
        Self {
            copies,
            answers: BTreeMap::new(),
        }
    }

    pub(super) async fn run(mut self) {
        let copies = self.copies;
        // A manager of the previous release would take a private image for a built one.
        let mut session = copies.agent.session();
        let has_level = session.wait_for(|info| Feature::PrivateImages.is_in(info.level));
        if has_level.await.is_err() {
            return;
        }

        loop {
            let reports = self.reports().await;
            if copies.report(&reports).await {
                sleep(PAUSE).await;
                let _elapsed = timeout(RECHECK, copies.pulls.claims.news.notified()).await;
            } else {
                sleep(AFTER_FAILURE).await;
            }
        }
    }

    async fn reports(&mut self) -> Vec<ImageReport> {
        let copies = self.copies;
        let names = copies.pulls.claims.names();
        self.answers.retain(|name, _| names.contains(name));
        let mut images = Vec::from_iter(names.iter().filter_map(|name| candidate(copies, name)));

        let mut questions = Vec::new();
        for image in &images {
            if !self.answers.contains_key(&image.name) {
                questions.push(ask_without_login(copies, image.name.clone()));
            }
        }
        let answers = join_all(questions).await;
        self.answers.extend(answers.into_iter().flatten());

        images.retain(|image| self.answers.get(&image.name) == Some(&true));
        images.into_iter().map(ImageReport::Own).collect()
    }
}

/// Returns an image that this node has, and for whose repository a task has brought a login.
fn candidate(copies: &Copies, name: &str) -> Option<OwnImage> {
    let reference = Reference::parse(name).ok()?;
    let login = copies.pulls.claims.login_for(&reference)?;
    let found = copies.engine.images().resolve(name).ok()?;
    let has_login = !Credentials::from_header(login.auth.header()).is_empty();
    (has_login && copies.own_image(name).is_none()).then(|| OwnImage {
        name: name.to_owned(),
        id: found.id.to_string(),
        created: found.created,
        needs_login: true,
    })
}

/// Returns the name, and whether the image needs a login; `None` if the registry does not tell. The question for a
/// digest does not count towards the limits of Docker Hub.
async fn ask_without_login(copies: &Copies, name: String) -> Option<(String, bool)> {
    let registry = copies.engine.registry();
    let asking = registry.digest_of(&name, Credentials::default());
    let answer = timeout(ANSWER_TIMEOUT, asking).await.ok()?;
    match answer {
        Err(failure) if is_denied(&failure) => Some((name, true)),
        Err(failure) if failure.kind != ErrorKind::NotFound => None,
        _ => Some((name, false)),
    }
}
