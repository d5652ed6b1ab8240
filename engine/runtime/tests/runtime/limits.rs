//! Limits of a container: memory, processes, CPU and resource limits.

use shoal_runtime::cgroup::limits::Limits;
use shoal_runtime::cgroup::tree::Layout;
use shoal_runtime::spec::UlimitInput;

use super::sandbox::{Backend, Sandbox, cgroup_directory};

pub(crate) const TESTS: &[crate::Test] = &[
    ("limits::an_oom_kill_is_reported", an_oom_kill_is_reported),
    ("limits::processes_are_counted", processes_are_counted),
    ("limits::values_reach_the_kernel", values_reach_the_kernel),
    (
        "limits::ulimits_can_be_lowered_but_not_raised",
        ulimits_can_be_lowered_but_not_raised,
    ),
    (
        "limits::the_oom_score_can_be_raised",
        the_oom_score_can_be_raised,
    ),
    (
        "limits::a_limit_is_applied_or_an_error",
        a_limit_is_applied_or_an_error,
    ),
];

fn an_oom_kill_is_reported(backend: Backend) {
    let sandbox = Sandbox::new(backend);
    let mut input = sandbox.input(&["sh", "-c", "head -c 100m /dev/zero | tail | wc -c; exit $?"]);
    input.limits.memory_bytes = Some(16 << 20);
    input.limits.memory_and_swap_bytes = Some(16 << 20);
    let outcome = sandbox.run(&input);
    assert!(outcome.exit.oom_killed, "{outcome:?}");
    // In this container, the process that the kernel kills is the first process.
    let mut input = sandbox.input(&["tail", "/dev/zero"]);
    input.limits.memory_bytes = Some(16 << 20);
    input.limits.memory_and_swap_bytes = Some(16 << 20);
    let outcome = sandbox.run(&input);
    assert_eq!(
        (outcome.exit.code, outcome.exit.oom_killed),
        (137, true),
        "{outcome:?}"
    );
}

fn processes_are_counted(backend: Backend) {
    let sandbox = Sandbox::new(backend);
    let outcome = sandbox.shell_fails(
        "for i in 1 2 3 4 5 6 7 8 9 10 11 12; do sleep 5 & done; wait",
        |input| {
            input.limits.pids = Some(6);
        },
    );
    assert!(outcome.stderr.contains("can't fork"), "{outcome:?}");
}

fn values_reach_the_kernel(backend: Backend) {
    let sandbox = Sandbox::new(backend);
    let mut input = sandbox.input(&["sleep", "100"]);
    input.limits.memory_bytes = Some(64 << 20);
    input.limits.memory_and_swap_bytes = Some(96 << 20);
    input.limits.memory_reservation_bytes = Some(32 << 20);
    input.limits.cpu_shares = Some(512);
    input.limits.cpuset_cpus = Some("0".to_owned());
    input.limits.pids = Some(50);
    input.limits = input.limits.clone().with_nano_cpus(500_000_000);
    let running = sandbox.create(&input).unwrap();
    let layout = Layout::detect().unwrap();
    let read = |file: &str| {
        let (controller, _) = file.split_once('.').unwrap();
        let path = cgroup_directory(&running.cgroup, controller).join(file);
        std::fs::read_to_string(&path)
            .unwrap_or_else(|error| panic!("{path:?}: {error}"))
            .trim()
            .to_owned()
    };
    // Checks the files that the host's version of cgroups has.
    let check = |v1: &[(&str, &str)], v2: &[(&str, &str)]| {
        let files = match layout {
            Layout::V1(_) => v1,
            Layout::V2(_) => v2,
        };
        // The weight depends on the version of runc.
        let is_known = |file| backend != Backend::Runc || file != "cpu.weight";
        for (file, value) in files.iter().filter(|(file, _)| is_known(*file)) {
            assert_eq!(read(file), *value, "{file}");
        }
    };
    check(
        &[
            ("memory.limit_in_bytes", "67108864"),
            ("memory.memsw.limit_in_bytes", "100663296"),
            ("cpu.shares", "512"),
            ("cpu.cfs_quota_us", "50000"),
        ],
        &[
            ("memory.max", "67108864"),
            ("memory.swap.max", "33554432"),
            ("memory.low", "33554432"),
            ("cpu.weight", "59"),
            ("cpu.max", "50000 100000"),
        ],
    );
    if matches!(layout, Layout::V1(_)) {
        // Linux 7 ignores this limit with cgroup v1.
        let reservation = read("memory.soft_limit_in_bytes");
        assert!(["33554432", "9223372036854771712"].contains(&reservation.as_str()));
    }
    assert_eq!(read("cpuset.cpus"), "0");
    assert_eq!(read("pids.max"), "50");
    let procs = cgroup_directory(&running.cgroup, "memory").join("cgroup.procs");
    let procs = std::fs::read_to_string(procs).unwrap();
    assert_eq!(procs.trim(), running.shim.pid().to_string());
    sandbox.wait_for(running.shim.start()).unwrap();
    let update = Limits {
        memory_bytes: Some(128 << 20),
        memory_and_swap_bytes: Some(256 << 20),
        pids: Some(-1),
        cpu_shares: Some(2048),
        ..Default::default()
    };
    shoal_runtime::cgroup::update(&running.cgroup, &update).unwrap();
    check(
        &[
            ("memory.limit_in_bytes", "134217728"),
            ("memory.memsw.limit_in_bytes", "268435456"),
            ("pids.max", "max"),
            ("cpu.shares", "2048"),
            ("cpu.cfs_quota_us", "50000"),
        ],
        &[
            ("memory.max", "134217728"),
            ("memory.swap.max", "134217728"),
            ("pids.max", "max"),
            ("cpu.weight", "174"),
            ("cpu.max", "50000 100000"),
        ],
    );
    let shrink = Limits {
        memory_bytes: Some(32 << 20),
        memory_and_swap_bytes: Some(32 << 20),
        ..Default::default()
    };
    shoal_runtime::cgroup::update(&running.cgroup, &shrink).unwrap();
    check(
        &[("memory.memsw.limit_in_bytes", "33554432")],
        &[("memory.max", "33554432"), ("memory.swap.max", "0")],
    );
    sandbox.wait_for(running.shim.signal(9, true)).unwrap();
    sandbox.wait_for(running.shim.wait()).unwrap();
    super::sandbox::assert_gone(&running.cgroup);
}

