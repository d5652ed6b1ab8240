//! Completes the configuration of an image, as the frontend wrote it, with the layers of the result.

use serde_json::{Map, Value, json};
use shoal_image::layer::LayerPin;
use shoal_image::oci::platform::Platform;
use shoal_image::tar::write::END;
use shoal_image::{BuiltImage, Digest};
use shoal_proto::time::Timestamp;

use super::Target;
use crate::{BuildError, Tree};

/// What an image needs to know of a layer.
#[derive(Debug, Clone, Copy)]
struct Layer {
    digest: Digest,
    created: Option<Timestamp>,
    /// Whether the step has changed no file. Images leave such layers out.
    is_empty: bool,
}

impl From<&LayerPin> for Layer {
    fn from(pin: &LayerPin) -> Self {
        let record = pin.record();
        Self {
            digest: record.digest,
            created: record.created,
            is_empty: record.digest == Digest::of(&END),
        }
    }
}

/// Returns the time in seconds that `SOURCE_DATE_EPOCH` gives to a result. The frontend writes it into the
/// configuration, which has no time otherwise.
pub(crate) fn epoch(target: &Target) -> Option<i64> {
    #[derive(serde::Deserialize)]
    struct Dated {
        created: Option<String>,
    }

    let dated: Dated = serde_json::from_slice(&target.config).ok()?;
    let created = Timestamp::parse(&dated.created?).ok()?;
    Some(created.0.div_euclid(1_000_000_000))
}

/// Gives a result the time `epoch`, in seconds. Earlier entries of its history keep their time.
///
/// # Errors
/// Fails if the frontend has written an invalid configuration.
pub(super) fn set_epoch(target: &mut Target, epoch: i64) -> Result<(), BuildError> {
    let time = Timestamp::from_seconds(epoch);
    // Timestamps have no text for 1970 itself, the usual value.
    let text = match epoch {
        0 => json!("1970-01-01T00:00:00Z"),
        _ => json!(time.to_string()),
    };
    let mut config = read(target)?;
    let history = config.get_mut("history").and_then(Value::as_array_mut);
    for entry in history
        .into_iter()
        .flatten()
        .filter_map(Value::as_object_mut)
    {
        let created = entry.get("created").and_then(Value::as_str);
        let created = created.and_then(|text| Timestamp::parse(text).ok());
        if created.is_none_or(|created| created > time) {
            entry.insert("created".to_owned(), text.clone());
        }
    }
    config.insert("created".to_owned(), text);
    target.config = Value::Object(config).to_string().into();
    Ok(())
}

fn read(target: &Target) -> Result<Map<String, Value>, BuildError> {
    if target.config.is_empty() {
        return Ok(plain(&target.platform));
    }
    serde_json::from_slice(&target.config).map_err(|error| {
        BuildError::invalid(format!(
            "the frontend wrote an invalid image configuration: {error}"
        ))
    })
}

/// Returns the image for a result that consists of layers.
///
/// # Errors
/// Fails if the frontend has written an invalid configuration.
pub(crate) fn image(target: &Target) -> Result<BuiltImage, BuildError> {
    let Tree::Layers(pins) = &target.tree else {
        return Err(BuildError::invalid("an image must consist of layers"));
    };
    let layers: Vec<_> = pins.iter().map(|pin| Layer::from(&**pin)).collect();
    let mut config = read(target)?;
    config.extend(target.config_fields.clone());
    Ok(complete(config, &layers))
}

/// Returns the configuration for files without a description.
fn plain(platform: &Platform) -> Map<String, Value> {
    let mut config = Map::new();
    config.insert("architecture".to_owned(), json!(platform.architecture));
    config.insert("os".to_owned(), json!("linux"));
    if !platform.variant.is_empty() {
        config.insert("variant".to_owned(), json!(platform.variant));
    }
    config.insert("config".to_owned(), json!({}));
    config
}

