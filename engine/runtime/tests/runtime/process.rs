//! Settings of a process: limits, scheduler, clocks, signals and the system call filter.

use std::collections::HashMap;
use std::sync::Arc;

use oci_spec::runtime::{
    LinuxCapabilitiesBuilder, LinuxTimeOffset, PosixRlimit, Process, UserBuilder,
};
use serde_json::json;
use shoal_engine_sys::user_namespace::{Maps, UserNamespace};
use shoal_runtime::seccomp::Profile;
use shoal_runtime::shim::client::{AttachEvent, AttachOptions};
use shoal_runtime::spec::SeccompChoice;

use super::exec::Container;
use super::lifecycle::with_init;
use super::sandbox::{Backend, Sandbox, eventually, read_all};

pub(crate) const TESTS: &[crate::Test] = &[
    ("process::every_limit_is_set", every_limit_is_set),
    (
        "process::an_exec_follows_its_process_object",
        an_exec_follows_its_process_object,
    ),
    (
        "process::signals_reach_the_program",
        signals_reach_the_program,
    ),
    (
        "process::the_first_process_ignores_unhandled_signals",
        the_first_process_ignores_unhandled_signals,
    ),
    (
        "process::the_actions_of_a_filter_take_effect",
        the_actions_of_a_filter_take_effect,
    ),
];

pub(crate) const BUILTIN_TESTS: &[crate::Test] = &[
    (
        "process::scheduling_and_personality_are_as_asked",
        scheduling_and_personality_are_as_asked,
    ),
    (
        "process::a_container_can_have_its_own_clocks",
        a_container_can_have_its_own_clocks,
    ),
    (
        "process::a_container_in_a_user_namespace_can_have_its_own_clocks",
        a_container_in_a_user_namespace_can_have_its_own_clocks,
    ),
    (
        "process::a_scheduler_that_forks_do_not_inherit_is_set",
        a_scheduler_that_forks_do_not_inherit_is_set,
    ),
    (
        "process::unsupported_settings_are_refused",
        unsupported_settings_are_refused,
    ),
];

/// Resource limits: OCI name, name in `/proc/<pid>/limits`, soft limit, hard limit. Most values
/// differ from the defaults, so that the test notices a limit that was not set.
const LIMITS: &[(&str, &str, u64, u64)] = &[
    ("RLIMIT_AS", "Max address space", 1 << 31, 1 << 32),
    ("RLIMIT_CORE", "Max core file size", 0, 4096),
    ("RLIMIT_CPU", "Max cpu time", 111, 222),
    ("RLIMIT_DATA", "Max data size", 1 << 29, 1 << 30),
    ("RLIMIT_FSIZE", "Max file size", 65536, 131_072),
    ("RLIMIT_LOCKS", "Max file locks", 11, 12),
    ("RLIMIT_MEMLOCK", "Max locked memory", 8192, 16384),
    ("RLIMIT_MSGQUEUE", "Max msgqueue size", 4096, 8192),
    ("RLIMIT_NICE", "Max nice priority", 0, 0),
    ("RLIMIT_NOFILE", "Max open files", 61, 72),
    ("RLIMIT_NPROC", "Max processes", 301, 302),
    ("RLIMIT_RSS", "Max resident set", 1 << 27, 1 << 28),
    ("RLIMIT_RTPRIO", "Max realtime priority", 0, 0),
    ("RLIMIT_RTTIME", "Max realtime timeout", 1000, 2000),
    ("RLIMIT_SIGPENDING", "Max pending signals", 101, 102),
    ("RLIMIT_STACK", "Max stack size", 1 << 20, 1 << 21),
];

fn limits() -> Vec<PosixRlimit> {
    let limit = |(name, _, soft, hard): &(&str, &str, u64, u64)| {
        serde_json::from_value(json!({"type": name, "soft": soft, "hard": hard})).unwrap()
    };
    LIMITS.iter().map(limit).collect()
}

fn assert_limits(table: &str, except: Option<&str>) {
    for (name, words, soft, hard) in LIMITS.iter().filter(|limit| Some(limit.0) != except) {
        let line = table
            .lines()
            .find_map(|line| line.strip_prefix(words))
            .unwrap_or_else(|| panic!("{name}: {table}"));
        let values: Vec<&str> = line.split_whitespace().take(2).collect();
        assert_eq!(values, [soft.to_string(), hard.to_string()], "{name}");
    }
}

