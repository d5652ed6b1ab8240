//! The entry of one request, from the check of its rights to its answer.

use std::sync::Arc;

use http::StatusCode;
use parking_lot::Mutex;
use shoal_api_types::{AuditEntry, AuditOutcome};

use super::Target;
use crate::access::{Caller, Peer};
use crate::context::Context;
use crate::error::ApiError;

/// Callers choose names, so a text of any length could fill the log with one request.
const TEXT_LIMIT_BYTES: usize = 400;

/// Begins the records of requests.
pub(crate) struct Auditor(pub Arc<Context>);

impl Auditor {
    /// Looks the object up at once, because the request may remove or rename it. `caller` is `None` if the cluster
    /// has not confirmed the user of a certificate.
    pub(crate) async fn begin(
        &self,
        peer: &Peer,
        caller: Option<&Caller>,
        target: &Target<'_>,
    ) -> Record {
        let scope = Scope {
            is_audited: target.action.is_audited(),
            has_all_rights: caller.is_some_and(|caller| caller.limits().is_none()),
        };
        // Anybody can send the dashboard a wrong secret, and would push the real entries out of the log.
        let is_stranger = caller.is_none() && matches!(peer, Peer::Dashboard(_));
        if is_stranger || scope.has_all_rights && !scope.is_audited {
            return Record::default();
        }

        // A lookup can scan all tasks, which is too much for each read and for a removed user.
        let object = match scope.is_audited && caller.is_some() {
            true => target.object_name(&self.0).await,
            false => target.params.first().cloned().unwrap_or_default(),
        };
        let entry = AuditEntry {
            user: caller.map_or_else(|| peer.name(), Caller::name),
            role: caller
                .map_or("", |caller| caller.role().into_str())
                .to_owned(),
            action: target.action_name(),
            object,
            ..AuditEntry::default()
        };
        Record(Some(Arc::new(Pending {
            context: Arc::clone(&self.0),
            scope,
            entry: Mutex::new(Some(entry)),
        })))
    }
}

/// The default value records nothing.
#[derive(Clone, Default)]
pub(crate) struct Record(Option<Arc<Pending>>);

impl Record {
    /// Names an object that the path does not name, such as a new one.
    pub(crate) fn name_object(&self, name: &str) {
        if let Some(pending) = &self.0
            && let Some(entry) = &mut *pending.entry.lock()
        {
            name.clone_into(&mut entry.object);
        }
    }

    pub(crate) fn finish(&self, answer: Result<StatusCode, &ApiError>) {
        let Some(pending) = &self.0 else { return };
        let status = answer.unwrap_or_else(ApiError::status);
        let outcome = pending.scope.outcome(status);

        let reason = match (outcome, answer) {
            (AuditOutcome::Done, _) => "",
            (AuditOutcome::Refused, Err(error)) => error.message(),
            _ => status.canonical_reason().unwrap_or(""),
        };
        pending.write(outcome, status.as_u16(), reason);
    }
}

struct Scope {
    /// Whether the request is recorded even if it is not refused.
    is_audited: bool,
    has_all_rights: bool,
}

impl Scope {
    fn outcome(&self, status: StatusCode) -> AuditOutcome {
        match status {
            // An admin gets these statuses for other reasons, such as a wrong password for a registry.
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN if !self.has_all_rights => {
                AuditOutcome::Refused
            }
            _ if status.is_client_error() || status.is_server_error() => AuditOutcome::Failed,
            _ => AuditOutcome::Done,
        }
    }
}

struct Pending {
    context: Arc<Context>,
    scope: Scope,
    /// `None` after the answer.
    entry: Mutex<Option<AuditEntry>>,
}

impl Pending {
    fn write(&self, outcome: AuditOutcome, status: u16, reason: &str) {
        let is_wanted = self.scope.is_audited || outcome == AuditOutcome::Refused;
        let Some(entry) = self.entry.lock().take().filter(|_| is_wanted) else {
            return;
        };

        self.context.operations.audit_log.add(AuditEntry {
            time: self.context.engine.options().clock.now().to_string(),
            node: rustix::system::uname().nodename().to_string_lossy().into(),
            user: shortened(&entry.user),
            object: shortened(&entry.object),
            outcome,
            status,
            reason: shortened(reason),
            ..entry
        });
    }
}

/// A handler that has panicked or was cancelled may have had an effect, so its request is recorded, too.
impl Drop for Pending {
    fn drop(&mut self) {
        self.write(
            AuditOutcome::Failed,
            0,
            "the request ended without an answer",
        );
    }
}

fn shortened(text: &str) -> String {
    match text.char_indices().find(|(at, _)| *at >= TEXT_LIMIT_BYTES) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_callers_with_limits_are_refused() {
        for (has_all_rights, status, outcome) in [
            (false, 101, AuditOutcome::Done),
            (false, 401, AuditOutcome::Refused),
            (false, 403, AuditOutcome::Refused),
            (false, 503, AuditOutcome::Failed),
            (true, 304, AuditOutcome::Done),
            (true, 403, AuditOutcome::Failed),
        ] {
            let scope = Scope {
                is_audited: true,
                has_all_rights,
            };
            assert_eq!(scope.outcome(status.try_into().unwrap()), outcome);
        }
    }

    #[test]
    fn long_texts_are_cut_between_characters() {
        assert_eq!(shortened("web"), "web");
        assert_eq!(shortened(&"€".repeat(9000)), "€".repeat(134) + "…");
    }
}
