//! The checks of the kernel's features and limits.
//!
//! ## Design notes
//! Trying a feature would load its module. So the checks read the lists that come with the kernel.

use crate::check::{
    CGROUPS, Check, KERNEL_FEATURE, KERNEL_NOT_CHECKED, KERNEL_OPTION, KERNEL_SETTING,
    KERNEL_VERSION,
};
use crate::finding::{Finding, Object};

const OLDEST: (u32, u32) = (5, 12);
const OLDEST_WITH_REMAP: (u32, u32) = (6, 15);
const CONTROLLERS: [&str; 3] = ["cpu", "memory", "pids"];
const CROWDED_PERCENT: u64 = 80;
const INSTALL_KERNEL: &str = "apt install linux-image-generic && reboot";

/// The name of a module, and its name in the kernel's configuration.
type Module = (&'static str, &'static str);

/// Each need is met by any one of its modules.
pub(super) const NEEDS: [(Check, &str, &[Module]); 14] = [
    (KERNEL_FEATURE, "images", &[("overlay", "OVERLAY_FS")]),
    (KERNEL_FEATURE, "networks", &[("bridge", "BRIDGE")]),
    (KERNEL_FEATURE, "networks", &[("veth", "VETH")]),
    (KERNEL_FEATURE, "networks", &[("nf_tables", "NF_TABLES")]),
    (KERNEL_FEATURE, "networks", &[("nft_ct", "NFT_CT")]),
    (KERNEL_FEATURE, "networks", &[("nft_nat", "NFT_NAT")]),
    (KERNEL_FEATURE, "networks", &[("nft_masq", "NFT_MASQ")]),
    (KERNEL_FEATURE, "overlay networks", &[("vxlan", "VXLAN")]),
    (
        KERNEL_OPTION,
        "encrypted networks",
        &[("wireguard", "WIREGUARD"), ("tun", "TUN")],
    ),
    (KERNEL_OPTION, SHAPING, &[("ifb", "IFB")]),
    (KERNEL_OPTION, SHAPING, &[("sch_tbf", "NET_SCH_TBF")]),
    (
        KERNEL_OPTION,
        SHAPING,
        &[("sch_ingress", "NET_SCH_INGRESS")],
    ),
    (KERNEL_OPTION, SHAPING, &[("cls_u32", "NET_CLS_U32")]),
    (KERNEL_OPTION, SHAPING, &[("act_mirred", "NET_ACT_MIRRED")]),
];
const SHAPING: &str = "bandwidth limits";

#[derive(Debug, Clone, Default)]
pub struct Kernel {
    /// As `uname -r` prints it.
    pub release: String,
    /// Whether the daemon has the option `userns-remap`.
    pub remaps_users: bool,
    /// `None` if the host has no list.
    pub modules: Option<Modules>,
    pub cgroup_controllers: Vec<String>,
    /// By the names of `sysctl`, each with its value.
    pub settings: Vec<(&'static str, u64, Setting)>,
}

#[derive(Debug, Clone)]
pub enum Modules {
    /// The lines of `modules.builtin` and `modules.dep`.
    Files(String),
    /// The configuration with which the kernel was built.
    Configuration(String),
}

/// The demand on a setting.
#[derive(Debug, Clone, Copy)]
pub enum Setting {
    AtLeast(u64),
    /// The setting is the size of a table that has this many entries.
    Holds(u64),
}

impl Modules {
    fn has(&self, (name, option): Module) -> bool {
        match self {
            Self::Files(list) => list.contains(&format!("/{name}.ko")),
            Self::Configuration(text) => text.contains(&format!("CONFIG_{option}=")),
        }
    }
}

impl Kernel {
    pub(super) fn check(&self, node: &Object) -> Vec<Finding> {
        let mut findings = self.check_modules(node);

        let needed = if self.remaps_users {
            OLDEST_WITH_REMAP
        } else {
            OLDEST
        };
        if self.version().is_some_and(|version| version < needed) {
            let detail = format!("{} is older than {}.{}", self.release, needed.0, needed.1);
            findings.push(KERNEL_VERSION.found(node, detail, INSTALL_KERNEL));
        }

        for name in CONTROLLERS {
            if !self.cgroup_controllers.iter().any(|one| one == name) {
                let cure = format!("sed -i 's/cgroup_disable={name}\\b//' /etc/default/grub");
                findings.push(CGROUPS.found(node, name, cure + " && update-grub && reboot"));
            }
        }

        for &(name, value, demand) in &self.settings {
            let (detail, wanted) = match demand {
                Setting::AtLeast(least) if value < least => (format!("{name} is {value}"), least),
                // The size 0 means no limit.
                Setting::Holds(used)
                    if (used * 100).checked_div(value) >= Some(CROWDED_PERCENT) =>
                {
                    (
                        format!("{name} is {value}, and {used} are in use"),
                        value * 2,
                    )
                }
                _ => continue,
            };
            findings.push(KERNEL_SETTING.found(node, detail, format!("sysctl -w {name}={wanted}")));
        }
        findings
    }

    fn version(&self) -> Option<(u32, u32)> {
        let mut numbers = self.release.split(|letter: char| !letter.is_ascii_digit());
        Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
    }

    fn check_modules(&self, node: &Object) -> Vec<Finding> {
        let Some(modules) = &self.modules else {
            let cure = "apt install --reinstall \"linux-image-$(uname -r)\"";
            return vec![KERNEL_NOT_CHECKED.found(node, &self.release, cure)];
        };

        let mut findings = Vec::new();
        for (check, purpose, choices) in NEEDS {
            if !choices.iter().any(|module| modules.has(*module)) {
                let names = Vec::from_iter(choices.iter().map(|(name, _)| *name)).join(" or ");
                findings.push(check.found(node, format!("{purpose} need {names}"), INSTALL_KERNEL));
            }
        }
        findings
    }
}
