//! The file `node.json`: the data that a member of a cluster stores besides its certificates.

mod format;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use shoal_kit::folder_format;
use shoal_kit::identity::write_private;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::flaw::Flaw;

use super::address::{self, Interfaces, Source};
use super::machine::Machine;

const NAME: &str = "node.json";

/// Held while the file is written, so that a slow writer does not bring back an older format.
static WRITING: Mutex<()> = Mutex::new(());

/// Default UDP port of overlay networks, the same as in Docker Swarm.
pub const DATA_PATH_PORT: u16 = 4789;

/// The options with which a user chooses the node's addresses; empty if not given.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct AddressOptions<'a> {
    pub(crate) listen: &'a str,
    pub(crate) advertise: &'a str,
    pub(crate) data_path: &'a str,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeFile {
    pub(crate) listen_addr: SocketAddr,
    pub(crate) advertise_addr: SocketAddr,
    pub(crate) data_path_addr: IpAddr,
    #[serde(default = "default_data_path_port")]
    pub(crate) data_path_port: u16,
    /// Last known addresses of the managers.
    pub(crate) managers: Vec<String>,
    /// Origins of the addresses. Missing in files of older releases, which is corrected at the start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sources: Option<Sources>,
}

/// Where the node's addresses come from.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Sources {
    listen: Source,
    advertise: Source,
    data_path: Source,
}

fn default_data_path_port() -> u16 {
    DATA_PATH_PORT
}

impl NodeFile {
    /// Chooses the addresses of a node. `toward` is the address from which the node reaches the managers
    /// of its cluster, if the user named none.
    pub(crate) fn choose(
        options: AddressOptions<'_>,
        toward: Option<IpAddr>,
        interfaces: &Interfaces,
    ) -> Result<Self, Failure> {
        let listen_addr = address::listen(options.listen, interfaces)?;
        let advertise_addr = match toward {
            Some(addr) => SocketAddr::new(address::lasting(addr, interfaces), listen_addr.port()),
            None => address::advertise(options.advertise, listen_addr.port(), interfaces)?,
        };
        let data_path_addr =
            address::data_path(options.data_path, advertise_addr.ip(), interfaces)?;
        address::check_data_path(data_path_addr, interfaces)?;
        let data_path_option = match options.data_path {
            "" => options.advertise,
            chosen => chosen,
        };
        let sources = Sources {
            listen: Source::new(options.listen, listen_addr.ip(), interfaces),
            advertise: Source::new(options.advertise, advertise_addr.ip(), interfaces),
            data_path: Source::new(data_path_option, data_path_addr, interfaces),
        };
        let mut file = Self {
            listen_addr,
            advertise_addr,
            data_path_addr,
            data_path_port: DATA_PATH_PORT,
            managers: Vec::new(),
            sources: Some(sources),
        };
        file.listen_for(advertise_addr.ip());
        Ok(file)
    }

    /// Lets the default listen address, which clients send as 0.0.0.0, include IPv6 if the cluster uses `addr`
    /// of that family. Other clusters open no port to IPv6.
    pub(crate) fn listen_for(&mut self, addr: IpAddr) {
        if addr.is_ipv6() && self.listen_addr.ip().is_unspecified() {
            self.listen_addr.set_ip(Ipv6Addr::UNSPECIFIED.into());
        }
    }

    pub(crate) fn path(data_dir: &Path) -> PathBuf {
        data_dir.join(NAME)
    }

    pub(crate) fn write(&self, data_dir: &Path) -> Result<(), Failure> {
        let _alone = WRITING.lock();
        self.store(data_dir)
    }

    /// Writes the file again if the format of the folder has risen.
    pub(crate) fn rewrite(data_dir: &Path) -> Result<(), Failure> {
        let _alone = WRITING.lock();
        Self::read(data_dir)?.map_or(Ok(()), |file| file.store(data_dir))
    }

    fn store(&self, data_dir: &Path) -> Result<(), Failure> {
        let text = format::encode(self, folder_format::read(data_dir)?);
        let text = text.map_err(|error| Failure::internal(&error))?;
        if std::fs::read(Self::path(data_dir)).is_ok_and(|stored| stored == text) {
            return Ok(());
        }

        std::fs::create_dir_all(data_dir.join("certificates"))
            .map_err(|error| Failure::internal(&error))?;
        write_private(&Self::path(data_dir), &text).map_err(|error| Failure::internal(&error))
    }