fn every_limit_is_set(backend: Backend) {
    let sandbox = Sandbox::new(backend);
    let input = sandbox.input(&["cat", "/proc/self/limits"]);
    let created = sandbox.create_from(
        &input,
        |_| {},
        |spec| {
            spec.process_mut()
                .as_mut()
                .unwrap()
                .set_rlimits(Some(limits()));
        },
    );
    assert_limits(&sandbox.finish(&created.unwrap()).stdout, None);
    // An exec has its own limits.
    let container = Container::new(&sandbox, |_| {});
    let shim = container.prepare_process(&["cat", "/proc/self/limits"], |process| {
        process.set_rlimits(Some(limits()));
    });
    let outcome = sandbox.wait_for(async {
        let shim = shim.unwrap();
        let attachment = shim.attach(AttachOptions::default()).await.unwrap();
        shim.start().await.unwrap();
        read_all(attachment.output).await
    });
    // In an exec of runc 1.1.5, Go's runtime sometimes raises this limit again (issue 4195 of runc).
    let uncertain = (backend == Backend::Runc).then_some("RLIMIT_NOFILE");
    assert_limits(&outcome.stdout, uncertain);
}

fn an_exec_follows_its_process_object(backend: Backend) {
    let sandbox = Sandbox::new(backend);
    let container = Container::new(&sandbox, |_| {});
    let script = "umask; pwd; echo $WORD; id -u; id -g; \
                  grep -E '^(Groups|CapInh|CapPrm|CapEff|CapBnd|CapAmb|NoNewPrivs):' \
                  /proc/self/status | cut -f2";
    let shim = container.prepare_process(&["sh", "-c", script], |process| {
        let raw = |names: &[&str]| serde_json::from_value(json!(names)).unwrap();
        let one = ["CAP_NET_RAW"];
        let sets = LinuxCapabilitiesBuilder::default()
            .bounding::<oci_spec::runtime::Capabilities>(raw(&["CAP_NET_RAW", "CAP_CHOWN"]))
            .permitted::<oci_spec::runtime::Capabilities>(raw(&one))
            .effective::<oci_spec::runtime::Capabilities>(raw(&one))
            .inheritable::<oci_spec::runtime::Capabilities>(raw(&one))
            .ambient::<oci_spec::runtime::Capabilities>(raw(&one))
            .build()
            .unwrap();
        let user = UserBuilder::default()
            .uid(1234_u32)
            .gid(56_u32)
            .umask(0o027_u32)
            .additional_gids([7, 8])
            .build();
        process
            .set_capabilities(Some(sets))
            .set_user(user.unwrap())
            .set_no_new_privileges(Some(true));
        process.set_cwd("/home/web".into()).set_env(Some(vec![
            "PATH=/bin".to_owned(),
            "WORD=two words".to_owned(),
        ]));
    });
    let outcome = sandbox.wait_for(async {
        let shim = shim.unwrap();
        let attachment = shim.attach(AttachOptions::default()).await.unwrap();
        shim.start().await.unwrap();
        read_all(attachment.output).await
    });
    let (raw, both) = ("0000000000002000", "0000000000002001");
    // runc 1.1 does not support the umask.
    let umask = if backend == Backend::Runc {
        "0022"
    } else {
        "0027"
    };
    let expected = format!(
        "{umask}\n/home/web\ntwo words\n1234\n56\n7 8\n{raw}\n{raw}\n{raw}\n{both}\n{raw}\n1\n"
    );
    assert_eq!(outcome.stdout.replace(" \n", "\n"), expected, "{outcome:?}");
}

