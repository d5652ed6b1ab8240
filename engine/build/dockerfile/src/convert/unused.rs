//! The warning of the classic builder about build arguments that nothing declares.

use super::Converter;
use crate::Warning;
use crate::ast::Kind;

impl Converter<'_> {
    pub(super) fn warn_of_unused_arguments(&self) {
        let mut declared = self.declared.clone();
        for instruction in &self.source.file.instructions {
            if let Kind::Arg(pairs) = &instruction.kind {
                declared.extend(pairs.iter().map(|pair| pair.name.clone()));
            }
        }
        let given = self.options.arguments.keys().map(String::as_str);
        let unused: Vec<_> = given
            .filter(|name| !declared.contains(*name) && !works_undeclared(name))
            .collect();
        if !unused.is_empty() {
            self.host.warn(Warning {
                detail: format!(
                    "One or more build-args [{}] were not consumed",
                    unused.join(" ")
                ),
                ..Warning::default()
            });
        }
    }
}

/// Returns whether a build argument has an effect without an `ARG`.
fn works_undeclared(name: &str) -> bool {
    let proxy = name.to_ascii_lowercase();
    let is_proxy = matches!(
        proxy.strip_suffix("_proxy"),
        Some("http" | "https" | "ftp" | "no" | "all")
    );
    let of_platform = name.strip_prefix("BUILD").or(name.strip_prefix("TARGET"));
    let is_predefined = matches!(
        of_platform,
        Some("PLATFORM" | "OS" | "OSVERSION" | "ARCH" | "VARIANT" | "STAGE")
    );
    is_proxy || is_predefined || name.starts_with("BUILDKIT_") || name == "SOURCE_DATE_EPOCH"
}
