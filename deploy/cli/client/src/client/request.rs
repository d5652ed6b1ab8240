//! Builder for one request to the API.

use std::collections::BTreeMap;

use anyhow::Context as _;
use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::connection::{Body, Response, full};
use super::stream::Hijacked;
use super::{ApiError, Client, escape};

/// The API's `filters` parameter: filter names with their accepted values.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Filters(BTreeMap<String, BTreeMap<String, bool>>);

impl Filters {
    /// Parses the `name=value` arguments of `--filter`.
    pub fn parse(flags: &[String]) -> anyhow::Result<Self> {
        let mut filters = Self::default();
        for flag in flags {
            let (name, value) = flag.split_once('=').with_context(|| {
                format!(
                    "invalid argument \"{flag}\": expected name=value, for example --filter \
                    name=web"
                )
            })?;
            filters.add(name.trim().to_lowercase(), value.trim());
        }
        Ok(filters)
    }

    pub fn add(&mut self, name: impl Into<String>, value: impl Into<String>) {
        self.0
            .entry(name.into())
            .or_default()
            .insert(value.into(), true);
    }

    pub fn with(mut self, name: &str, value: &str) -> Self {
        self.add(name, value);
        self
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    fn to_json(&self) -> String {
        serde_json::to_string(&self.0).unwrap_or_default()
    }
}

/// Body of a request.
pub(crate) enum Payload {
    None,
    Json(Value),
    /// A tar archive, streamed while it is read.
    Tar(Body),
}

impl Payload {
    pub(super) fn content_type(&self) -> Option<&'static str> {
        match self {
            Self::None => None,
            Self::Json(_) => Some("application/json"),
            Self::Tar(_) => Some("application/x-tar"),
        }
    }

    pub(super) fn into_body(self) -> Body {
        match self {
            Self::None => full(Bytes::new()),
            Self::Json(value) => full(Bytes::from(value.to_string())),
            Self::Tar(body) => body,
        }
    }
}

pub struct Request<'a> {
    client: &'a Client,
    method: http::Method,
    path: String,
    query: Vec<(String, String)>,
    headers: Vec<(&'static str, String)>,
    payload: Payload,
}

impl<'a> Request<'a> {
    pub fn new(client: &'a Client, method: http::Method, path: String) -> Self {
        Self {
            client,
            method,
            path,
            query: Vec::new(),
            headers: Vec::new(),
            payload: Payload::None,
        }
    }

    pub fn query(mut self, name: &str, value: impl ToString) -> Self {
        self.query.push((name.to_owned(), value.to_string()));
        self
    }

    /// Adds a query parameter with the value `1` if `value` is true.
    pub fn query_if(self, name: &str, value: bool) -> Self {
        if value { self.query(name, "1") } else { self }
    }

    /// Adds a query parameter if `value` is present.
    pub fn query_some(self, name: &str, value: Option<impl ToString>) -> Self {
        match value {
            Some(value) => self.query(name, value),
            None => self,
        }
    }

    pub fn filters(self, filters: &Filters) -> Self {
        if filters.0.is_empty() {
            self
        } else {
            self.query("filters", filters.to_json())
        }
    }

    /// Adds a header if `value` is present.
    pub fn header(mut self, name: &'static str, value: impl Into<Option<String>>) -> Self {
        self.headers.extend(value.into().map(|value| (name, value)));
        self
    }

    /// Sets a JSON document as the request's body.
    pub fn body(mut self, value: Value) -> Self {
        self.payload = Payload::Json(value);
        self
    }

    /// Sets a tar archive as the request's body.
    pub fn tar(
        mut self,
        chunks: impl Stream<Item = std::io::Result<Bytes>> + Send + 'static,
    ) -> Self {
        self.payload = Payload::Tar(
            StreamBody::new(chunks.map(|chunk| chunk.map(Frame::data))).boxed_unsync(),
        );
        self
    }