/// Runs only with the built-in runtime, because runc 1.1 does not support these settings.
fn scheduling_and_personality_are_as_asked(backend: Backend) {
    let sandbox = Sandbox::new(backend);
    // Prints the niceness and scheduling policy, the I/O class and priority, and the machine type.
    let look = "cut -d ' ' -f 19,41 /proc/self/stat; busybox ionice -p $$; busybox uname -m";
    let set = |process: &mut Process, nice: i32, level: i64| {
        let scheduler = json!({"policy": "SCHED_BATCH", "nice": nice});
        let priority = json!({"class": "IOPRIO_CLASS_BE", "priority": level});
        process.set_scheduler(serde_json::from_value(scheduler).unwrap());
        process.set_io_priority(serde_json::from_value(priority).unwrap());
    };
    let input = sandbox.input(&["sh", "-c", &format!("{look}; sleep 100")]);
    let created = sandbox.create_from(
        &input,
        |_| {},
        |spec| {
            set(spec.process_mut().as_mut().unwrap(), 5, 6);
            let personality = serde_json::from_value(json!({"domain": "LINUX32"})).unwrap();
            spec.linux_mut()
                .as_mut()
                .unwrap()
                .set_personality(personality);
        },
    );
    let container = Container::around(&sandbox, input, created.unwrap());
    let seen = started_until(&sandbox, &container, "86\n");
    assert_eq!(seen, "5 3\nbest-effort: prio 6\ni686\n");
    let shim = container
        .prepare_process(&["sh", "-c", look], |process| set(process, 7, 1))
        .unwrap();
    let outcome = sandbox.wait_for(async {
        let attachment = shim.attach(AttachOptions::default()).await.unwrap();
        shim.start().await.unwrap();
        read_all(attachment.output).await
    });
    assert_eq!(
        outcome.stdout, "7 3\nbest-effort: prio 1\ni686\n",
        "{outcome:?}"
    );
    drop(container);
    // The kernel refuses an I/O priority of 99.
    let wrong = sandbox.create_from(
        &sandbox.input(&["true"]),
        |_| {},
        |spec| set(spec.process_mut().as_mut().unwrap(), 5, 99),
    );
    assert!(wrong.is_err());
}

fn time_offsets() -> Option<HashMap<String, LinuxTimeOffset>> {
    let offsets = json!({
        "monotonic": {"secs": 1000, "nanosecs": 5},
        "boottime": {"secs": 100_000_000},
    });
    serde_json::from_value(offsets).unwrap()
}

fn a_container_can_have_its_own_clocks(backend: Backend) {
    let sandbox = Sandbox::new(backend);
    let look = "cat /proc/self/timens_offsets | tr -s ' '; cut -d. -f1 /proc/uptime; \
                readlink /proc/self/ns/time";
    let input = sandbox.input(&["sh", "-c", &format!("{look}; sleep 100")]);
    let created = sandbox.create_from(
        &input,
        |_| {},
        |spec| {
            let linux = spec.linux_mut().as_mut().unwrap();
            let mut namespaces = linux.namespaces().clone().unwrap();
            namespaces.push(serde_json::from_value(json!({"type": "time"})).unwrap());
            linux
                .set_namespaces(Some(namespaces))
                .set_time_offsets(time_offsets());
        },
    );
    let container = Container::around(&sandbox, input, created.unwrap());
    let seen = started_until(&sandbox, &container, "]\n");
    let again = container.exec(&["sh", "-c", look], |_, _, _| {}).stdout;
    let own = std::fs::read_link("/proc/self/ns/time").unwrap();
    for seen in [&seen, &again] {
        let lines: Vec<&str> = seen.lines().map(str::trim).collect();
        assert_eq!(
            lines[..2],
            ["monotonic 1000 5", "boottime 100000000 0"],
            "{seen}"
        );
        assert!(lines[2].parse::<u64>().unwrap() > 100_000_000, "{seen}");
        assert_ne!(lines[3], own.to_str().unwrap());
    }
    assert_eq!(
        seen.lines().next_back(),
        again.lines().next_back(),
        "an exec has the same clocks"
    );
}

