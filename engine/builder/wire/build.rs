//! Compiles the protobuf files of BuildKit's protocol. No protoc is needed on the build machine.

use prost_types::field_descriptor_proto::Type;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto");
    let mut files: Vec<_> = std::fs::read_dir("proto")?
        .map(|entry| entry.map(|entry| entry.path()))
        .collect::<Result<_, _>>()?;
    files.sort();
    let files = protox::compile(files, ["proto"])?;
    let mut builder = tonic_prost_build::configure()
        .bytes(".")
        // Digests of steps depend on the order of these entries.
        .btree_map(".")
        .include_file("messages.rs");
    let graph = files.file.iter().filter(|file| file.package() == "pb");
    let messages = graph.flat_map(|file| &file.message_type);
    for message in messages.filter(|message| !WITHOUT_JSON.contains(&message.name())) {
        let name = format!(".pb.{}", message.name());
        builder = builder.type_attribute(&name, "#[derive(serde::Serialize)]");
        for field in &message.field {
            let attribute = json_attribute(field.name(), field.r#type());
            builder = builder.field_attribute(format!("{name}.{}", field.name()), attribute);
        }
    }
    builder.compile_fds(files)?;
    Ok(())
}

/// Messages of the build graph that are written as JSON by hand, or never.
const WITHOUT_JSON: [&str; 7] = [
    "BuildOp",
    "Definition",
    "FileAction",
    "Op",
    "Source",
    "SourceInfo",
    "UserOpt",
];

/// Returns the attribute with which a field has the same JSON as in BuildKit's records.
fn json_attribute(name: &str, kind: Type) -> String {
    let format = match kind {
        Type::Bytes => ", serialize_with = \"crate::json::base64\"",
        _ => "",
    };
    format!(
        "#[serde(rename = \"{name}\", skip_serializing_if = \"crate::json::is_default\"{format})]"
    )
}
