//! Conversions of secrets and configs.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use shoal_proto::object::{Config, Secret};
use shoal_proto::spec::{ConfigSpec, SecretSpec};

use super::{decode_base64, unsupported};
use crate::error::ApiError;
use crate::swarm::model::{Driver, Payload, PayloadSpec};

/// The only template driver, as in dockerd.
const TEMPLATES: &str = "golang";

fn templating(is_template: bool) -> Option<Driver> {
    is_template.then(|| Driver {
        name: TEMPLATES.to_owned(),
        ..Driver::default()
    })
}

/// Converts the body of a request to create or update a secret or a config. Error messages contain
/// `kind`, which is `SecretSpec` or `ConfigSpec`.
pub(crate) fn payload_spec(kind: &str, body: PayloadSpec) -> Result<ConfigSpec, ApiError> {
    if body.driver.is_some() {
        return Err(unsupported(&format!("{kind}.Driver")));
    }
    if let Some(templating) = &body.templating {
        if templating.name != TEMPLATES {
            return Err(ApiError::invalid(format!(
                "{kind}.Templating: unknown driver {:?}: use {TEMPLATES}",
                templating.name
            )));
        }
        if !templating.options.is_empty() {
            return Err(unsupported(&format!("{kind}.Templating.Options")));
        }
    }

    let data = decode_base64(&body.data.unwrap_or_default())
        .map_err(|error| ApiError::invalid(format!("{kind}.Data is not base64: {error}")))?;
    Ok(ConfigSpec {
        name: body.name,
        labels: body.labels,
        data,
        is_template: body.templating.is_some(),
    })
}

/// Turns the result of [`payload_spec`] into the spec of a secret.
pub(crate) fn secret_spec(spec: ConfigSpec) -> SecretSpec {
    SecretSpec {
        name: spec.name,
        labels: spec.labels,
        data: spec.data,
        is_template: spec.is_template,
    }
}

/// Converts a secret. The API never shows its data.
pub(crate) fn secret(secret: &Secret) -> Payload {
    Payload {
        id: secret.id.to_string(),
        meta: (&secret.meta).into(),
        spec: PayloadSpec {
            name: secret.spec.name.clone(),
            labels: secret.spec.labels.clone(),
            templating: templating(secret.spec.is_template),
            ..PayloadSpec::default()
        },
    }
}

pub(crate) fn config(config: &Config) -> Payload {
    Payload {
        id: config.id.to_string(),
        meta: (&config.meta).into(),
        spec: PayloadSpec {
            name: config.spec.name.clone(),
            labels: config.spec.labels.clone(),
            templating: templating(config.spec.is_template),
            data: Some(STANDARD.encode(&config.spec.data)),
            ..PayloadSpec::default()
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_may_have_line_ends() {
        let body = PayloadSpec {
            data: Some("YWJj\r\nZA==\n".to_owned()),
            ..PayloadSpec::default()
        };
        assert_eq!(payload_spec("SecretSpec", body).unwrap().data, b"abcd");
    }
}
