//! Folders of the client: `local://NAME`.
//!
//! A folder is received each time, because only the client knows whether it has changed. Its digest is the key,
//! so later steps run again only after a real change.

use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use shoal_buildkit::control::VertexStatus;
use shoal_buildkit::pb;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::syntax::boolean;
use tokio::time::Instant;

use crate::operation::{Fetch, Resolved, Source, StepContext};
use crate::session::FolderRequest;
use crate::{BuildError, Tree};

/// Shortest time between two messages about the progress of a transfer.
const REPORT_EVERY: Duration = Duration::from_millis(100);

/// `local://NAME`.
#[derive(Debug)]
pub(crate) struct LocalSource {
    request: FolderRequest,
    /// Session that has the folder. If it is empty or gone, the other sessions of the build are asked.
    session: String,
}

impl LocalSource {
    pub(crate) fn new(source: &pb::SourceOp) -> Result<Self, BuildError> {
        let mut request = FolderRequest {
            name: source.identifier.trim_start_matches("local://").to_owned(),
            ..FolderRequest::default()
        };
        let mut session = String::new();
        let mut is_listed = false;
        let mut except = Vec::new();
        for (name, value) in &source.attrs {
            match name.as_str() {
                "local.session" => session.clone_from(value),
                "local.sharedkeyhint" => request.shared_key_hint.clone_from(value),
                "local.includepattern" => request.include = list(name, value)?,
                "local.excludepatterns" => request.exclude = list(name, value)?,
                "local.followpaths" => request.follow_paths = list(name, value)?,
                "local.differ" => request.sends_all = value == "none",
                "local.metadatatransfer" => is_listed = flag(name, value)?,
                "local.metadatatransferexclude" => except = list(name, value)?,
                // The others only distinguish steps, or help other builders.
                _ => {}
            }
        }
        request.lists_except = is_listed.then_some(except);
        // One session can carry the folders of several clients.
        if let Some((client, id)) = session.split_once(':') {
            request.name = format!("{client}-{}", request.name);
            session = id.to_owned();
        }
        Ok(Self { request, session })
    }

    async fn receive(&self, context: &StepContext) -> Result<Tree, BuildError> {
        let named = Some(&self.session).filter(|session| !session.is_empty());
        let others = context.job.sessions.iter();
        let others = others.filter(|other| **other != self.session);
        let missing =
            || Failure::not_found(format!("no build client offers {}", self.request.name));
        let mut last_error = missing().into();
        for session in named.into_iter().chain(others) {
            let transfer = Transfer::new(context, &self.request.name);
            let received = async {
                let session = context.services.sessions.get(session).await?;
                session
                    .folder(&context.services, self.request.clone(), &|bytes| {
                        transfer.report(bytes);
                    })
                    .await
            };
            match received.await {
                Ok(tree) => {
                    transfer.finish();
                    return Ok(tree);
                }
                // Another client of the build may have the folder.
                Err(error)
                    if matches!(
                        error.failure.kind,
                        ErrorKind::NotFound | ErrorKind::Unavailable
                    ) =>
                {
                    last_error = error;
                }
                Err(error) => return Err(error),
            }
        }
        Err(last_error)
    }
}

fn flag(name: &str, value: &str) -> Result<bool, BuildError> {
    boolean::parse(value).ok_or_else(|| {
        BuildError::invalid(format!(
            "invalid attribute {name}: {value:?} is neither true nor false"
        ))
    })
}

fn list(name: &str, value: &str) -> Result<Vec<String>, BuildError> {
    let invalid = |error| BuildError::invalid(format!("invalid attribute {name}: {error}"));
    // Go writes a missing list as `null`.
    let list: Option<Vec<String>> = serde_json::from_str(value).map_err(invalid)?;
    Ok(list.unwrap_or_default())
}

impl Source for LocalSource {
    fn resolve<'a>(
        &'a self,
        context: &'a StepContext,
    ) -> BoxFuture<'a, Result<Resolved, BuildError>> {
        Box::pin(async move {
            let received = context.cancel.run_until_cancelled(self.receive(context));
            let tree = received
                .await
                .unwrap_or_else(|| Err(BuildError::cancelled()))?;
            let digest = match &tree {
                Tree::Folder(folder) => folder.digest.to_string(),
                Tree::Layers(_) => String::new(),
            };
            Ok(Resolved {
                key: format!("local {digest}").into_bytes(),
                content: Box::new(Received(tree)),
            })
        })
    }
}

