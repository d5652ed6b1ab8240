//! Secrets and configs. Their routes differ only in names, and in that the API never shows the data
//! of a secret.

use std::sync::Arc;

use http::StatusCode;
use shoal_engine::model::Filters;
use shoal_manager_core::store::Store;
use shoal_proto::control::{ControlRequest, ControlResponse};
use shoal_proto::object::{Config, Secret};
use shoal_proto::spec::{ConfigSpec, Labels};

use super::access::{Cluster, unexpected};
use super::{convert, find, gate, model};
use crate::access::{Caller, hide};
use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Answer, empty, json, json_status, no_content};

/// An object whose data is mounted into containers: a secret or a config.
pub(crate) trait Payload: Sized + Send + Sync + 'static {
    /// Name of the kind in error messages: `secret` or `config`.
    const KIND: &'static str;
    /// Name of the request body's type in error messages: `SecretSpec` or `ConfigSpec`.
    const SPEC: &'static str;

    fn all(store: &Store) -> impl Iterator<Item = &Arc<Self>>;
    fn find<'a>(store: &'a Store, text: &str) -> Result<&'a Arc<Self>, ApiError>;

    fn data(&self) -> &[u8];
    fn shown(&self) -> model::Payload;

    fn shown_to(&self, caller: &Caller) -> model::Payload {
        let mut shown = self.shown();
        hide::payload(caller, &mut shown.spec);
        shown
    }

    fn create(spec: ConfigSpec) -> ControlRequest;

    fn update(&self, version: u64, labels: Labels) -> ControlRequest;
    fn remove(&self) -> ControlRequest;
}

impl Payload for Secret {
    const KIND: &'static str = "secret";
    const SPEC: &'static str = "SecretSpec";

    fn all(store: &Store) -> impl Iterator<Item = &Arc<Self>> {
        store.secrets()
    }

    fn find<'a>(store: &'a Store, text: &str) -> Result<&'a Arc<Self>, ApiError> {
        find::secret(store, text)
    }

    fn data(&self) -> &[u8] {
        &self.spec.data
    }

    fn shown(&self) -> model::Payload {
        convert::secret(self)
    }

    fn create(spec: ConfigSpec) -> ControlRequest {
        ControlRequest::CreateSecret(convert::secret_spec(spec))
    }

    fn update(&self, version: u64, labels: Labels) -> ControlRequest {
        ControlRequest::UpdateSecret {
            id: self.id,
            version,
            labels,
        }
    }

    fn remove(&self) -> ControlRequest {
        ControlRequest::RemoveSecret(self.id)
    }
}

impl Payload for Config {
    const KIND: &'static str = "config";
    const SPEC: &'static str = "ConfigSpec";

    fn all(store: &Store) -> impl Iterator<Item = &Arc<Self>> {
        store.configs()
    }

    fn find<'a>(store: &'a Store, text: &str) -> Result<&'a Arc<Self>, ApiError> {
        find::config(store, text)
    }

    fn data(&self) -> &[u8] {
        &self.spec.data
    }

    fn shown(&self) -> model::Payload {
        convert::config(self)
    }

    fn create(spec: ConfigSpec) -> ControlRequest {
        ControlRequest::CreateConfig(spec)
    }

    fn update(&self, version: u64, labels: Labels) -> ControlRequest {
        ControlRequest::UpdateConfig {
            id: self.id,
            version,
            labels,
        }
    }

    fn remove(&self) -> ControlRequest {
        ControlRequest::RemoveConfig(self.id)
    }
}

pub(crate) async fn list<P: Payload>(context: Arc<Context>, request: Request) -> Answer {
    let filters = request.query.filters()?;
    filters.check(&["id", "label", "name", "names"])?;
    let cluster = Cluster::open(&context).await?;
    let shown = P::all(&cluster).map(|object| object.shown_to(&request.caller));
    let passing = shown.filter(|object| {
        filters.matches_prefix("id", &object.id)
            && has_name(&filters, &object.spec.name)
            && filters.matches_labels("label", &object.spec.labels)
    });
    json(&passing.collect::<Vec<_>>())
}

pub(crate) async fn inspect<P: Payload>(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    json(&P::find(&cluster, request.id())?.shown_to(&request.caller))
}

/// Reads the body of a request to create or update an object.
async fn body(request: &mut Request) -> Result<model::PayloadSpec, ApiError> {
    let mut body = request.json_without_nulls().await?;
    gate::payload(&mut body, request.version);
    Ok(body)
}

pub(crate) async fn create<P: Payload>(context: Arc<Context>, mut request: Request) -> Answer {
    let cluster = Cluster::unconfirmed(&context)?;
    let spec = convert::payload_spec(P::SPEC, body(&mut request).await?)?;
    request.record.name_object(&spec.name);
    let id = match cluster.submit(&request.caller, P::create(spec)).await? {
        ControlResponse::Secret(secret) => secret.id.to_string(),
        ControlResponse::Config(config) => config.id.to_string(),
        other => return Err(unexpected(&other)),
    };
    json_status(StatusCode::CREATED, &serde_json::json!({ "ID": id }))
}

pub(crate) async fn update<P: Payload>(context: Arc<Context>, mut request: Request) -> Answer {
    let version = request.query.version(P::KIND)?;
    let body = body(&mut request).await?;
    let cluster = Cluster::open(&context).await?;
    let object = P::find(&cluster, request.id())?;

    let given = convert::payload_spec(P::SPEC, body)?;
    let is_renamed = !given.name.is_empty() && given.name != object.shown().spec.name;
    let has_new_data = !given.data.is_empty() && given.data != object.data();
    if is_renamed || has_new_data {
        return Err(ApiError::invalid("only updates to Labels are allowed"));
    }

    cluster
        .submit(&request.caller, object.update(version, given.labels))
        .await?;
    Ok(empty(StatusCode::OK))
}

pub(crate) async fn remove<P: Payload>(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let object = P::find(&cluster, request.id())?;
    cluster.submit(&request.caller, object.remove()).await?;
    Ok(no_content())
}

/// Returns whether a name passes the filters `name` (a prefix) and `names`, which ignore letter case.
fn has_name(filters: &Filters, name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let passes = |key, fits: fn(&str, &str) -> bool| {
        let mut wanted = filters.get(key).map(str::to_ascii_lowercase);
        !filters.contains(key) || wanted.any(|text| fits(&name, &text))
    };
    passes("name", |name, text| name.starts_with(text))
        && passes("names", |name, text| name == text)
}