/// Runs only with the built-in runtime, which creates the time namespace after it has entered the
/// container's user namespace.
fn a_container_in_a_user_namespace_can_have_its_own_clocks(backend: Backend) {
    let sandbox = Sandbox::new(backend);
    let place = sandbox.dir.path().join("user");
    let user = UserNamespace::create(Maps {
        uids: "0 300000 65536\n",
        gids: "0 300000 65536\n",
    })
    .unwrap();
    user.bind(&place).unwrap();
    let look = "cat /proc/self/timens_offsets | tr -s ' '; cut -d. -f1 /proc/uptime; id -u";
    let created = sandbox.create_from(
        &sandbox.input(&["sh", "-c", look]),
        |_| {},
        |spec| {
            let linux = spec.linux_mut().as_mut().unwrap();
            let mut namespaces = linux.namespaces().clone().unwrap();
            namespaces.push(serde_json::from_value(json!({"type": "time"})).unwrap());
            let user = json!({"type": "user", "path": place});
            namespaces.push(serde_json::from_value(user).unwrap());
            linux
                .set_namespaces(Some(namespaces))
                .set_time_offsets(time_offsets());
        },
    );
    shoal_engine_sys::netns::unbind(&place).unwrap();
    let running = created.unwrap();
    let timings = running.shim.timings().unwrap();
    let total_ns = timings.clone_ns
        + timings.specification_ns
        + timings.cgroup_ns
        + timings.mounts_ns
        + timings.user_ns;
    assert!(
        total_ns < 900_000_000_000,
        "the offset between the clocks was counted as time: {timings:?}"
    );
    let outcome = sandbox.finish(&running);
    let lines: Vec<&str> = outcome.stdout.lines().map(str::trim).collect();
    assert_eq!(
        lines[..2],
        ["monotonic 1000 5", "boottime 100000000 0"],
        "{outcome:?}"
    );
    assert!(
        lines[2].parse::<u64>().unwrap() > 100_000_000 && lines[3] == "0",
        "{outcome:?}"
    );
}

/// A process of the deadline scheduler may not fork, and a scheduler with `SCHED_RESET_ON_FORK` is
/// lost in a fork. So the runtime must set both after its last fork.
fn a_scheduler_that_forks_do_not_inherit_is_set(backend: Backend) {
    let sandbox = Sandbox::new(backend);
    let deadline = json!({
        "policy": "SCHED_DEADLINE",
        "runtime": 5_000_000,
        "deadline": 100_000_000,
        "period": 100_000_000,
    });
    let reset = json!({"policy": "SCHED_BATCH", "nice": -5, "flags": ["SCHED_RESET_ON_FORK"]});
    let look = ["cut", "-d", " ", "-f", "19,41", "/proc/self/stat"];
    for (scheduler, number) in [(&deadline, "0 6\n"), (&reset, "-5 3\n")] {
        let sandbox = Sandbox::new(backend);
        let set = |process: &mut Process| {
            process.set_scheduler(serde_json::from_value(scheduler.clone()).unwrap());
        };
        for input in [sandbox.input(&look), with_init(&sandbox, &look)] {
            let created = sandbox.create_from(
                &input,
                |_| {},
                |spec| set(spec.process_mut().as_mut().unwrap()),
            );
            assert_eq!(
                sandbox.finish(&created.unwrap()).stdout,
                number,
                "{scheduler}"
            );
        }
        let input = sandbox.input(&["sleep", "100"]);
        let created = sandbox.create(&input).unwrap();
        sandbox.wait_for(created.shim.start()).unwrap();
        let container = Container::around(&sandbox, input, created);
        let shim = container.prepare_process(&look, set).unwrap();
        let outcome = sandbox.wait_for(async {
            let attachment = shim.attach(AttachOptions::default()).await.unwrap();
            shim.start().await.unwrap();
            read_all(attachment.output).await
        });
        assert_eq!(outcome.stdout, number, "{outcome:?}");
    }
    let hooks = json!({"startContainer": [{"path": "/bin/true"}]});
    let refused = sandbox.create_from(
        &sandbox.input(&["true"]),
        |_| {},
        |spec| {
            spec.set_hooks(Some(serde_json::from_value(hooks).unwrap()));
            let process = spec.process_mut().as_mut().unwrap();
            process.set_scheduler(serde_json::from_value(deadline.clone()).unwrap());
        },
    );
    assert!(
        refused
            .err()
            .unwrap()
            .to_string()
            .contains("deadline scheduler")
    );
    // In a user namespace, a process has no right to set the deadline scheduler.
    let refused = sandbox.create_from(
        &sandbox.input(&["true"]),
        |_| {},
        |spec| {
            let linux = spec.linux_mut().as_mut().unwrap();
            let mut namespaces = linux.namespaces().clone().unwrap();
            namespaces.push(
                serde_json::from_value(json!({"type": "user", "path": "/proc/self/ns/user"}))
                    .unwrap(),
            );
            linux.set_namespaces(Some(namespaces));
            let process = spec.process_mut().as_mut().unwrap();
            process.set_scheduler(serde_json::from_value(deadline.clone()).unwrap());
        },
    );
    assert!(
        refused
            .err()
            .unwrap()
            .to_string()
            .contains("in a user namespace")
    );
}

