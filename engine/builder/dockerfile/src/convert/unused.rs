//! The warning of the classic builder about build arguments that nothing declares.

use super::Converter;
use super::run::PROXIES;
use crate::Warning;
use crate::ast::Kind;

impl Converter<'_> {
    pub(super) fn warn_of_unused_arguments(&self) {
        let mut declared = self.declared.clone();
        declared.extend(self.predefined().values().keys().cloned());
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
    let is_proxy = PROXIES.iter().any(|proxy| proxy.eq_ignore_ascii_case(name));
    is_proxy || name.starts_with("BUILDKIT_") || name == "SOURCE_DATE_EPOCH"
}
