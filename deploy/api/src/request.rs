//! Requests in the form in which handlers receive them.

use http::HeaderMap;
use serde::de::DeserializeOwned;

use crate::access::Caller;
use crate::audit::Record;
use crate::body::RequestBody;
use crate::client::{Adaptation, Program};
use crate::error::ApiError;
use crate::query::{self, Query};
use crate::server::Upgrade;
use crate::version::ApiVersion;
use shoal_engine::model::go_json::{self, Folded, JsonError, Tree};
use shoal_proto::object::rollout::note::Note;

/// Longest JSON body in bytes. The longest valid one creates a config of 1000 KiB in base64.
pub(crate) const JSON_LIMIT_BYTES: usize = 4 << 20;

pub(crate) struct Request {
    pub caller: Caller,
    /// The request's entry in the audit log.
    pub record: Record,
    /// Values of the route's parameters in their order, percent-decoded.
    pub params: Vec<String>,
    pub query: Query,
    pub headers: HeaderMap,
    /// API version of the client.
    pub version: ApiVersion,
    pub body: RequestBody,
    /// Lets the handler take the connection over. `None` if this request cannot take its connection
    /// over.
    pub upgrade: Option<Upgrade>,
}

impl Request {
    /// Returns the route's first parameter, usually the id or name of an object.
    pub(crate) fn id(&self) -> &str {
        self.params.first().map_or("", String::as_str)
    }

    /// Returns the text of a header, or an empty text if it is absent.
    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers
            .get(name)
            .and_then(|value| value.to_str().ok())
            .unwrap_or("")
    }

    /// Returns the note for the revisions that the request makes. A user is known, and needs no claim.
    pub(crate) fn note(&self) -> Result<Note, ApiError> {
        let claim = match self.caller {
            Caller::User(_) => String::new(),
            _ => query::decode(self.header("shoal-author"), false),
        };
        Ok(Note::new(self.query.text("message"), &claim)?)
    }

    pub(crate) fn wants(&self, adaptation: Adaptation) -> bool {
        adaptation.is_wanted(Program::of(&self.headers), &self.query)
    }

    /// Reads a JSON body. The names of its members may be in any case, because Go's clients,
    /// Docker's reference and docker-py spell some names differently.
    pub(crate) async fn json<T: DeserializeOwned>(&mut self) -> Result<T, ApiError> {
        self.check_content_type()?;
        let body = self.body.read(JSON_LIMIT_BYTES).await?;
        decode_json(&body)
    }

    /// Reads a JSON body and treats members that are `null` as absent.
    pub(crate) async fn json_without_nulls<T: DeserializeOwned>(&mut self) -> Result<T, ApiError> {
        self.json_without_nulls_up_to(JSON_LIMIT_BYTES).await
    }

    /// Like [`Self::json_without_nulls`], for a route with its own limit.
    pub(crate) async fn json_without_nulls_up_to<T: DeserializeOwned>(
        &mut self,
        limit_bytes: usize,
    ) -> Result<T, ApiError> {
        self.check_content_type()?;
        let mut value: Tree = decode_json(&self.body.read(limit_bytes).await?)?;
        value.strip_nulls();
        decode_value(value)
    }

    /// Reads a JSON body. Returns the default if the body is empty.
    pub(crate) async fn json_or_default<T: DeserializeOwned + Default>(
        &mut self,
    ) -> Result<T, ApiError> {
        let body = self.body.read(JSON_LIMIT_BYTES).await?;
        if body.iter().all(u8::is_ascii_whitespace) {
            return Ok(T::default());
        }
        self.check_content_type()?;
        decode_json(&body)
    }

    fn check_content_type(&self) -> Result<(), ApiError> {
        let given = self.header("content-type");
        let kind = given.split(';').next().unwrap_or("").trim();
        if kind.is_empty() || kind.eq_ignore_ascii_case("application/json") {
            return Ok(());
        }
        Err(ApiError::invalid(format!(
            "unsupported Content-Type header ({given}): must be 'application/json'"
        )))
    }
}

pub(crate) fn decode_json<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    if body.iter().all(u8::is_ascii_whitespace) {
        return Err(ApiError::invalid(
            "invalid JSON: got EOF while reading request body",
        ));
    }
    go_json::from_slice(body).map_err(|error| match error {
        JsonError::Syntax(text) if text == "unexpected content after JSON" => {
            ApiError::invalid(text)
        }
        error => ApiError::invalid(format!("invalid JSON: {error}")),
    })
}

pub(crate) fn decode_value<T: DeserializeOwned>(value: impl Into<Tree>) -> Result<T, ApiError> {
    T::deserialize(Folded::new(value))
        .map_err(|mismatch| ApiError::invalid(format!("invalid JSON: {mismatch}")))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn nulls_mean_absent() {
        let mut value: Tree = decode_json(br#"{"a":null,"b":{"c":null,"d":1}}"#).expect("json");
        value.strip_nulls();
        let map: BTreeMap<String, BTreeMap<String, u8>> = decode_value(value).expect("map");
        assert_eq!(
            map,
            BTreeMap::from([("b".to_owned(), BTreeMap::from([("d".to_owned(), 1)]))])
        );
    }

    #[test]
    fn members_are_spelt_in_any_case() {
        let exec: shoal_engine::model::ExecCreate =
            decode_json(br#"{"Cmd":["sh"],"detachKeys":"ctrl-p","attachstdin":true}"#)
                .expect("exec");
        assert_eq!(
            (exec.detach_keys.as_str(), exec.attach_stdin),
            ("ctrl-p", true)
        );
    }

    #[test]
    fn errors_say_what_is_wrong_with_the_body() {
        let message = |body: &[u8]| {
            decode_json::<Tree>(body)
                .expect_err("accepted")
                .message()
                .to_owned()
        };
        assert!(message(b" \n").contains("got EOF while reading request body"));
        assert_eq!(
            message(br#"{"Name":"web","TaskTem"#),
            "invalid JSON: unexpected EOF"
        );
        let more = message(br#"{"Name":"web"} trailing"#);
        assert_eq!(more, "unexpected content after JSON");
        assert!(message(br#"{"Name":}"#).contains("invalid character '}'"));
        let config = |body: &[u8]| {
            decode_json::<shoal_engine::model::ContainerConfig>(body)
                .expect_err("accepted")
                .message()
                .to_owned()
        };
        assert_eq!(
            config(br#"{"Cmd":{"a":1}}"#),
            "invalid JSON: Cmd: expected a string or a list of strings, found an object"
        );
        assert_eq!(
            config(br#"{"Entrypoint":[1]}"#),
            "invalid JSON: Entrypoint: expected a string, found integer `1`"
        );
        assert_eq!(
            config(b"null"),
            "invalid JSON: expected an object, found null"
        );
    }
}