/// Starts the container and returns its output up to and including `words`.
fn started_until(sandbox: &Sandbox, container: &Container, words: &str) -> String {
    let mut seen = String::new();
    sandbox.wait_for(async {
        let mut attachment = container
            .running
            .shim
            .attach(AttachOptions::default())
            .await
            .unwrap();
        container.running.shim.start().await.unwrap();
        while !seen.contains(words) {
            let Some(AttachEvent::Stdout(bytes)) = attachment.output.next().await.unwrap() else {
                panic!("{seen}")
            };
            seen.push_str(&String::from_utf8_lossy(&bytes));
        }
    });
    seen
}

/// The built-in runtime refuses a specification that asks for something unsupported.
fn unsupported_settings_are_refused(backend: Backend) {
    let sandbox = Sandbox::new(backend);
    let mapping = json!([{"containerID": 0, "hostID": 100_000, "size": 65_536}]);
    for (part, words) in [
        (
            json!({"namespaces": [{"type": "mount"}, {"type": "user"}]}),
            "cannot make a user namespace",
        ),
        (
            json!({"namespaces": [{"type": "pid"}]}),
            "a mount namespace of its own",
        ),
        (json!({"uidMappings": mapping}), "user mappings"),
        (json!({"gidMappings": mapping}), "user mappings"),
        (json!({"intelRdt": {"closID": "x"}}), "Intel RDT"),
        (
            json!({"timeOffsets": {"boottime": {"secs": 1}}}),
            "time offsets need",
        ),
        (
            json!({"personality": {"domain": "LINUX", "flags": ["X"]}}),
            "flags of a personality",
        ),
        (json!({"mountLabel": "system_u:object_r:x_t:s0"}), "SELinux"),
        (json!({"rootfsPropagation": "sideways"}), "root propagation"),
        (
            json!({"resources": {"unified": {"memory.high": "1"}}}),
            "unified",
        ),
        (
            json!({"resources": {"network": {"classID": 1}}}),
            "network priorities",
        ),
        (
            json!({"resources": {"rdma": {"mlx": {"hcaHandles": 1}}}}),
            "RDMA",
        ),
    ] {
        let input = sandbox.input(&["true"]);
        let change = |spec: &mut oci_spec::runtime::Spec| {
            let mut whole = serde_json::to_value(&*spec).unwrap();
            let linux = whole["linux"].as_object_mut().unwrap();
            linux.extend(part.as_object().unwrap().clone());
            *spec = serde_json::from_value(whole).unwrap();
        };
        let error = sandbox
            .create_from(&input, |_| {}, change)
            .err()
            .unwrap_or_else(|| panic!("{part}"));
        assert!(error.to_string().contains(words), "{part}: {error}");
        super::sandbox::assert_gone(&input.cgroup);
    }
}

const SIGNALS: &[(i32, &str)] = &[
    (1, "HUP"),
    (2, "INT"),
    (3, "QUIT"),
    (10, "USR1"),
    (12, "USR2"),
    (14, "ALRM"),
    (15, "TERM"),
    (18, "CONT"),
    (28, "WINCH"),
    (30, "PWR"),
];

fn signals_reach_the_program(backend: Backend) {
    let sandbox = Sandbox::new(backend);
    let traps: String = SIGNALS
        .iter()
        .map(|(_, name)| format!("trap 'echo got {name}' {name}; "))
        .collect();
    let script = format!("{traps} trap 'exit 9' XCPU; echo ready; while :; do sleep 0.02; done");
    let args = ["sh", "-c", &script];
    for input in [sandbox.input(&args), with_init(&sandbox, &args)] {
        let below_init = input.init.is_some();
        let running = sandbox.create(&input).unwrap();
        sandbox.wait_for(async {
            let mut attachment = running.shim.attach(AttachOptions::default()).await.unwrap();
            running.shim.start().await.unwrap();
            let mut expect = async |words: &str| match attachment.output.next().await.unwrap() {
                Some(AttachEvent::Stdout(bytes)) => {
                    assert_eq!(String::from_utf8_lossy(&bytes), words)
                }
                other => panic!("{words}: {other:?}"),
            };
            expect("ready\n").await;
            for (number, name) in SIGNALS {
                running.shim.signal(*number, false).await.unwrap();
                expect(&format!("got {name}\n")).await;
            }
            running.shim.signal(24, false).await.unwrap();
            assert_eq!(
                running.shim.wait().await.unwrap().code,
                9,
                "below an init: {below_init}"
            );
        });
    }
}