fn ulimits_can_be_lowered_but_not_raised(backend: Backend) {
    let sandbox = Sandbox::new(backend);
    let with = |soft, hard| UlimitInput {
        name: "nofile".to_owned(),
        soft,
        hard,
    };
    let text = sandbox.shell("ulimit -n; ulimit -Hn", |input| {
        input.ulimits = vec![with(100, 200)]
    });
    assert_eq!(text, "100\n200\n");
    let own = rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum;
    let can_raise = rustix::thread::capabilities(None)
        .unwrap()
        .effective
        .contains(rustix::thread::CapabilitySet::SYS_RESOURCE);
    if let (Some(own), false) = (own, can_raise) {
        let mut input = sandbox.input(&["true"]);
        input.ulimits = vec![with(100, i64::try_from(own).unwrap() + 1)];
        let error = sandbox.create(&input).err().unwrap().to_string();
        assert!(
            error.contains("nofile") && error.contains("CAP_SYS_RESOURCE"),
            "{error}"
        );
    }
}

fn the_oom_score_can_be_raised(backend: Backend) {
    let sandbox = Sandbox::new(backend);
    let text = sandbox.shell("cat /proc/self/oom_score_adj", |input| {
        input.oom_score_adj = Some(500)
    });
    assert_eq!(text, "500\n");
}

fn a_limit_is_applied_or_an_error(backend: Backend) {
    let sandbox = Sandbox::new(backend);
    let mut input = sandbox.input(&["true"]);
    input.limits.blkio_weight = Some(500);
    match (sandbox.create(&input), Layout::detect().unwrap()) {
        (Ok(running), layout) => {
            let (controller, file, weight) = match layout {
                // runc ignores the weight if the kernel only has the bfq scheduler's weights.
                _ if backend == Backend::Runc => return,
                Layout::V1(_) => ("blkio", "blkio.weight", "500"),
                Layout::V2(_) => ("io", "io.weight", "default 4950"),
            };
            let file = cgroup_directory(&running.cgroup, controller).join(file);
            assert_eq!(std::fs::read_to_string(&file).unwrap().trim(), weight);
            if let Ok(of_bfq) = std::fs::read_to_string(file.with_file_name("io.bfq.weight")) {
                assert_eq!(of_bfq.trim(), "default 500");
            }
        }
        (Err(_), _) => super::sandbox::assert_gone(&input.cgroup),
    }
}
