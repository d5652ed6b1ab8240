//! [`Policies`], rules of the client that allow, deny or replace the sources of a build.

use std::borrow::Cow;
use std::sync::Arc;

use regex::Regex;
use shoal_buildkit::pb::SourceOp;
use shoal_buildkit::sourcepolicy::{
    AttrConstraint, AttrMatch, MatchType, Policy, PolicyAction, Rule, Selector,
};
use shoal_model::go_regex;
use shoal_proto::error::{ErrorKind, Failure};

use crate::BuildError;

/// Maximum number of times that rules replace one source.
const MAX_CONVERSIONS: usize = 20;

/// The policies of a build. A source has to pass each of them.
#[derive(Debug, Clone, Default)]
pub struct Policies(Arc<[Vec<CompiledRule>]>);

#[derive(Debug)]
struct CompiledRule {
    action: PolicyAction,
    /// Pattern of the whole identifier; `None` for any.
    pattern: Option<Regex>,
    constraints: Vec<Constraint>,
    rule: Rule,
}

#[derive(Debug)]
struct Constraint {
    key: String,
    test: Test,
}

#[derive(Debug)]
enum Test {
    Equals(String),
    Differs(String),
    Matches(Regex),
}

/// What a policy says of a source.
enum Verdict {
    Allowed,
    Denied,
    Replaced(SourceOp),
}

impl Policies {
    /// Reads the policies of a client.
    ///
    /// # Errors
    /// Fails if a rule is unknown or a pattern is invalid.
    pub fn new(policies: &[Policy]) -> Result<Self, BuildError> {
        let policies = policies.iter().map(|policy| {
            let rules = policy.rules.iter().map(CompiledRule::new);
            rules.collect::<Result<Vec<_>, _>>()
        });
        Ok(Self(policies.collect::<Result<_, _>>()?))
    }

    /// Returns the source to use instead of `source`, which usually is the same.
    ///
    /// # Errors
    /// Fails if a policy denies the source.
    pub(crate) fn apply<'a>(&self, source: &'a SourceOp) -> Result<Cow<'a, SourceOp>, BuildError> {
        let mut source = Cow::Borrowed(source);
        let mut conversions = 0;
        'again: loop {
            for policy in self.0.iter() {
                match judge(policy, &source)? {
                    Verdict::Allowed => {}
                    Verdict::Denied => {
                        let text = format!(
                            "source {:?} denied by policy: change the source, or the policy of the \
                             build",
                            source.identifier
                        );
                        return Err(Failure::new(ErrorKind::PermissionDenied, text).into());
                    }
                    Verdict::Replaced(other) => {
                        conversions += 1;
                        if conversions > MAX_CONVERSIONS {
                            let text = "the policies of the build replace sources in a circle";
                            return Err(BuildError::invalid(text));
                        }
                        source = Cow::Owned(other);
                        continue 'again;
                    }
                }
            }
            return Ok(source);
        }
    }
}

/// Applies the rules of one policy. The last one that fits decides between allowed and denied.
fn judge(policy: &[CompiledRule], source: &SourceOp) -> Result<Verdict, BuildError> {
    let mut verdict = Verdict::Allowed;
    for rule in policy.iter().filter(|rule| rule.fits(source)) {
        match rule.action {
            PolicyAction::Allow => verdict = Verdict::Allowed,
            PolicyAction::Deny => verdict = Verdict::Denied,
            PolicyAction::Convert => {
                let replaced = rule.convert(source)?;
                if replaced != *source {
                    return Ok(Verdict::Replaced(replaced));
                }
            }
        }
    }
    Ok(verdict)
}

impl CompiledRule {
    fn new(rule: &Rule) -> Result<Self, BuildError> {
        let action = PolicyAction::try_from(rule.action).map_err(|_| {
            BuildError::unsupported("an action of the source policy is not supported")
        })?;
        let selector = rule.selector.as_ref();
        let constraints = selector.map_or(&[][..], |selector| &selector.constraints);
        Ok(Self {
            action,
            pattern: selector.map(pattern_of).transpose()?,
            constraints: constraints
                .iter()
                .map(Constraint::new)
                .collect::<Result<_, _>>()?,
            rule: rule.clone(),
        })
    }

    fn fits(&self, source: &SourceOp) -> bool {
        let pattern = self.pattern.as_ref();
        pattern.is_none_or(|pattern| pattern.is_match(&source.identifier))
            && self
                .constraints
                .iter()
                .all(|constraint| constraint.holds(source))
    }

    fn convert(&self, source: &SourceOp) -> Result<SourceOp, BuildError> {
        let updates = self.rule.updates.as_ref().ok_or_else(|| {
            BuildError::invalid("a rule of the source policy does not say what to replace")
        })?;
        let mut replaced = source.clone();
        if !updates.identifier.is_empty() {
            replaced.identifier = match &self.pattern {
                // `$1` stands for what the first wildcard or group has matched.
                Some(pattern) => pattern
                    .replace(&source.identifier, updates.identifier.as_str())
                    .into_owned(),
                None => updates.identifier.clone(),
            };
        }
        for (name, value) in &updates.attrs {
            replaced.attrs.insert(name.clone(), value.clone());
        }
        Ok(replaced)
    }
}

