//! `RUN --mount=…`: reads the options of a mount.

use shoal_buildkit::pb;
use shoal_proto::syntax::boolean;
use strum::EnumString;

use super::{SCRATCH, path};
use crate::Error;
use crate::ast::{self, Pair};
use crate::parse::nearest;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, EnumString)]
#[strum(serialize_all = "lowercase")]
pub(super) enum MountKind {
    #[default]
    Bind,
    Cache,
    Tmpfs,
    Secret,
    Ssh,
}

/// Options that have a value, for suggestions.
const NAMES: [&str; 11] = [
    "type", "target", "source", "from", "id", "env", "uid", "gid", "mode", "size", "sharing",
];

/// A mount whose variables are replaced.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Mount {
    pub(super) kind: MountKind,
    /// Empty if the file names none.
    pub(super) target: String,
    pub(super) source: String,
    pub(super) id: String,
    pub(super) sharing: pb::CacheSharingOpt,
    /// `None` for the default of the kind.
    pub(super) is_read_only: Option<bool>,
    pub(super) is_required: bool,
    /// Size of a tmpfs in bytes; 0 for the default.
    pub(super) size: i64,
    pub(super) uid: Option<u32>,
    pub(super) gid: Option<u32>,
    pub(super) mode: Option<u32>,
    /// Variable that gets the value of a secret.
    pub(super) env: Option<String>,
}

/// Returns the name of the stage or image that a mount shows. The build context has none.
pub(super) fn source_name(mount: &ast::Mount) -> Option<String> {
    let get = |name: &str| {
        let mut options = mount.options.iter();
        options
            .find(|pair| pair.name.eq_ignore_ascii_case(name))?
            .value
            .clone()
    };
    let kind = get("type").unwrap_or_default();
    let can_have_source = ["", "bind", "cache"].contains(&kind.to_lowercase().as_str());
    get("from").filter(|from| can_have_source && !from.is_empty() && from != SCRATCH)
}

impl Mount {
    /// Reads the options. `expand` replaces the variables of a value.
    pub(super) fn parse(
        options: &[Pair],
        mut expand: impl FnMut(&str) -> Result<String, Error>,
    ) -> Result<Self, Error> {
        let mut mount = Self::default();
        for Pair { name, value } in options {
            let value = value.as_deref().map(&mut expand).transpose()?;
            let name = name.to_lowercase();
            mount
                .set(&name, value.as_deref())
                .map_err(|reason| invalid(&name, value.as_deref(), &reason))?;
        }
        mount.check()?;
        Ok(mount)
    }

    /// Returns the name under which the client has a secret.
    pub(super) fn secret_id(&self) -> &str {
        match (self.source.as_str(), self.id.as_str()) {
            ("", "") => path::name(&self.target),
            ("", id) => id,
            (source, _) => source,
        }
    }

    fn set(&mut self, name: &str, value: Option<&str>) -> Result<(), String> {
        let flag = || match value {
            None => Ok(true),
            Some(value) => {
                boolean::parse(value).ok_or_else(|| "it must be true or false".to_owned())
            }
        };
        match name {
            "readonly" | "ro" => return flag().map(|is_set| self.is_read_only = Some(is_set)),
            "readwrite" | "rw" => return flag().map(|is_set| self.is_read_only = Some(!is_set)),
            "required" => return flag().map(|is_set| self.is_required = is_set),
            _ => {}
        }

        let value = value.ok_or("it needs a value")?;
        let number =
            |radix| u32::from_str_radix(value, radix).map_err(|_| "it must be a number".to_owned());
        match name {
            "type" => {
                let kind = value.to_lowercase().parse();
                self.kind = kind.map_err(|_| "it must be bind, cache, tmpfs, secret or ssh")?;
            }
            "target" | "dst" | "destination" => value.clone_into(&mut self.target),
            "source" | "src" => value.clone_into(&mut self.source),
            "id" => value.clone_into(&mut self.id),
            "env" => self.env = Some(value.to_owned()),
            "uid" => self.uid = Some(number(10)?),
            "gid" => self.gid = Some(number(10)?),
            "mode" => self.mode = Some(number(8)?),
            "size" => self.size = bytes(value).ok_or("it must be a size such as 100m")?,
            "sharing" => {
                self.sharing = match value.to_lowercase().as_str() {
                    "shared" => pb::CacheSharingOpt::Shared,
                    "private" => pb::CacheSharingOpt::Private,
                    "locked" => pb::CacheSharingOpt::Locked,
                    _ => return Err("it must be shared, private or locked".to_owned()),
                };
            }
            // The stage or image is found before any variable is known.
            "from" => {}
            name => {
                let near = nearest(name, NAMES).map(|near| format!(": did you mean {near}?"));
                return Err(format!("the option is unknown{}", near.unwrap_or_default()));
            }
        }
        Ok(())
    }

