//! The findings that come from the list of problems.

use shoal_proto::problem::{Kind, Problem};

use crate::check::{
    JOB_FAILED, MAJORITY, NODE_DOWN, NODE_FAULT, RECEIVER, SERVICE_DEGRADED, SERVICE_DOWN,
    UPDATE_FAILED, UPDATE_ROLLED_BACK,
};
use crate::finding::{Finding, Object};

/// Leaves out the problems that other checks have reported, with more facts.
pub(super) fn check(problems: &[Problem], others: &[Finding]) -> Vec<Finding> {
    // Either end of a path may report its fault, so the objects need not be equal.
    let is_of_path = |one: &Finding| {
        ["port-blocked", "address-family", "path-mtu"].contains(&one.check.as_str())
    };
    let has_faulty_path = others.iter().any(is_of_path);
    let findings = problems.iter().map(|one| finding(one, has_faulty_path));
    findings.flatten().collect()
}

fn finding(problem: &Problem, has_faulty_path: bool) -> Option<Finding> {
    let check = match problem.kind {
        Kind::Replicas | Kind::CrashLoop if problem.is_bad => SERVICE_DOWN,
        Kind::Replicas | Kind::CrashLoop => SERVICE_DEGRADED,
        Kind::Update if problem.is_bad => UPDATE_FAILED,
        Kind::Update => UPDATE_ROLLED_BACK,
        Kind::JobFailed | Kind::JobStuck => JOB_FAILED,
        Kind::NodeLost if problem.is_bad => NODE_DOWN,
        Kind::Majority => MAJORITY,
        Kind::Receiver => RECEIVER,
        Kind::NodeFault if !has_faulty_path => NODE_FAULT,
        Kind::NodeFault
        | Kind::NodeLost
        | Kind::NoLeader
        | Kind::Diverged
        | Kind::Disk
        | Kind::Network
        | Kind::Certificate
        | Kind::DataAwaited
        | Kind::DataLeft
        | Kind::Move
        | Kind::Backup
        | Kind::BackupNode
        | Kind::Standby
        | Kind::Unconfirmed => return None,
    };
    let cure = match problem.kind {
        Kind::NodeFault => format!("shoal node inspect --pretty {}", problem.name),
        _ => problem.next.clone(),
    };
    let object = Object::new(problem.object_kind(), &problem.name);
    Some(check.found(&object, problem.cause(), cure))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Severity;

    #[test]
    fn a_service_without_tasks_is_an_error_and_one_with_too_few_a_warning() {
        let severity = |is_bad| {
            let problem = Problem {
                kind: Kind::Replicas,
                is_bad,
                ..Problem::default()
            };
            check(&[problem], &[])[0].severity
        };
        assert_eq!(severity(true), Severity::Error);
        assert_eq!(severity(false), Severity::Warning);
    }
}