    pub(crate) fn read(data_dir: &Path) -> Result<Option<Self>, Failure> {
        let path = Self::path(data_dir);
        match std::fs::read(&path) {
            Ok(text) => format::decode(&text).map(Some).map_err(|error| {
                let advice = match error {
                    format::DecodeError::Malformed(_) => {
                        ": repair or delete this damaged file, and restart the daemon. A manager \
                         replaces a deleted file by default settings"
                    }
                    format::DecodeError::Newer(_) => "",
                };
                let message = format!("{}: {error}{advice}", path.display());
                Failure::new(ErrorKind::Internal, message)
            }),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Failure::new(
                ErrorKind::Internal,
                format!("{}: {error}", path.display()),
            )),
        }
    }

    /// Returns whether this host may have lost one of the addresses. Cheap, but it does not notice
    /// everything that [`NodeFile::follow`] does.
    pub(crate) fn may_have_moved(&self, machine: &dyn Machine) -> bool {
        let Some(sources) = &self.sources else {
            return true;
        };
        let all = [
            (self.advertise_addr.ip(), &sources.advertise),
            (self.data_path_addr, &sources.data_path),
            (self.listen_addr.ip(), &sources.listen),
        ];
        let own = all.iter().filter(|(_, source)| !source.is_translated());
        let addrs: BTreeSet<_> = own.map(|(addr, _)| *addr).collect();
        addrs.into_iter().any(|addr| !machine.has_address(addr))
    }

    /// Returns whether a router translates the address for overlay traffic.
    pub(crate) fn is_behind_nat(&self) -> bool {
        let sources = self.sources.as_ref();
        self.data_path_addr.is_ipv4() && sources.is_some_and(|all| all.data_path.is_translated())
    }

    /// Replaces the addresses that this host has lost. Returns whether one has changed. `elsewhere` allows
    /// the address of another interface while the present one has none.
    ///
    /// # Errors
    /// Fails if it is unclear which address to use instead. Then nothing changes.
    pub(crate) fn follow(
        &mut self,
        interfaces: &Interfaces,
        elsewhere: bool,
    ) -> Result<bool, Failure> {
        if Flaw::FixedAddress.is_planted() {
            return Ok(false);
        }

        let sources = self
            .sources
            .clone()
            .unwrap_or_else(|| self.guess(interfaces));
        let advertised = self.advertise_addr;
        let new_advertised = sources
            .advertise
            .successor(advertised.ip(), interfaces, elsewhere)?;
        let new_data_path =
            sources
                .data_path
                .successor(self.data_path_addr, interfaces, elsewhere)?;
        let new_listen = sources
            .listen
            .successor(self.listen_addr.ip(), interfaces, elsewhere)?;

        let before = self.clone();
        if let Some(addr) = new_advertised {
            self.advertise_addr.set_ip(addr);
            let former = advertised.to_string();
            for manager in self.managers.iter_mut().filter(|one| **one == former) {
                *manager = self.advertise_addr.to_string();
            }
            if sources.advertise.names(advertised.ip()) {
                tracing::warn!(
                    former = %advertised.ip(), %addr,
                    "this host has lost the address that --advertise-addr named: using another one"
                );
            }
        }
        if let Some(addr) = new_data_path {
            self.data_path_addr = addr;
        }
        if let Some(addr) = new_listen {
            self.listen_addr.set_ip(addr);
        }

        let has_moved = *self != before;
        // From now on, the addresses follow the interfaces that have them.
        self.sources = Some(Sources {
            listen: sources.listen.at(self.listen_addr.ip(), interfaces),
            advertise: sources.advertise.at(self.advertise_addr.ip(), interfaces),
            data_path: sources.data_path.at(self.data_path_addr, interfaces),
        });
        Ok(has_moved)
    }

    /// Returns the origins for a file of an older release, which has none.
    fn guess(&self, interfaces: &Interfaces) -> Sources {
        Sources {
            listen: Source::new("", self.listen_addr.ip(), interfaces),
            advertise: Source::new("", self.advertise_addr.ip(), interfaces),
            data_path: Source::new("", self.data_path_addr, interfaces),
        }
    }

    /// Returns a file for a member that has lost its own: the default port, and the address of the host
    /// if it has only one.
    pub(crate) fn rebuild(interfaces: &Interfaces) -> Result<Self, Failure> {
        let mut file = Self::choose(AddressOptions::default(), None, interfaces)?;
        file.managers = vec![file.advertise_addr.to_string()];
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(addrs: &[(&str, [u8; 4])]) -> Interfaces {
        let addrs = addrs.iter();
        addrs
            .map(|(name, addr)| ((*name).to_owned(), vec![IpAddr::from(*addr)]))
            .collect()
    }

    #[test]
    fn a_node_with_an_ipv6_address_listens_on_both_families() {
        let interfaces = [("eth0".to_owned(), vec!["fd00::1".parse().unwrap()])].into();
        let mut options = AddressOptions {
            listen: "0.0.0.0:2377",
            ..AddressOptions::default()
        };
        let file = NodeFile::choose(options, None, &interfaces).unwrap();
        assert_eq!(file.listen_addr.to_string(), "[::]:2377");
        assert_eq!(file.data_path_addr.to_string(), "fd00::1");

        options.advertise = "2001:db8::1";
        let failure = NodeFile::choose(options, None, &interfaces).unwrap_err();
        assert!(failure.message.contains("does not pass NAT"));
    }

    #[test]
    fn all_addresses_of_a_node_follow_the_host() {
        let before = host(&[("eth0", [10, 0, 0, 1]), ("lo", [127, 0, 0, 1])]);
        let options = AddressOptions {
            listen: "10.0.0.1:2400",
            ..AddressOptions::default()
        };
        let mut file = NodeFile::choose(options, None, &before).unwrap();
        file.managers = vec!["10.0.0.1:2400".to_owned(), "10.0.0.7:2377".to_owned()];
        assert_eq!(file.follow(&before, false), Ok(false));

        let after = host(&[("eth0", [10, 0, 0, 2]), ("lo", [127, 0, 0, 1])]);
        assert_eq!(file.follow(&after, false), Ok(true));
        assert_eq!(file.advertise_addr.to_string(), "10.0.0.2:2400");
        assert_eq!(file.listen_addr.to_string(), "10.0.0.2:2400");
        assert_eq!(file.data_path_addr.to_string(), "10.0.0.2");
        assert_eq!(file.managers, ["10.0.0.2:2400", "10.0.0.7:2377"]);
        assert_eq!(file.follow(&after, false), Ok(false));

        // The next address may be on another interface.
        let wireless = host(&[("wlan0", [10, 0, 9, 9]), ("lo", [127, 0, 0, 1])]);
        assert!(file.follow(&wireless, false).is_err());
        assert_eq!(file.follow(&wireless, true), Ok(true));
        assert_eq!(file.advertise_addr.to_string(), "10.0.9.9:2400");
        let wired = host(&[
            ("eth0", [10, 0, 0, 3]),
            ("wlan0", [10, 0, 9, 8]),
            ("lo", [127, 0, 0, 1]),
        ]);
        assert_eq!(file.follow(&wired, false), Ok(true));
        assert_eq!(file.advertise_addr.to_string(), "10.0.9.8:2400");
    }

    #[test]
    fn a_file_of_an_older_release_learns_its_interfaces() {
        let text = r#"{"listen_addr":"0.0.0.0:2377","advertise_addr":"10.0.0.1:2377",
            "data_path_addr":"10.0.0.1","managers":["10.0.0.1:2377"]}"#;
        let mut file: NodeFile = serde_json::from_str(text).unwrap();
        assert_eq!(
            file.follow(&host(&[("eth0", [10, 0, 0, 1])]), false),
            Ok(false)
        );
        assert_eq!(
            file.follow(&host(&[("eth0", [10, 0, 0, 2])]), false),
            Ok(true)
        );
        assert_eq!(file.advertise_addr.to_string(), "10.0.0.2:2377");
        assert_eq!(file.listen_addr.to_string(), "0.0.0.0:2377");
    }

    #[test]
    fn nothing_changes_while_the_host_has_no_address() {
        let mut file = NodeFile::rebuild(&host(&[("eth0", [10, 0, 0, 1])])).unwrap();
        let before = file.clone();
        assert!(
            file.follow(&host(&[("lo", [127, 0, 0, 1])]), false)
                .is_err()
        );
        assert_eq!(file, before);
    }
}