    /// Sends the request. Returns the response, or an [`ApiError`] for a status of 400 or above.
    pub async fn send(self) -> anyhow::Result<Response> {
        let version = self.client.version().await?;
        let query: Vec<String> = self
            .query
            .iter()
            .map(|(name, value)| format!("{}={}", escape(name), escape(value)))
            .collect();
        let mark = if query.is_empty() { "" } else { "?" };
        let target = format!("/v{version}{}{mark}{}", self.path, query.join("&"));
        let response = self
            .client
            .send(self.method, &target, &self.headers, self.payload)
            .await?;
        successful(response, &target).await
    }

    /// Sends the request and returns the response's body.
    pub async fn bytes(self) -> anyhow::Result<Bytes> {
        whole_body(self.send().await?).await
    }

    /// Sends the request and returns the response's JSON, or null for an empty body.
    pub async fn json(self) -> anyhow::Result<Value> {
        let bytes = self.bytes().await?;
        if bytes.is_empty() {
            return Ok(Value::Null);
        }
        serde_json::from_slice(&bytes).context("the daemon's response is not JSON")
    }

    /// Sends the request and decodes the response into a type of the API.
    pub async fn decode<T: DeserializeOwned>(self) -> anyhow::Result<T> {
        decoded(&self.bytes().await?)
    }

    /// Sends the request and decodes a list. Go writes `null` for some empty lists.
    pub async fn list<T: DeserializeOwned>(self) -> anyhow::Result<Vec<T>> {
        Ok(self.decode::<Option<_>>().await?.unwrap_or_default())
    }

    /// Sends the request and discards the response's body.
    pub async fn done(self) -> anyhow::Result<()> {
        self.bytes().await.map(drop)
    }

    /// Sends the request and takes over its connection as a raw stream in both directions.
    pub async fn hijack(self) -> anyhow::Result<Hijacked> {
        let stream = self.upgrade("tcp").await?;
        Ok(Hijacked { stream })
    }

    /// Sends the request and returns its connection, which then speaks another protocol.
    pub async fn upgrade(mut self, protocol: &str) -> anyhow::Result<TokioIo<Upgraded>> {
        self.headers.push(("connection", "Upgrade".to_owned()));
        self.headers.push(("upgrade", protocol.to_owned()));
        let response = self.send().await?;
        let upgraded = hyper::upgrade::on(response)
            .await
            .with_context(|| format!("unable to upgrade to {protocol}"))?;
        Ok(TokioIo::new(upgraded))
    }
}

/// Turns a response with a status of 400 or above into an [`ApiError`].
pub(super) async fn successful(response: Response, target: &str) -> anyhow::Result<Response> {
    let status = response.status().as_u16();
    if status < 400 {
        return Ok(response);
    }

    let body = response
        .into_body()
        .collect()
        .await
        .map(http_body_util::Collected::to_bytes)
        .unwrap_or_default();
    let said = serde_json::from_slice::<Value>(&body)
        .ok()
        .and_then(|value| value.get("message")?.as_str().map(str::to_owned));
    let message = said.unwrap_or_else(|| {
        let text = String::from_utf8_lossy(&body);
        if text.trim().is_empty() {
            format!("status {status} for {target}")
        } else {
            text.trim().to_owned()
        }
    });
    Err(ApiError { status, message }.into())
}

pub(super) async fn whole_body(response: Response) -> anyhow::Result<Bytes> {
    let body = response.into_body().collect().await;
    Ok(body
        .context("cannot read the daemon's response")?
        .to_bytes())
}

pub(super) fn decoded<T: DeserializeOwned>(bytes: &[u8]) -> anyhow::Result<T> {
    shoal_api_types::from_slice(bytes).context("cannot decode the daemon's response")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_are_maps_of_sets() {
        let flags = [
            "name=web".to_owned(),
            "name=db".to_owned(),
            "label=a=b".to_owned(),
        ];
        let filters = Filters::parse(&flags).unwrap();
        assert_eq!(
            filters.to_json(),
            r#"{"label":{"a=b":true},"name":{"db":true,"web":true}}"#
        );
        assert!(Filters::parse(&["name".to_owned()]).is_err());
    }
}
