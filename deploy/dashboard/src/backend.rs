//! The dashboard's connection to a daemon.

use hyper::body::Incoming;
use serde::Deserialize;
use serde_json::Value;

use crate::response::Error;

/// An answer of the API, with its body unread.
pub type Response = http::Response<Incoming>;

/// A client of the API. The command line implements it for its current context.
pub trait Backend {
    /// Sends a request, and returns the response with its body unread. An error response of the
    /// API becomes an [`Error`].
    fn send(&self, call: Call) -> impl Future<Output = Result<Response, Error>>;

    /// Changes a spec, and returns the warnings for the user.
    fn edit(&self, edit: Edit) -> impl Future<Output = Result<Vec<String>, Error>>;
}

/// One request to the API.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Call {
    pub method: http::Method,
    /// Path and query, without the version of the API.
    pub target: String,
    pub body: Option<Value>,
    /// Whether the connection becomes a stream in both directions.
    pub is_upgrade: bool,
    /// The secret of a link or a session; `None` if the backend has rights of its own.
    pub secret: Option<String>,
}

/// A change for which the API wants the whole spec back. The pages cannot write a spec themselves:
/// JavaScript rounds 64-bit numbers, and the lookup of an image needs the user's logins.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all_fields = "PascalCase", deny_unknown_fields)]
pub enum Edit {
    Scale { service: String, replicas: u64 },
    SetImage { service: String, image: String },
    Activate { node: String },
}