    /// Refuses options that the kind of the mount does not have.
    fn check(&self) -> Result<(), Error> {
        let is = |kinds: &[MountKind]| kinds.contains(&self.kind);
        let checks = [
            (
                is(&[MountKind::Bind, MountKind::Cache, MountKind::Tmpfs])
                    && self.target.is_empty(),
                "the mount has no target",
            ),
            (
                !is(&[MountKind::Tmpfs]) && self.size != 0,
                "only a mount with type=tmpfs has a size",
            ),
            (
                !is(&[MountKind::Secret]) && self.env.is_some(),
                "only a mount with type=secret has the option env",
            ),
            (
                !is(&[MountKind::Secret, MountKind::Ssh]) && self.is_required,
                "only mounts with type=secret or type=ssh can be required",
            ),
            (
                !is(&[MountKind::Cache]) && self.sharing != pb::CacheSharingOpt::Shared,
                "only a mount with type=cache has the option sharing",
            ),
            (
                is(&[MountKind::Bind, MountKind::Tmpfs])
                    && (self.uid.is_some() || self.gid.is_some() || self.mode.is_some()),
                "a mount with type=bind or type=tmpfs cannot have an owner or a mode",
            ),
            (
                is(&[MountKind::Secret])
                    && self.id.is_empty()
                    && self.source.is_empty()
                    && self.target.is_empty(),
                "the mount of the secret has neither an id nor a target",
            ),
        ];
        match checks.iter().find(|(is_wrong, _)| *is_wrong) {
            Some((_, reason)) => Err(Error::new(format!("invalid --mount: {reason}"))),
            None => Ok(()),
        }
    }
}

fn invalid(name: &str, value: Option<&str>, reason: &str) -> Error {
    let value = value.map(|value| format!("={value}")).unwrap_or_default();
    Error::new(format!("invalid --mount option {name}{value}: {reason}"))
}

/// Parses a size in bytes, such as `100m` or `1.5GiB`.
fn bytes(text: &str) -> Option<i64> {
    shoal_proto::syntax::size::bytes(text)?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Mount, Error> {
        let options: Vec<_> = text
            .split(',')
            .map(|option| {
                let (name, value) = match option.split_once('=') {
                    Some((name, value)) => (name, Some(value.to_owned())),
                    None => (option, None),
                };
                Pair {
                    name: name.to_owned(),
                    value,
                }
            })
            .collect();
        Mount::parse(&options, |text| Ok(text.replace("$X", "x")))
    }

    #[test]
    fn options_of_mounts_are_read() {
        let mount = parse("type=cache,target=a,id=$X-1,sharing=locked,mode=0755,uid=7,ro").unwrap();
        assert_eq!((mount.kind, mount.id.as_str()), (MountKind::Cache, "x-1"));
        assert_eq!(mount.sharing, pb::CacheSharingOpt::Locked);
        assert_eq!((mount.mode, mount.uid), (Some(0o755), Some(7)));
        assert_eq!(mount.is_read_only, Some(true));
        assert_eq!(
            parse("target=/a,rw=false").unwrap().is_read_only,
            Some(true)
        );
        assert!(parse("type=secret,id=a,required").unwrap().is_required);
    }

    #[test]
    fn a_wrong_option_is_named() {
        for (text, word) in [
            ("type=nfs,target=/a", "nfs"),
            ("target=/a,color=red", "color"),
            ("target", "target"),
            ("type=cache", "target"),
            ("type=cache,target=/a,sharing=never", "never"),
            ("type=cache,target=/a,required", "required"),
            ("type=tmpfs,target=/a,size=big", "big"),
            ("target=/a,uid=me", "me"),
            ("type=secret", "id"),
            ("target=/a,env=A", "env"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.message.contains(word), "{text}: {error}");
        }
    }

    #[test]
    fn sizes_have_units() {
        for (text, expected) in [
            ("100", Some(100)),
            ("1m", Some(1 << 20)),
            ("2GB", Some(2 << 30)),
            ("1.5k", Some(1536)),
            ("2KiB", Some(2048)),
            ("-1", None),
            ("m", None),
            ("1x", None),
            ("9999999t", None),
        ] {
            assert_eq!(bytes(text), expected, "{text}");
        }
    }
}