/// Adds times to the history, and marks its entries without a layer. Times come from the steps, so that a
/// cached result is the same image.
fn complete(mut config: Map<String, Value>, layers: &[Layer]) -> BuiltImage {
    let history = config.remove("history").and_then(|history| match history {
        Value::Array(history) => Some(history),
        _ => None,
    });
    let mut history = history.unwrap_or_default();
    let is_layer = |entry: &Value| entry["empty_layer"] != Value::Bool(true);
    let told = history.iter().filter(|entry| is_layer(entry)).count();
    // The history of a base image can lack entries.
    history.splice(0..0, vec![json!({}); layers.len().saturating_sub(told)]);

    let mut waiting = layers.iter();
    let mut last = None;
    for entry in &mut history {
        let layer = if is_layer(entry) {
            waiting.next()
        } else {
            None
        };
        let Value::Object(entry) = entry else {
            continue;
        };
        if layer.is_none_or(|layer| layer.is_empty) {
            entry.insert("empty_layer".to_owned(), Value::Bool(true));
        }
        let created = entry.get("created").filter(|created| !created.is_null());
        // A layer of `COPY --link` can be older than those below it. The image would then look old.
        let before = last.as_ref().and_then(Value::as_str);
        let before = before.and_then(|text| Timestamp::parse(text).ok());
        let layer_created = layer.and_then(|layer| layer.created);
        let layer_created = layer_created.filter(|created| Some(*created) >= before);
        let created = created
            .cloned()
            .or_else(|| layer_created.map(|created| created.to_string().into()))
            .or_else(|| last.clone());
        if let Some(created) = created {
            entry.insert("created".to_owned(), created.clone());
            last = Some(created);
        }
    }
    if config.get("created").is_none_or(Value::is_null)
        && let Some(last) = last
    {
        config.insert("created".to_owned(), last);
    }
    if !history.is_empty() {
        config.insert("history".to_owned(), Value::Array(history));
    }
    let layers = layers.iter().filter(|layer| !layer.is_empty);
    BuiltImage {
        config,
        layers: layers.map(|layer| layer.digest).collect(),
        ..BuiltImage::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layer(number: u8, seconds: Option<i64>, is_empty: bool) -> Layer {
        Layer {
            digest: Digest::of(&[number]),
            created: seconds.map(Timestamp::from_seconds),
            is_empty,
        }
    }

    fn complete(config: Value, layers: &[Layer]) -> (Value, Vec<Digest>) {
        let image = super::complete(serde_json::from_value(config).unwrap(), layers);
        (Value::Object(image.config), image.layers)
    }

    #[test]
    fn the_history_tells_of_the_layers() {
        let history = json!([
            {"created": "2020-01-01T00:00:00Z", "created_by": "base"},
            {"created_by": "RUN true"},
            {"created_by": "ENV a=b", "empty_layer": true},
            {"created_by": "COPY"},
            {"created_by": "CMD", "empty_layer": true},
        ]);
        let layers = [
            layer(1, None, false),
            layer(2, Some(1_700_000_000), true),
            layer(3, Some(1_700_000_001), false),
        ];
        let (config, kept) = complete(json!({"history": history, "created": null}), &layers);
        assert_eq!(kept, [layers[0].digest, layers[2].digest]);
        let (ran, copied) = ("2023-11-14T22:13:20Z", "2023-11-14T22:13:21Z");
        let expected = json!([
            {"created": "2020-01-01T00:00:00Z", "created_by": "base"},
            {"created": ran, "created_by": "RUN true", "empty_layer": true},
            {"created": ran, "created_by": "ENV a=b", "empty_layer": true},
            {"created": copied, "created_by": "COPY"},
            {"created": copied, "created_by": "CMD", "empty_layer": true},
        ]);
        assert_eq!(config["history"], expected);
        assert_eq!(config["created"], copied);
    }

    #[test]
    fn an_image_is_not_older_than_one_of_its_new_layers() {
        let layers = [
            layer(1, Some(1_700_000_001), false),
            layer(2, Some(1_600_000_000), false),
        ];
        let (config, _) = complete(json!({}), &layers);
        assert_eq!(config["created"], "2023-11-14T22:13:21Z");
    }

    #[test]
    fn layers_without_a_history_get_one() {
        let layers = [layer(1, None, false), layer(2, Some(0), false)];
        let history = json!([{"created_by": "COPY"}]);
        let (config, kept) = complete(json!({"history": history}), &layers);
        assert_eq!(kept.len(), 2);
        assert_eq!(config["history"][0], json!({}));
        assert_eq!(config["history"][1]["created_by"], "COPY");

        let (config, _) = complete(json!({"created": "2020-01-01T00:00:00Z"}), &layers[..1]);
        assert_eq!(config["created"], "2020-01-01T00:00:00Z");
        let surplus = json!([{"created_by": "a"}, {"created_by": "b"}]);
        let (config, _) = complete(json!({ "history": surplus }), &layers[..1]);
        assert_eq!(config["history"][1]["empty_layer"], true);
    }
}
