//! The steps of a build graph as a provenance lists them.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use serde_json::{Map, Value, json};
use shoal_buildkit::pb;
use shoal_image::Digest;

use crate::redact::without_credentials;

/// Attributes of sources that name the client's session. They mean nothing later.
const SESSION_ATTRIBUTES: [&str; 2] = ["local.session", "local.unique"];

/// Replaces users and passwords in the URLs of a value, such as those of a git repository or a proxy.
fn hide_credentials(value: &mut Value) {
    match value {
        Value::String(text) => *text = without_credentials(text),
        Value::Array(list) => list.iter_mut().for_each(hide_credentials),
        Value::Object(fields) => fields.values_mut().for_each(hide_credentials),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// A build graph whose steps have short names. Each step comes after those that it needs.
pub(super) struct Steps {
    steps: Vec<Value>,
    /// Short names of the steps by their digests.
    names: BTreeMap<String, String>,
    /// The files that describe the graph, and the lines of the steps.
    source: Option<pb::Source>,
}

impl Steps {
    pub(super) fn new(definition: &pb::Definition) -> Self {
        let mut steps = Self {
            steps: Vec::new(),
            names: BTreeMap::new(),
            source: definition.source.clone(),
        };
        let by_digest: BTreeMap<_, _> = definition
            .def
            .iter()
            .map(|bytes| (Digest::of(bytes).to_string(), bytes))
            .collect();
        let Some(last) = definition.def.last() else {
            return steps;
        };
        // A stack instead of recursion, because a client can send a graph of any depth. The value tells whether
        // the inputs of the step are already listed.
        let mut waiting = vec![(Digest::of(last).to_string(), false)];
        while let Some((digest, is_ready)) = waiting.pop() {
            if steps.names.contains_key(&digest) {
                continue;
            }
            let step = by_digest.get(&digest);
            let Some(step) = step.and_then(|bytes| pb::Op::decode(Bytes::clone(bytes)).ok()) else {
                continue;
            };
            if is_ready {
                steps.add(digest, step);
            } else {
                waiting.push((digest, true));
                let inputs = step.inputs.into_iter().rev();
                waiting.extend(inputs.map(|input| (input.digest, false)));
            }
        }
        steps
    }

    fn add(&mut self, digest: String, mut step: pb::Op) {
        if let Some(pb::op::Op::Source(source)) = &mut step.op {
            source
                .attrs
                .retain(|name, _| !SESSION_ATTRIBUTES.contains(&name.as_str()));
        }
        let name = format!("step{}", self.steps.len());
        let mut value = json!({ "id": name, "op": step });
        hide_credentials(&mut value["op"]);
        let inputs = step.inputs.iter().map(|input| {
            let name = self.names.get(&input.digest).map_or("", String::as_str);
            format!("{name}:{}", input.index)
        });
        let inputs: Vec<_> = inputs.collect();
        if !inputs.is_empty() {
            value["inputs"] = json!(inputs);
        }
        self.names.insert(digest, name);
        self.steps.push(value);
    }

    /// Returns the short names of the steps by their digests.
    pub(super) fn names(&self) -> &BTreeMap<String, String> {
        &self.names
    }

    /// Returns the steps, and the digests that their names stand for.
    pub(super) fn config(&self) -> Value {
        json!({ "llbDefinition": self.steps, "digestMapping": self.names })
    }

    /// Returns the files that describe the graph, with the lines of each step.
    pub(super) fn source(&self) -> Value {
        let Some(source) = &self.source else {
            return json!({});
        };
        let located = source.locations.iter();
        let locations: Map<_, _> = located
            .filter_map(|(digest, lines)| Some((self.names.get(digest)?.clone(), json!(lines))))
            .collect();
        let infos = source.infos.iter().map(|info| {
            let data =
                base64::Engine::encode(&base64::engine::general_purpose::STANDARD, &info.data);
            let mut value = json!({
                "filename": info.filename,
                "language": info.language,
                "data": data,
            });
            if let (Some(origin), Some(fields)) = (&info.definition, value.as_object_mut())
                && let Value::Object(config) = Self::new(origin).config()
            {
                fields.extend(config);
            }
            value
        });
        let infos: Vec<_> = infos.collect();
        json!({ "locations": locations, "infos": infos })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(op: pb::op::Op, inputs: &[&Bytes]) -> Bytes {
        let inputs = inputs.iter().map(|input| pb::Input {
            digest: Digest::of(input).to_string(),
            index: 0,
        });
        let step = pb::Op {
            inputs: inputs.collect(),
            op: Some(op),
            ..pb::Op::default()
        };
        step.encode_to_vec().into()
    }

    #[test]
    fn steps_have_the_form_of_buildkit() {
        let source = pb::SourceOp {
            identifier: "local://context".to_owned(),
            attrs: [("local.session".to_owned(), "secret".to_owned())].into(),
        };
        let source = step(pb::op::Op::Source(source), &[]);
        let copy = pb::FileActionCopy {
            src: "/a".to_owned(),
            mode: -1,
            owner: Some(pb::ChownOpt {
                user: Some(pb::UserOpt {
                    user: Some(pb::user_opt::User::ById(5)),
                }),
                group: None,
            }),
            ..pb::FileActionCopy::default()
        };
        let action = pb::FileAction {
            input: -1,
            action: Some(pb::file_action::Action::Copy(copy)),
            ..pb::FileAction::default()
        };
        let actions = vec![action];
        let file = step(pb::op::Op::File(pb::FileOp { actions }), &[&source]);
        // A graph can list its steps in any order that ends with the result.
        let definition = pb::Definition {
            def: vec![source.clone(), file.clone()],
            ..pb::Definition::default()
        };
        let copy =
            json!({ "src": "/a", "mode": -1, "owner": { "user": { "User": { "byId": 5 } } } });
        let action =
            json!({ "input": -1, "secondaryInput": 0, "output": 0, "Action": { "copy": copy } });
        let expected = json!({
            "llbDefinition": [
                { "id": "step0", "op": { "Op": { "source": { "identifier": "local://context" } } } },
                {
                    "id": "step1",
                    "op": { "Op": { "file": { "actions": [action] } } },
                    "inputs": ["step0:0"],
                },
            ],
            "digestMapping": {
                Digest::of(&source).to_string(): "step0",
                Digest::of(&file).to_string(): "step1",
            },
        });
        assert_eq!(Steps::new(&definition).config(), expected);
    }
}
