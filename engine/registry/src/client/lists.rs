//! Requests for lists: tags, referrers, and the signatures that another node has.

use std::collections::HashSet;

use http::Method;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use shoal_image::Digest;
use shoal_proto::error::Failure;
use shoal_signature::Signature;

use super::{LONGEST_MANIFEST, Repository, next_page, read_whole};
use crate::error::RegistryError;

const MAX_TAGS: usize = 1_000_000;
const MAX_REFERRERS: usize = 10_000;
const MAX_PAGES: usize = 10_000;
/// Maximum size of all pages of one list.
const MAX_LIST_BYTES: usize = 128 << 20;

impl Repository {
    pub(crate) async fn tags(&self) -> Result<Vec<String>, RegistryError> {
        self.list("tags/list", "tags", MAX_TAGS).await
    }

    /// Returns the descriptors of the manifests that refer to `subject`; `None` if the registry lacks this API.
    pub(crate) async fn referrers(
        &self,
        subject: &Digest,
    ) -> Result<Option<Vec<Value>>, RegistryError> {
        let path = format!("referrers/{subject}");
        match self.list(&path, "manifests", MAX_REFERRERS).await {
            // The specification demands 404, but is younger than many registries.
            Err(error) if matches!(error.status().map(u16::from), Some(400 | 404..=406)) => {
                Ok(None)
            }
            listed => listed.map(Some),
        }
    }

    /// Returns the signatures that another node has announced with a manifest.
    pub(crate) async fn signatures(&self, image: &Digest) -> Result<Vec<Signature>, RegistryError> {
        let path = format!("signatures/{image}");
        self.list(&path, "signatures", shoal_image::MAX_SIGNATURES)
            .await
    }

    /// Returns the items in `field` of all pages.
    async fn list<T: DeserializeOwned>(
        &self,
        path: &str,
        field: &str,
        limit: usize,
    ) -> Result<Vec<T>, RegistryError> {
        let mut items = Vec::new();
        let mut bytes = 0;
        let mut seen = HashSet::new();
        let mut next = Some(self.call(Method::GET, path, "pull")?.url);
        while let Some(url) = next.filter(|url| seen.insert(url.clone())) {
            let mut call = self.call(Method::GET, path, "pull")?;
            call.url = url;
            let response = self.send(call).await?;
            // The next page must come from the same server, which gets the credentials.
            next = next_page(&response)
                .map(|next| self.endpoint.with_tls(next))
                .filter(|next| self.is_own(next) || next.origin() == self.endpoint.base.origin());

            let page = read_whole(response, LONGEST_MANIFEST).await?;
            if seen.len() == 1 && !page.trim_ascii_start().starts_with(b"{") {
                return Err(RegistryError::WebPage(self.endpoint.host()));
            }
            let invalid = |error| Failure::invalid(format!("invalid list of {field}: {error}"));
            items.extend(items_in(&page, field).map_err(invalid)?);
            bytes += page.len();
            if items.len() > limit || seen.len() > MAX_PAGES || bytes > MAX_LIST_BYTES {
                let text = format!("the repository has too many {field}");
                return Err(Failure::invalid(text).into());
            }
        }
        Ok(items)
    }
}

fn items_in<T: DeserializeOwned>(page: &[u8], field: &str) -> serde_json::Result<Vec<T>> {
    let mut page: Map<String, Value> = serde_json::from_slice(page)?;
    match page.remove(field) {
        None | Some(Value::Null) => Ok(Vec::new()),
        Some(items) => serde_json::from_value(items),
    }
}
