//! The flags of `run` that Docker's services lack. The values of a repeated flag replace the service's whole list.

use clap::Args;
use shoal_proto::csv;
use shoal_proto::extension::host;

use crate::container::body::security_option;

#[derive(Debug, Clone, Default, Args)]
pub(super) struct HostOptionFlags {
    /// Give extended privileges to the containers
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    privileged: Option<bool>,
    /// Security options (e.g., no-new-privileges or seccomp=profile.json)
    #[arg(long, value_name = "OPTION", value_parser = with_profile)]
    security_opt: Vec<String>,
    /// Add a device of the node, by its path or its CDI name
    #[arg(long, value_name = "DEVICE")]
    device: Vec<String>,
    /// GPUs of each task ("all", a number, "device=0,2", or "reserved" with --generic-resource)
    #[arg(long, value_name = "GPUS")]
    gpus: Option<String>,
    /// Size of /dev/shm
    #[arg(long, value_name = "BYTES")]
    shm_size: Option<String>,
    /// Block IO (relative weight), between 10 and 1000
    #[arg(long, value_name = "N")]
    blkio_weight: Option<String>,
    /// Block IO weight on one device (e.g., /dev/sda:200)
    #[arg(long, value_name = "DEVICE:WEIGHT")]
    blkio_weight_device: Vec<String>,
    /// Limit read rate (bytes per second) from a device (e.g., /dev/sda:1mb)
    #[arg(long, value_name = "DEVICE:RATE")]
    device_read_bps: Vec<String>,
    /// Limit write rate (bytes per second) to a device
    #[arg(long, value_name = "DEVICE:RATE")]
    device_write_bps: Vec<String>,
    /// Limit read rate (IO per second) from a device
    #[arg(long, value_name = "DEVICE:RATE")]
    device_read_iops: Vec<String>,
    /// Limit write rate (IO per second) to a device
    #[arg(long, value_name = "DEVICE:RATE")]
    device_write_iops: Vec<String>,
    /// Limit the network traffic of each task (e.g., 10mbit or in=10mbit,out=1mbit)
    #[arg(long, value_name = "RATE")]
    limit_bandwidth: Option<String>,
}

fn with_profile(option: &str) -> Result<String, String> {
    security_option(option).map_err(|error| format!("{error:#}"))
}

impl HostOptionFlags {
    /// Returns each label with its value; `None` if its flag is not given.
    pub(super) fn labels(&self) -> [(&'static str, Option<String>); host::LABELS.len()] {
        let list = |values: &[String]| (!values.is_empty()).then(|| csv::line(values));
        [
            (
                host::PRIVILEGED,
                self.privileged.map(|is_on| is_on.to_string()),
            ),
            (host::SECURITY_OPT, list(&self.security_opt)),
            (host::DEVICE, list(&self.device)),
            (host::GPUS, self.gpus.clone()),
            (host::SHM_SIZE, self.shm_size.clone()),
            (host::BLKIO_WEIGHT, self.blkio_weight.clone()),
            (host::BLKIO_WEIGHT_DEVICE, list(&self.blkio_weight_device)),
            (host::DEVICE_READ_BPS, list(&self.device_read_bps)),
            (host::DEVICE_WRITE_BPS, list(&self.device_write_bps)),
            (host::DEVICE_READ_IOPS, list(&self.device_read_iops)),
            (host::DEVICE_WRITE_IOPS, list(&self.device_write_iops)),
            (host::LIMIT_BANDWIDTH, self.limit_bandwidth.clone()),
        ]
    }
}
