//! The keys that Docker's services lack, which travel as the labels `shoal.NAME`.

use serde_json::Value;
use shoal_api_types::Labels;
use shoal_proto::extension::host;
use shoal_proto::extension::ports::PUBLISH_ON;
use shoal_proto::object::stack::REPEATED_LABEL;
use shoal_proto::syntax::csv;

use super::Converter;
use crate::diagnostic::Result;
use crate::model::{BlockIo, Device, DeviceRate, DeviceRequest};
use crate::node::Node;

const RESERVED_DEVICES: &[&str] = &["deploy", "resources", "reservations", "devices"];

impl Converter<'_> {
    /// Returns the labels of the service. A label in `deploy.labels` wins over the key for one
    /// machine, as all of `deploy` does.
    pub(super) fn labels(&self) -> Result<Labels> {
        let service = self.service;
        let options = service.security_opt.iter();
        let security: Result<Vec<_>> = options.map(|option| self.security(option)).collect();

        let mut settings = vec![
            (
                host::PRIVILEGED,
                service.privileged.then(|| "true".to_owned()),
            ),
            (host::SECURITY_OPT, list(security?)),
            (host::DEVICE, list(self.devices())),
            (host::GPUS, self.gpus()?),
            (
                host::SHM_SIZE,
                service.shm_size.map(|size| size.to_string()),
            ),
        ];
        settings.extend(service.blkio_config.iter().flat_map(block_io));

        let mut labels = service.deploy.labels.clone();
        for (label, value) in settings {
            if let Some(value) = value {
                labels.entry(label.to_owned()).or_insert(value);
            }
        }

        // The label must not take the address from a port, which would open the port elsewhere.
        let scopes = self.port_scopes()?;
        if !scopes.is_empty() {
            let entries = Vec::from_iter(labels.remove(PUBLISH_ON).into_iter().chain(scopes));
            labels.insert(PUBLISH_ON.to_owned(), entries.join(","));
        }
        labels.extend(list(self.repeated_labels()).map(|keys| (REPEATED_LABEL.to_owned(), keys)));
        Ok(labels)
    }

    /// Returns the keys that a list of labels repeats, for the service or for its containers.
    fn repeated_labels(&self) -> Vec<String> {
        let service = self.project.tree.find(&["services", self.key]);
        let lists = [&["labels"][..], &["deploy", "labels"]].map(|path| service?.find(path));
        let entries = lists.into_iter().flatten().flat_map(Node::entries);
        let repeated = entries.filter(|(_, value)| value.is_repeated);
        repeated.map(|(key, _)| key.clone()).collect()
    }

    /// Replaces the path of a seccomp profile by its content, because the nodes lack the file.
    fn security(&self, option: &str) -> Result<String> {
        let path = match option.split_once(['=', ':']) {
            Some(("seccomp", file)) if !matches!(file, "unconfined" | "builtin") => {
                self.project.directory.join(file)
            }
            _ => return Ok(option.to_owned()),
        };

        let content = self.files.read(&path).and_then(|bytes| {
            shoal_proto::syntax::text::decode(&bytes).map_err(std::io::Error::other)
        });
        match content.and_then(|text| Ok(serde_json::from_str::<Value>(&text)?)) {
            Ok(profile) => Ok(format!("seccomp={profile}")),
            Err(error) => {
                let message = format!("cannot read {}: {error}", path.display());
                Err(self.diagnostic(&["security_opt"], message))
            }
        }
    }

    fn devices(&self) -> Vec<String> {
        let reserved = &self.service.deploy.resources.reservations.devices;
        let requests = self.service.gpus.iter().chain(reserved);
        let names = requests
            .filter(|one| is_cdi(one))
            .flat_map(|one| one.device_ids.clone());
        self.service
            .devices
            .iter()
            .map(device)
            .chain(names)
            .collect()
    }

    fn gpus(&self) -> Result<Option<String>> {
        let reserved = &self.service.deploy.resources.reservations.devices;
        let is_gpu = |one: &DeviceRequest| one.capabilities.iter().any(|name| name == "gpu");
        if !reserved.iter().all(|one| is_cdi(one) || is_gpu(one)) {
            let message = "a stack needs the capability gpu, or the driver cdi";
            return Err(self.diagnostic(RESERVED_DEVICES, message));
        }

        let requests = self.service.gpus.iter().chain(reserved);
        let requests = Vec::from_iter(requests.filter(|one| !is_cdi(one)));
        match requests.as_slice() {
            [] => Ok(None),
            [one] if matches!(one.driver.as_deref(), None | Some("nvidia")) => Ok(Some(cards(one))),
            _ => {
                let path = if reserved.is_empty() {
                    &["gpus"][..]
                } else {
                    RESERVED_DEVICES
                };
                let message = "a stack supports one request of the driver nvidia: \
                               list other cards by their CDI names in devices";
                Err(self.diagnostic(path, message))
            }
        }
    }
}

fn is_cdi(request: &DeviceRequest) -> bool {
    request.driver.as_deref() == Some("cdi")
}

fn cards(request: &DeviceRequest) -> String {
    match request.count {
        _ if !request.device_ids.is_empty() => format!("device={}", request.device_ids.join(",")),
        None | Some(-1) => "all".to_owned(),
        Some(count) => count.to_string(),
    }
}

fn device(device: &Device) -> String {
    let source = &device.source;
    // The name of a CDI device has neither a target nor permissions.
    if !source.starts_with('/') {
        return source.clone();
    }
    let target = device.target.as_ref().unwrap_or(source);
    let permissions = device.permissions.as_deref().unwrap_or("rwm");
    format!("{source}:{target}:{permissions}")
}

fn block_io(config: &BlockIo) -> [(&'static str, Option<String>); 6] {
    let rate = |disk: &DeviceRate| format!("{}:{}", disk.path, disk.rate);
    let rates = |disks: &[DeviceRate]| list(disks.iter().map(rate).collect());
    let disks = config.weight_device.iter();
    let weights = disks.map(|disk| format!("{}:{}", disk.path, disk.weight));
    [
        (
            host::BLKIO_WEIGHT,
            config.weight.map(|weight| weight.to_string()),
        ),
        (host::BLKIO_WEIGHT_DEVICE, list(weights.collect())),
        (host::DEVICE_READ_BPS, rates(&config.device_read_bps)),
        (host::DEVICE_WRITE_BPS, rates(&config.device_write_bps)),
        (host::DEVICE_READ_IOPS, rates(&config.device_read_iops)),
        (host::DEVICE_WRITE_IOPS, rates(&config.device_write_iops)),
    ]
}

fn list(values: Vec<String>) -> Option<String> {
    (!values.is_empty()).then(|| csv::line(&values))
}
