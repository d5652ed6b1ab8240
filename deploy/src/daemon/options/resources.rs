//! Parses the generic resources that a node offers.

use std::collections::BTreeMap;

use anyhow::bail;
use shoal_proto::spec::NamedResources;

/// Returns the amounts and the names in values such as `ssd=2` and `gpu=card-a`.
pub(super) fn parse(texts: &[String]) -> anyhow::Result<(BTreeMap<String, i64>, NamedResources)> {
    let mut amounts = BTreeMap::new();
    let mut names = NamedResources::new();
    for part in texts.iter().flat_map(|text| text.split([',', ';'])) {
        let Some((kind, value)) = part
            .trim()
            .split_once('=')
            .filter(|(_, value)| !value.is_empty())
        else {
            bail!("node-generic-resources {part:?}: expected kind=number or kind=name");
        };
        let value = value.trim();
        match value.parse::<i64>() {
            // A file from a template may name a resource that this node lacks.
            Ok(0) => {}
            Ok(..0) => bail!("node-generic-resources {part:?}: the number must not be negative"),
            Ok(number) => *amounts.entry(kind.to_owned()).or_insert(0) += number,
            Err(_) => {
                if !names
                    .entry(kind.to_owned())
                    .or_default()
                    .insert(value.to_owned())
                {
                    bail!("node-generic-resources {part:?}: the name is given twice");
                }
            }
        }
    }

    if let Some(kind) = names.keys().find(|kind| amounts.contains_key(*kind)) {
        bail!("node-generic-resources {kind:?}: a kind cannot have both a number and names");
    }
    Ok((amounts, names))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_has_a_number_or_distinct_names() {
        let (amounts, names) = parse(&["ssd=2,gpu=a".into(), "gpu=amd.com/gpu=0".into()]).unwrap();
        assert_eq!(amounts, [("ssd".to_owned(), 2)].into());
        assert_eq!(Vec::from_iter(&names["gpu"]), ["a", "amd.com/gpu=0"]);
        for bad in ["gpu", "gpu=", "gpu=a,gpu=a", "gpu=a,gpu=1"] {
            assert!(parse(&[bad.into()]).is_err(), "{bad}");
        }
    }
}
