use super::*;

/// An error with a detail as dockerd 28.5 sends it.
fn error(detail: &str) -> Status {
    let status = rpc::Status {
        code: 2,
        message: "exit code: 3".to_owned(),
        details: vec![prost_types::Any {
            type_url: SOLVE.to_owned(),
            value: detail.as_bytes().to_vec(),
        }],
    };
    let details = status.encode_to_vec().into();
    Status::with_details(tonic::Code::Unknown, status.message, details)
}

#[test]
fn a_failed_process_can_be_entered() {
    let error = error(
        r#"{"inputIDs":["b::1"],"mountIDs":["b::2",""],"op":{"inputs":[{"digest":"sha256:ef"}],
            "exec":{"meta":{"args":["/bin/bash","-ec","exit 3"],"env":["FOO=bar"],"cwd":"/work",
              "extraHosts":[{"Host":"a","IP":"1.2.3.4"}],"removeMountStubsRecursive":true},
              "mounts":[{"dest":"/"},
                {"input":-1,"dest":"/cache","output":-1,"mountType":3,"cacheOpt":{"ID":"c","sharing":1}}],
              "secretenv":[{"ID":"token","name":"TOKEN"}]},
            "platform":{"Architecture":"amd64","OS":"linux"},"constraints":{}},"description":{}}"#,
    );
    let step = FailedStep::of(&error).unwrap();
    assert_eq!(step.container.mounts[0].result_id, "b::2");
    assert_eq!(step.container.mounts[1].mount_type(), pb::MountType::Cache);
    assert_eq!(step.container.mounts[1].cache_opt.as_ref().unwrap().id, "c");
    assert_eq!(step.container.extra_hosts[0].ip, "1.2.3.4");

    let shell = step.process("", true);
    assert!(shell.tty);
    assert_eq!(shell.secretenv[0].name, "TOKEN");
    let meta = shell.meta.unwrap();
    assert_eq!(meta.args, ["/bin/bash"]);
    assert_eq!(meta.cwd, "/work");
    assert_eq!(meta.env, ["FOO=bar"]);

    let command = step.process("ls -l", false);
    assert!(!command.tty);
    assert_eq!(command.meta.unwrap().args, ["/bin/bash", "-c", "ls -l"]);
}

#[test]
fn other_failures_cannot_be_entered() {
    let copy = r#"{"inputIDs":["b::1"],"mountIDs":[],"op":{"inputs":[],"file":{"actions":[]}}}"#;
    assert_eq!(FailedStep::of(&error(copy)), None);
    assert_eq!(FailedStep::of(&error("damaged")), None);
    assert_eq!(FailedStep::of(&Status::unknown("exit code: 3")), None);
}

#[test]
fn only_a_process_that_started_has_an_exit_status() {
    let exit = |code, message: &str| {
        super::code(ExitMessage {
            code,
            error: Some(rpc::Status {
                message: message.to_owned(),
                ..rpc::Status::default()
            }),
        })
    };
    assert_eq!(exit(3, "exit code: 3").unwrap(), 3);
    assert_eq!(exit(255, "exit code: 255").unwrap(), 255);
    assert_eq!(
        exit(255, "no such file").unwrap_err().message(),
        "no such file"
    );
}
