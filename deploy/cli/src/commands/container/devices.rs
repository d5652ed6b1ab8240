//! Devices of vendors: `--gpus`, and `--device` with a name of CDI such as `nvidia.com/gpu=0`.

use anyhow::{Context, bail};
use serde_json::{Value, json};
use shoal_proto::spec::Device;

use crate::parse::csv;

/// Returns the API's device requests for the values of `--gpus` and `--device`.
pub(super) fn requests(gpus: &[String], devices: &[String]) -> anyhow::Result<Vec<Value>> {
    let read = |flag: &String| gpu(flag).with_context(|| format!("invalid --gpus {flag}"));
    let mut requests = gpus.iter().map(read).collect::<anyhow::Result<Vec<_>>>()?;
    let names: Vec<_> = devices
        .iter()
        .filter(|flag| Device::is_cdi_name(flag))
        .collect();
    if !names.is_empty() {
        requests.push(json!({"Driver": "cdi", "DeviceIDs": names}));
    }
    Ok(requests)
}

/// Parses `all`, a number, or fields such as `driver=nvidia,"device=0,2"`.
fn gpu(flag: &str) -> anyhow::Result<Value> {
    let mut request = json!({"Capabilities": [["gpu"]]});
    for (key, value) in csv::pairs(flag).map_err(anyhow::Error::msg)? {
        match (key.as_str(), value.as_deref()) {
            ("all", None) | ("count", Some("all")) => request["Count"] = json!(-1),
            (count, None) | ("count", Some(count)) => {
                request["Count"] = json!(count.parse::<u32>().context("expected a number or all")?);
            }
            ("driver", Some(driver)) => request["Driver"] = json!(driver),
            ("device", Some(ids)) => request["DeviceIDs"] = ids.split(',').collect(),
            ("capabilities", Some(names)) => {
                request["Capabilities"][0] = names.split(',').chain(["gpu"]).collect();
            }
            _ => bail!("expected the fields count, driver, device or capabilities"),
        }
    }
    if request.get("Count").or(request.get("DeviceIDs")).is_none() {
        request["Count"] = json!(1);
    }
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gpus_and_names_of_vendors_become_requests() {
        let gpus = ["all", r#""device=0,2",capabilities=utility"#].map(String::from);
        let devices = ["/dev/a=b", "vendor.example/card=1"].map(String::from);
        assert_eq!(
            requests(&gpus, &devices).unwrap(),
            [
                json!({"Count": -1, "Capabilities": [["gpu"]]}),
                json!({"DeviceIDs": ["0", "2"], "Capabilities": [["utility", "gpu"]]}),
                json!({"Driver": "cdi", "DeviceIDs": ["vendor.example/card=1"]}),
            ]
        );
        assert!(gpu("many").is_err() && gpu("colour=red").is_err());
    }
}
