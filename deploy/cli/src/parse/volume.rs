//! Parses the flag `-v [source:]target[:options]` of `run`.

use std::path::Path;

use super::mount::{absolute, normal};

/// Mount requested by a `-v` flag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Volume {
    /// Anonymous volume, with its path in the container.
    Anonymous(String),
    /// Entry of `HostConfig.Binds`: a volume's name or an absolute host path, the path in the
    /// container, and options.
    Bind(String),
}

pub(crate) fn volume(text: &str) -> Result<Volume, String> {
    let invalid = |why: &str| {
        format!("invalid volume specification '{text}': {why} (expected [source:]target[:options])")
    };

    let parts: Vec<&str> = text.split(':').collect();
    let absolute_target = |target: &str| {
        if target.starts_with('/') {
            Ok(())
        } else {
            Err(invalid("the target must be an absolute path"))
        }
    };

    match parts.as_slice() {
        [target] => {
            absolute_target(target)?;
            Ok(Volume::Anonymous((*target).to_owned()))
        }
        [source, target] if !source.is_empty() => {
            absolute_target(target)?;
            Ok(Volume::Bind(format!("{}:{target}", resolve(source))))
        }
        [source, target, options] if !source.is_empty() => {
            absolute_target(target)?;
            Ok(Volume::Bind(format!(
                "{}:{target}:{options}",
                resolve(source)
            )))
        }
        _ => Err(invalid("empty or too many parts")),
    }
}

/// Makes a host path absolute. A source that begins with neither `.` nor `/` is the name of a
/// volume and stays as it is.
fn resolve(source: &str) -> String {
    match source.starts_with('/') {
        true => normal(Path::new(source)).to_string_lossy().into_owned(),
        false => absolute(source),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forms() {
        assert_eq!(volume("/data"), Ok(Volume::Anonymous("/data".to_owned())));
        assert_eq!(
            volume("name:/data"),
            Ok(Volume::Bind("name:/data".to_owned()))
        );
        assert_eq!(
            volume("/a/../b/:/data:ro"),
            Ok(Volume::Bind("/b:/data:ro".to_owned()))
        );
        let here = std::env::current_dir().unwrap();
        assert_eq!(
            volume("./x:/data"),
            Ok(Volume::Bind(format!("{}/x:/data", here.display())))
        );
        for text in ["", "data", "a:b", ":/x", "a:/b:ro:rw"] {
            assert!(volume(text).is_err(), "{text}");
        }
    }
}
