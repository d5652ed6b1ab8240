//! Lists: repositories, tags, and the manifests that refer to another one.

use http::HeaderMap;
use http::header::{CONTENT_TYPE, HeaderName, LINK};
use serde_json::{Value, json};
use shoal_image::oci::INDEX;

use crate::digest::AnyDigest;
use crate::index::Page;
use crate::reply::{Refusal, Reply, json, set};
use crate::route::{Action, parameter};
use crate::server::{Call, Shared, page_size};

/// Header that names the filters that a list has applied.
const FILTERS: HeaderName = HeaderName::from_static("oci-filters-applied");

/// Adds the link to the next page.
fn link(reply: &mut Reply, path: &str, page: &Page, limit: usize) {
    if let Some(last) = page.names.last().filter(|_| page.has_more) {
        let last: String = form_urlencoded::byte_serialize(last.as_bytes()).collect();
        let next = format!("<{path}?n={limit}&last={last}>; rel=\"next\"");
        set(reply, LINK, &next);
    }
}

/// Lists the repositories that the user may read.
pub(crate) fn catalog(shared: &Shared, user: &str, query: &str) -> Result<Reply, Refusal> {
    let limit = page_size(query)?;
    let last = parameter(query, "last").unwrap_or_default();
    let is_visible = |name: &str| shared.access.allows(user, Action::Pull, name);
    let page = shared.index.repositories(&last, limit, is_visible)?;
    let mut reply = json(&json!({ "repositories": page.names }));
    link(&mut reply, "/v2/_catalog", &page, limit);
    Ok(reply)
}

pub(crate) fn tags(call: &Call) -> Result<Reply, Refusal> {
    let name = &call.repository;
    let query = call.request.uri().query().unwrap_or_default();
    let limit = page_size(query)?;
    let last = parameter(query, "last").unwrap_or_default();
    let page = call.shared.index.tags(name, &last, limit)?;
    if page.names.is_empty() && !call.shared.index.has_repository(name)? {
        let text = format!("repository name not known to registry: {name}");
        return Err(Refusal::missing("NAME_UNKNOWN", text));
    }
    let mut reply = json(&json!({ "name": name, "tags": page.names }));
    link(&mut reply, &format!("/v2/{name}/tags/list"), &page, limit);
    Ok(reply)
}

/// Lists the manifests that refer to `subject`, such as signatures.
pub(crate) fn referrers(call: &Call, subject: &AnyDigest) -> Result<Reply, Refusal> {
    let wanted = call.parameter("artifactType").filter(|one| !one.is_empty());
    let found = call
        .shared
        .index
        .referrers(&call.repository, &subject.key())?;
    let fitting = found.into_iter().filter(|(_, record)| {
        wanted
            .as_ref()
            .is_none_or(|wanted| *wanted == record.artifact_type)
    });
    let manifests: Vec<_> = fitting
        .map(|(digest, record)| {
            let mut descriptor = json!({
                "mediaType": record.media_type,
                "digest": record.alias.unwrap_or(digest.into()),
                "size": record.size,
                "artifactType": record.artifact_type,
            });
            if !record.annotations.is_empty() {
                descriptor["annotations"] = json!(record.annotations);
            }
            descriptor
        })
        .collect();
    let mut reply = index_of(&manifests);
    let headers: &mut HeaderMap = reply.headers_mut();
    if wanted.is_some() {
        headers.insert(FILTERS, http::HeaderValue::from_static("artifactType"));
    }
    Ok(reply)
}

/// Returns the response with an index of these descriptors.
pub(crate) fn index_of(manifests: &[Value]) -> Reply {
    let mut reply = json(&json!({
        "schemaVersion": 2,
        "mediaType": INDEX,
        "manifests": manifests,
    }));
    set(&mut reply, CONTENT_TYPE, INDEX);
    reply
}
