//! Steps that get files from outside: images, folders of the client, repositories, downloads.

use crate::BuildError;
use crate::operation::StepContext;

pub mod git;
pub mod http;
pub mod image;
pub(crate) mod layout;
pub mod local;

/// Returns a secret of the client that is one line of text. Returns `None` if it has none with this name.
async fn secret(context: &StepContext, name: &str) -> Result<Option<String>, BuildError> {
    if name.is_empty() {
        return Ok(None);
    }
    for session in &context.job.sessions {
        let session = context.services.sessions.get(session).await?;
        let Some(secret) = session.secret(name).await? else {
            continue;
        };
        let text = String::from_utf8(secret).ok();
        let text = text.map(|text| text.trim().to_owned());
        let text = text.filter(|text| !text.chars().any(char::is_control));
        return text.map(Some).ok_or_else(|| {
            BuildError::invalid(format!("the secret {name} is no text of one line"))
        });
    }
    Ok(None)
}