fn pattern_of(selector: &Selector) -> Result<Regex, BuildError> {
    let text = &selector.identifier;
    let pattern = match MatchType::try_from(selector.match_type) {
        Ok(MatchType::Exact) => format!("^{}$", regex::escape(text)),
        Ok(MatchType::Regex) => text.clone(),
        Ok(MatchType::Wildcard) => {
            let parts: Vec<_> = text.split('*').map(regex::escape).collect();
            format!("(?s)^{}$", parts.join("(.*?)"))
        }
        Err(_) => {
            return Err(BuildError::unsupported(
                "a selector of the source policy is not supported",
            ));
        }
    };
    compile(&pattern)
}

fn compile(pattern: &str) -> Result<Regex, BuildError> {
    Regex::new(&go_regex::translate(pattern)).map_err(|error| {
        BuildError::invalid(format!("invalid pattern in the source policy: {error}"))
    })
}

impl Constraint {
    fn new(constraint: &AttrConstraint) -> Result<Self, BuildError> {
        let value = constraint.value.clone();
        Ok(Self {
            key: constraint.key.clone(),
            test: match AttrMatch::try_from(constraint.condition) {
                Ok(AttrMatch::Equal) => Test::Equals(value),
                Ok(AttrMatch::Notequal) => Test::Differs(value),
                Ok(AttrMatch::Matches) => Test::Matches(compile(&value)?),
                Err(_) => {
                    return Err(BuildError::unsupported(
                        "a condition of the source policy is not supported",
                    ));
                }
            },
        })
    }

    fn holds(&self, source: &SourceOp) -> bool {
        let value = source.attrs.get(&self.key).map_or("", String::as_str);
        match &self.test {
            Test::Equals(wanted) => value == wanted,
            Test::Differs(wanted) => value != wanted,
            Test::Matches(pattern) => pattern.is_match(value),
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_buildkit::sourcepolicy::Update;

    use super::*;

    fn rule(action: PolicyAction, kind: MatchType, identifier: &str, to: &str) -> Rule {
        Rule {
            action: action.into(),
            selector: Some(Selector {
                identifier: identifier.to_owned(),
                match_type: kind.into(),
                constraints: Vec::new(),
            }),
            updates: (!to.is_empty()).then(|| Update {
                identifier: to.to_owned(),
                ..Update::default()
            }),
        }
    }

    fn applied(rules: Vec<Rule>, identifier: &str) -> Result<String, String> {
        let policies = Policies::new(&[Policy { version: 1, rules }]).unwrap();
        let source = SourceOp {
            identifier: identifier.to_owned(),
            ..SourceOp::default()
        };
        let applied = policies.apply(&source);
        let applied = applied.map(|source| source.identifier.clone());
        applied.map_err(|error| error.to_string())
    }

    #[test]
    fn the_last_fitting_rule_decides() {
        use MatchType::{Exact, Wildcard};
        use PolicyAction::{Allow, Deny};

        let rules = || {
            vec![
                rule(Deny, Wildcard, "docker-image://*", ""),
                rule(Allow, Wildcard, "docker-image://docker.io/library/*", ""),
                rule(Deny, Exact, "docker-image://docker.io/library/bad:1", ""),
            ]
        };
        let good = "docker-image://docker.io/library/good:1";
        assert_eq!(applied(rules(), good).unwrap(), good);
        assert!(applied(rules(), "docker-image://other.test/good:1").is_err());
        let error = applied(rules(), "docker-image://docker.io/library/bad:1").unwrap_err();
        assert!(error.contains("denied by policy"), "{error}");
        assert!(applied(rules(), "https://host.test/file").is_ok());
    }

    #[test]
    fn sources_are_replaced() {
        use MatchType::{Exact, Regex, Wildcard};
        use PolicyAction::{Convert, Deny};

        let rules = vec![
            rule(
                Convert,
                Wildcard,
                "docker-image://docker.io/*",
                "docker-image://mirror.test/$1",
            ),
            rule(Convert, Regex, "^http://(.*)$", "https://$1"),
            rule(Deny, Exact, "https://host.test/secret", ""),
        ];
        let replaced = applied(rules.clone(), "docker-image://docker.io/library/a:1");
        assert_eq!(replaced.unwrap(), "docker-image://mirror.test/library/a:1");
        let replaced = applied(rules.clone(), "http://host.test/x");
        assert_eq!(replaced.unwrap(), "https://host.test/x");
        assert!(applied(rules, "http://host.test/secret").is_err());

        let circle = vec![
            rule(Convert, Exact, "a://1", "a://2"),
            rule(Convert, Exact, "a://2", "a://1"),
        ];
        let error = applied(circle, "a://1").unwrap_err();
        assert!(error.contains("in a circle"), "{error}");
    }

    #[test]
    fn attributes_can_be_conditions() {
        let mut deny = rule(PolicyAction::Deny, MatchType::Wildcard, "http*", "");
        deny.selector.as_mut().unwrap().constraints = vec![AttrConstraint {
            key: "http.checksum".to_owned(),
            value: String::new(),
            condition: AttrMatch::Equal.into(),
        }];
        let policies = Policies::new(&[Policy {
            version: 1,
            rules: vec![deny],
        }])
        .unwrap();
        let mut source = SourceOp {
            identifier: "https://host.test/x".to_owned(),
            ..SourceOp::default()
        };
        assert!(policies.apply(&source).is_err());
        source
            .attrs
            .insert("http.checksum".to_owned(), "sha256:00".to_owned());
        assert!(policies.apply(&source).is_ok());
    }
}
