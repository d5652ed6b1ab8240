//! Writes an inventory as an SPDX document.

use std::collections::BTreeMap;
use std::fmt::Write;

use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use shoal_proto::time::Timestamp;

use crate::licence::Licence;
use crate::{Inventory, Package};

const UNKNOWN: &str = "NOASSERTION";
const ROOT: &str = "SPDXRef-DocumentRoot";

/// What the document says of itself.
#[derive(Debug, Clone)]
pub struct DocumentInfo<'a> {
    /// Name of the thing that contains the packages, such as an image.
    pub name: &'a str,
    /// Time of creation.
    pub created: Timestamp,
    /// Name and version of the program that writes the document, such as `shoal-1.0`.
    pub tool: &'a str,
}

impl Inventory {
    /// Returns an SPDX 2.3 document as JSON. Equal inventories give equal documents.
    pub fn document(&self, info: &DocumentInfo<'_>) -> Value {
        let mut others = BTreeMap::new();
        let mut packages = vec![json!({
            "SPDXID": ROOT,
            "name": info.name,
            "downloadLocation": UNKNOWN,
            "filesAnalyzed": false,
            "licenseConcluded": UNKNOWN,
            "licenseDeclared": UNKNOWN,
            "copyrightText": UNKNOWN,
            "primaryPackagePurpose": "CONTAINER",
        })];
        let mut relations = vec![relation("SPDXRef-DOCUMENT", "DESCRIBES", ROOT)];
        for package in self.packages() {
            let (id, value) = self.describe(&package, &mut others);
            relations.push(relation(ROOT, "CONTAINS", &id));
            packages.push(value);
        }

        let content = json!([info.name, info.created.to_string(), packages]).to_string();
        let unique = hex(&Sha256::digest(content.as_bytes()));
        let mut document = json!({
            "spdxVersion": "SPDX-2.3",
            "dataLicense": "CC0-1.0",
            "SPDXID": "SPDXRef-DOCUMENT",
            "name": info.name,
            "documentNamespace": format!("https://spdx.org/spdxdocs/shoal-{unique}"),
            "creationInfo": {
                "created": Timestamp::from_seconds(info.created.0.div_euclid(1_000_000_000)).to_string(),
                "creators": [format!("Tool: {}", info.tool)],
            },
            "packages": packages,
            "relationships": relations,
        });
        if !others.is_empty() {
            let texts = others.into_iter();
            let texts = texts
                .map(|(id, text)| json!({ "licenseId": id, "name": text, "extractedText": text }));
            document["hasExtractedLicensingInfos"] = texts.collect();
        }
        document
    }

    /// Describes a package. Adds the licences that SPDX does not know to `others`.
    fn describe(
        &self,
        package: &Package,
        others: &mut BTreeMap<String, String>,
    ) -> (String, Value) {
        let url = package.url(&self.system());
        let licence = package.licence.as_deref().and_then(Licence::parse);
        if let Some(Licence::Other { id, text }) = &licence {
            others.insert(id.clone(), text.clone());
        }
        let supplier = package.supplier.as_ref();
        let supplier = supplier.map(|name| format!("Organization: {name}"));
        // Several packages can have one name.
        let number = hex(&Sha256::digest(url.as_bytes())[..8]);
        let name: String = package
            .name
            .chars()
            .map(|letter| {
                if letter.is_ascii_alphanumeric() {
                    letter
                } else {
                    '-'
                }
            })
            .collect();
        let id = format!("SPDXRef-Package-{name}-{number}");
        let mut value = json!({
            "SPDXID": id,
            "name": package.name,
            "versionInfo": package.version,
            "supplier": supplier.as_deref().unwrap_or(UNKNOWN),
            "downloadLocation": UNKNOWN,
            "filesAnalyzed": false,
            "sourceInfo": format!("named by the file /{}", package.path),
            "licenseConcluded": UNKNOWN,
            "licenseDeclared": licence.as_ref().map_or(UNKNOWN, Licence::declared),
            "copyrightText": UNKNOWN,
            "externalRefs": [{
                "referenceCategory": "PACKAGE-MANAGER",
                "referenceType": "purl",
                "referenceLocator": url,
            }],
        });
        if let Some(homepage) = &package.homepage {
            value["homepage"] = json!(homepage);
        }
        if let Some((algorithm, digest)) = &package.checksum {
            value["checksums"] = json!([{ "algorithm": algorithm, "checksumValue": digest }]);
        }
        (id, value)
    }
}

fn relation(from: &str, kind: &str, to: &str) -> Value {
    json!({ "spdxElementId": from, "relationshipType": kind, "relatedSpdxElement": to })
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(2 * bytes.len());
    for byte in bytes {
        // Writing to a string cannot fail.
        let _ = write!(text, "{byte:02x}");
    }
    text
}
