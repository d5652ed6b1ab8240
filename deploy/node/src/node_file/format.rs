//! The formats of `node.json`. The file has the format of its folder.
//!
//! ## Design notes
//! Release 485eb5d checks no format number, and deletes the folder if the file is missing. But it leaves
//! the folder alone if it cannot read the file. So from format 2 on, the file has a text where that release
//! expects a port. The release shows this text in its error.

use serde::{Deserialize, Serialize};
use shoal_proto::level::{FIRST_LEVEL, LEVEL, NewerFormat, check_format};

use super::NodeFile;

#[derive(Debug, thiserror::Error)]
pub(super) enum DecodeError {
    #[error(transparent)]
    Malformed(#[from] serde_json::Error),
    #[error(transparent)]
    Newer(#[from] NewerFormat),
}

#[derive(Deserialize)]
struct Head {
    /// Missing in the first format.
    format: Option<u32>,
}

#[derive(Serialize, Deserialize)]
struct Numbered {
    format: u32,
    #[serde(rename = "data_path_port")]
    refusal: String,
    node: NodeFile,
}

pub(super) fn encode(file: &NodeFile, format: u32) -> serde_json::Result<Vec<u8>> {
    if format <= FIRST_LEVEL {
        return serde_json::to_vec_pretty(file);
    }

    serde_json::to_vec_pretty(&Numbered {
        format,
        refusal: format!(
            "the cluster has level {format} and needs a newer release of Shoal than 485eb5d"
        ),
        node: file.clone(),
    })
}

pub(super) fn decode(text: &[u8]) -> Result<NodeFile, DecodeError> {
    let Some(format) = serde_json::from_slice::<Head>(text)?.format else {
        return Ok(serde_json::from_slice(text)?);
    };
    check_format(format, LEVEL)?;
    Ok(serde_json::from_slice::<Numbered>(text)?.node)
}

#[cfg(test)]
mod tests {
    use super::*;

    const RELEASED: &[u8] = br#"{"listen_addr":"0.0.0.0:2377","advertise_addr":"10.0.0.1:2377",
        "data_path_addr":"10.0.0.1","data_path_port":4790,"managers":["10.0.0.1:2377"]}"#;

    #[test]
    fn each_release_reads_the_formats_up_to_its_own() {
        let file = decode(RELEASED).unwrap();
        let text = |format| encode(&file, format).unwrap();
        assert_eq!(decode(&text(LEVEL)).unwrap(), file);
        assert!(matches!(
            decode(&text(LEVEL + 1)),
            Err(DecodeError::Newer(_))
        ));

        let read_as_released = |format| serde_json::from_slice::<NodeFile>(&text(format));
        assert_eq!(read_as_released(FIRST_LEVEL).unwrap(), file);
        let refusal = read_as_released(LEVEL).unwrap_err().to_string();
        assert!(refusal.contains("needs a newer release"), "{refusal}");
    }
}
