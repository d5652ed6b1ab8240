//! Conformance tests: real containers, with the built-in runtime and with runc. Both must behave
//! alike.
//!
//! The tests need root. The test program is also the shim: it executes itself again. It has a
//! `main` function of its own, because a shim must start before any thread exists.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on has failed")]
#![expect(
    clippy::too_many_lines,
    reason = "a live test runs many steps in the same container"
)]

use std::ffi::OsString;

use libtest_mimic::{Arguments, Trial};

mod runtime {
    pub(crate) mod attach;
    pub(crate) mod attack;
    pub(crate) mod bench;
    pub(crate) mod cgroup;
    pub(crate) mod exec;
    pub(crate) mod hooks;
    pub(crate) mod isolation;
    pub(crate) mod lifecycle;
    pub(crate) mod limits;
    pub(crate) mod mounts;
    pub(crate) mod process;
    pub(crate) mod sandbox;
}

use runtime::sandbox::{Backend, scaled_timeout};

/// Name and function of a test. The function gets the runtime that it must use.
type Test = (&'static str, fn(Backend));

/// Tests that do not apply to runc.
const BUILTIN_TESTS: [&[Test]; 4] = [
    runtime::isolation::BUILTIN_TESTS,
    runtime::exec::BUILTIN_TESTS,
    runtime::process::BUILTIN_TESTS,
    runtime::attack::process::BUILTIN_TESTS,
];

fn tests() -> Vec<Test> {
    let mut tests: Vec<Test> = Vec::new();
    tests.extend(runtime::lifecycle::TESTS);
    tests.extend(runtime::isolation::TESTS);
    tests.extend(runtime::limits::TESTS);
    tests.extend(runtime::exec::TESTS);
    tests.extend(runtime::attach::TESTS);
    tests.extend(runtime::cgroup::TESTS);
    tests.extend(runtime::hooks::TESTS);
    tests.extend(runtime::mounts::TESTS);
    tests.extend(runtime::process::TESTS);
    tests.extend(runtime::attack::image::TESTS);
    tests.extend(runtime::attack::race::TESTS);
    tests.extend(runtime::attack::process::TESTS);
    tests.extend(runtime::attack::kernel::TESTS);
    tests
}

fn main() {
    let args: Vec<OsString> = std::env::args_os().collect();
    if args
        .first()
        .is_some_and(|program| program == "/sbin/docker-init")
    {
        std::process::exit(shoal_runtime::shim::init_main(&args[1..]));
    }
    if args.get(1).is_some_and(|verb| verb == "shim") {
        std::process::exit(shoal_runtime::shim::main(&args[2..]));
    }

    let words: Vec<&str> = args[1..].iter().filter_map(|arg| arg.to_str()).collect();
    if let ["bench", rest @ ..] = words.as_slice() {
        let count = rest.first().and_then(|count| count.parse().ok());
        return runtime::bench::run(count.unwrap_or(50));
    }

    let mut trials = Vec::new();
    for test in tests() {
        trials.extend(Backend::ALL.map(|backend| trial(test, backend)));
    }
    for test in BUILTIN_TESTS.concat() {
        trials.push(trial(test, Backend::Builtin));
    }

    let mut arguments = Arguments::from_args();
    // Some tests inspect or change the state of the whole process.
    arguments.test_threads = Some(1);
    libtest_mimic::run(&arguments, trials).exit();
}

/// Runs the test on a thread of its own, so that a test that hangs fails after a minute.
fn trial((name, test): Test, backend: Backend) -> Trial {
    Trial::test(format!("{}::{name}", backend.name()), move || {
        let (sender, passed) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            test(backend);
            sender.send(())
        });
        Ok(passed.recv_timeout(scaled_timeout(60))?)
    })
}