/// The kernel does not deliver a signal to the first process of a PID namespace if the process has
/// no handler for it.
fn the_first_process_ignores_unhandled_signals(backend: Backend) {
    let sandbox = Sandbox::new(backend);
    // Wait until the program runs, because runc reports the start before the first process has
    // executed the program.
    let start = |input: &shoal_runtime::spec::SpecInput, name: &str| {
        let running = sandbox.create(input).unwrap();
        sandbox.wait_for(running.shim.start()).unwrap();
        let comm = format!("/proc/{}/comm", running.shim.pid());
        eventually("the process has executed the program", || {
            std::fs::read_to_string(&comm).unwrap().trim() == name
        });
        running
    };
    for signal in [15, 1, 10] {
        let running = start(&sandbox.input(&["sleep", "100"]), "sleep");
        sandbox.wait_for(async {
            running.shim.signal(signal, false).await.unwrap();
            // When the kernel delivers SIGKILL, it has already discarded the first signal.
            running.shim.signal(9, false).await.unwrap();
            let exit = running.shim.wait().await.unwrap();
            assert_eq!((exit.code, exit.signal), (137, Some(9)), "{signal}");
        });
        let running = start(&with_init(&sandbox, &["sleep", "100"]), "docker-init");
        sandbox.wait_for(async {
            // Repeat the signal, because the init process may not be ready to receive signals or
            // may not have started the program yet.
            while running.shim.signal(signal, false).await.is_ok() {
                tokio::time::sleep(std::time::Duration::from_millis(20)).await;
            }
            assert_eq!(running.shim.wait().await.unwrap().code, 128 + signal);
        });
    }
}

fn the_actions_of_a_filter_take_effect(backend: Backend) {
    let sandbox = Sandbox::new(backend);
    let code = |rule: &str| {
        let profile = format!(r#"{{"defaultAction":"SCMP_ACT_ALLOW","syscalls":[{rule}]}}"#);
        let profile = Arc::new(Profile::parse(&profile).unwrap());
        let said = sandbox.shell(
            "mkdir /tmp/x 2>/dev/null; echo $?; rm -rf /tmp/x",
            |input| {
                input.seccomp = SeccompChoice::Profile(Arc::clone(&profile));
            },
        );
        said.trim().parse::<i32>().unwrap()
    };
    let mkdir = |action: &str, more: &str| {
        code(&format!(
            r#"{{"names":["mkdir"],"action":"{action}"{more}}}"#
        ))
    };
    assert_eq!(mkdir("SCMP_ACT_ALLOW", ""), 0);
    assert_eq!(mkdir("SCMP_ACT_LOG", ""), 0);
    assert_eq!(mkdir("SCMP_ACT_ERRNO", r#","errnoRet":17"#), 1);
    assert_eq!(mkdir("SCMP_ACT_TRAP", ""), 128 + 31);
    assert_eq!(mkdir("SCMP_ACT_KILL_PROCESS", ""), 128 + 31);
    assert_eq!(mkdir("SCMP_ACT_KILL", ""), 128 + 31);
    let mode = |operator: &str, value: u32, second: u32| {
        mkdir(
            "SCMP_ACT_ERRNO",
            &format!(
                r#","args":[{{"index":1,"value":{value},"valueTwo":{second},"op":"{operator}"}}]"#
            ),
        )
    };
    // Busybox calls mkdir with the mode 0777.
    for (operator, value, second, refused) in [
        ("SCMP_CMP_EQ", 0o777, 0, true),
        ("SCMP_CMP_EQ", 0o776, 0, false),
        ("SCMP_CMP_NE", 0o777, 0, false),
        ("SCMP_CMP_NE", 0o776, 0, true),
        ("SCMP_CMP_GE", 0o777, 0, true),
        ("SCMP_CMP_GT", 0o777, 0, false),
        ("SCMP_CMP_LT", 0o1000, 0, true),
        ("SCMP_CMP_LE", 0o776, 0, false),
        ("SCMP_CMP_MASKED_EQ", 0o100, 0o100, true),
        ("SCMP_CMP_MASKED_EQ", 0o100, 0, false),
    ] {
        assert_eq!(
            mode(operator, value, second) != 0,
            refused,
            "{operator} {value:o} {second:o}"
        );
    }
}