/// A folder that is here already. The sessions keep it for later builds.
#[derive(Debug)]
struct Received(Tree);

impl Fetch for Received {
    fn fetch<'a>(&'a self, _: &'a StepContext) -> BoxFuture<'a, Result<Tree, BuildError>> {
        Box::pin(async move { Ok(self.0.clone()) })
    }
}

/// Tells the client how much has arrived.
struct Transfer<'a> {
    context: &'a StepContext,
    id: String,
    started: prost_types::Timestamp,
    /// Bytes received so far, and the time of the last message.
    state: Mutex<(u64, Option<Instant>)>,
}

impl<'a> Transfer<'a> {
    fn new(context: &'a StepContext, name: &str) -> Self {
        Self {
            context,
            id: format!("transferring {name}:"),
            started: context.job.progress.now(),
            state: Mutex::default(),
        }
    }

    fn report(&self, bytes: u64) {
        let mut state = self.state.lock();
        state.0 = bytes;
        let now = Instant::now();
        if state.1.is_none_or(|last| now - last >= REPORT_EVERY) {
            state.1 = Some(now);
            self.send(bytes, None);
        }
    }

    fn finish(&self) {
        let bytes = self.state.lock().0;
        self.send(bytes, Some(self.context.job.progress.now()));
    }

    fn send(&self, bytes: u64, completed: Option<prost_types::Timestamp>) {
        let progress = &self.context.job.progress;
        progress.status(VertexStatus {
            id: self.id.clone(),
            vertex: self.context.vertex.to_string(),
            name: "transferring".to_owned(),
            current: i64::try_from(bytes).unwrap_or(i64::MAX),
            timestamp: Some(progress.now()),
            started: Some(self.started),
            completed,
            ..VertexStatus::default()
        });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn source(attributes: &[(&str, &str)]) -> Result<LocalSource, BuildError> {
        let attrs = attributes.iter().copied();
        let attrs = attrs.map(|(name, value)| (name.to_owned(), value.to_owned()));
        LocalSource::new(&pb::SourceOp {
            identifier: "local://context".to_owned(),
            attrs: attrs.collect::<BTreeMap<_, _>>(),
        })
    }

    #[test]
    fn attributes_select_files() {
        let source = source(&[
            ("local.session", "abc"),
            ("local.followpaths", r#"["a","b c"]"#),
            ("local.includepattern", "null"),
            ("local.excludepatterns", r#"["*.o"]"#),
            ("local.sharedkeyhint", "context"),
            ("local.uniqueid", "xyz"),
        ])
        .expect("source");
        assert_eq!(source.session, "abc");
        assert_eq!(source.request.name, "context");
        assert_eq!(source.request.follow_paths, ["a", "b c"]);
        assert_eq!(source.request.include, [""; 0]);
        assert_eq!(source.request.exclude, ["*.o"]);
        assert_eq!(source.request.shared_key_hint, "context");
        assert!(!source.request.sends_all);
        assert_eq!(source.request.lists_except, None);
    }

    #[test]
    fn a_list_can_replace_the_files() {
        let except = ("local.metadatatransferexclude", r#"["*.md"]"#);
        let listed = source(&[("local.metadatatransfer", "true"), except]).expect("source");
        assert_eq!(listed.request.lists_except, Some(vec!["*.md".to_owned()]));
        let whole = source(&[("local.metadatatransfer", "false"), except]).expect("source");
        assert_eq!(whole.request.lists_except, None);
    }

    #[test]
    fn sessions_of_several_clients_have_names_with_a_prefix() {
        let source = source(&[("local.session", "web:abc"), ("local.differ", "none")]);
        let source = source.expect("source");
        assert_eq!(source.session, "abc");
        assert_eq!(source.request.name, "web-context");
        assert!(source.request.sends_all);
    }

    #[test]
    fn damaged_attributes_are_named() {
        for (name, value) in [
            ("local.followpaths", "x"),
            ("local.metadatatransfer", "maybe"),
        ] {
            let error = source(&[(name, value)]).expect_err(name).to_string();
            assert!(error.contains(name), "{error}");
        }
    }
}
