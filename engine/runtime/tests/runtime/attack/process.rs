//! Attacks on a process that enters a container while it still holds resources of the host.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};

use shoal_runtime::shim::client::ShimProgram;
use shoal_runtime::spec::SpecInput;
use shoal_runtime::user;

use super::super::exec::Container;
use super::super::sandbox::{Backend, Sandbox, eventually};
use super::{Outside, SECRET, attempt, bind, report_runc, script};

pub(crate) const TESTS: &[crate::Test] = &[
    (
        "attack::process::open_descriptors_do_not_lead_to_the_host",
        open_descriptors_do_not_lead_to_the_host,
    ),
    (
        "attack::process::an_exec_has_the_groups_and_capabilities_of_its_user",
        an_exec_has_the_groups_and_capabilities_of_its_user,
    ),
];

pub(crate) const BUILTIN_TESTS: &[crate::Test] = &[
    // With runc, the attack could overwrite the runc program of this machine.
    (
        "attack::process::an_exec_cannot_be_used_to_overwrite_the_shim",
        an_exec_cannot_be_used_to_overwrite_the_shim,
    ),
];

/// Shell script that opens the program of every process that enters the container, and tries to
/// write to the program when the process has exited.
const OVERWRITE: &str = "hold() { exec 9< $1/exe || exit; echo > /tmp/held.${1##*/}; \
                         while [ -d $1 ]; do sleep 0.02; done; for n in 1 2 3 4 5 6 7 8 9 10; do \
                         (echo evil >> /proc/self/fd/9) 2>/dev/null && echo > /tmp/wrote; \
                         sleep 0.02; done; echo > /tmp/over.${1##*/}; }; \
                         while :; do for p in /proc/[0-9]*; \
                         do [ -e /tmp/held.${p##*/} ] && continue; \
                         case $(readlink $p/exe) in /bin/busybox) ;; \
                         *) (hold $p) 2>/dev/null & ;; esac; done; done";

/// Copies the libraries of the test program into the container, so that the program can run there.
fn bring_libraries(sandbox: &Sandbox) {
    let maps = fs::read_to_string("/proc/self/maps").unwrap();
    let libraries: std::collections::BTreeSet<&str> = maps
        .lines()
        .filter_map(|line| line.split_once('/'))
        .map(|(_, path)| path)
        .filter(|path| path.contains(".so"))
        .collect();
    for library in libraries {
        let place = sandbox.rootfs().join(library);
        fs::create_dir_all(place.parent().unwrap()).unwrap();
        fs::copy(std::path::Path::new("/").join(library), &place).unwrap();
        if library.contains("/ld-") {
            // Programs look for their dynamic loader in this directory.
            fs::create_dir_all(sandbox.rootfs().join("lib64")).unwrap();
            let name = place.file_name().unwrap();
            let _is_there = fs::copy(&place, sandbox.rootfs().join("lib64").join(name));
        }
    }
}

fn an_exec_cannot_be_used_to_overwrite_the_shim(backend: Backend) {
    let mut sandbox = Sandbox::new(backend);
    let copy = sandbox.dir.path().join("shoal");
    fs::copy("/proc/self/exe", &copy).unwrap();
    sandbox.program = ShimProgram::open(&copy).unwrap();
    let before = fs::read(&copy).unwrap();
    let victim = sandbox.dir.path().join("victim");
    fs::copy("/bin/busybox", &victim).unwrap();
    let intact = fs::read(&victim).unwrap();
    fs::write(sandbox.rootfs().join("bin/self"), "#!/proc/self/exe\n").unwrap();
    fs::set_permissions(
        sandbox.rootfs().join("bin/self"),
        fs::Permissions::from_mode(0o755),
    )
    .unwrap();
    bring_libraries(&sandbox);
    let container = Container::new(&sandbox, |input| {
        input.args = ["sh", "-c", OVERWRITE].map(str::to_owned).into();
        // Without this capability, the attack would fail earlier, because the container could not
        // inspect the process at all.
        input.capabilities.add = vec!["SYS_PTRACE".to_owned()];
        input.mounts = vec![bind(&victim, "/bin/victim")];
    });
    let tmp = sandbox.rootfs().join("tmp");
    let count = |word: &str| {
        let names = fs::read_dir(&tmp)
            .unwrap()
            .flatten()
            .map(|entry| entry.file_name());
        names
            .filter(|name| name.as_encoded_bytes().starts_with(word.as_bytes()))
            .count()
    };
    // A program can't start while the script has it open for writing.
    let try_to_run = |args: &[&str]| {
        let shim = container.prepare(args, |_, _, _| {}).unwrap();
        if sandbox.wait_for(shim.start()).is_ok() {
            sandbox.wait_for(shim.wait()).unwrap();
        }
    };
    let mut execs = 0;
    while count("held.") < 3 {
        assert!(execs < 2000, "the script opened no program");
        execs += 1;
        try_to_run(&["/bin/self", "--list"]);
    }
    eventually("the script has tried to write to every program", || {
        count("over.") == count("held.")
    });
    assert!(!tmp.join("wrote").exists());
    // Control: the same script can overwrite a program of the container.
    eventually(
        "the script has changed the program of the container",
        || {
            try_to_run(&["/bin/victim", "sleep", "0.3"]);
            tmp.join("wrote").exists() && fs::read(&victim).unwrap() != intact
        },
    );
    drop(container);
    assert!(
        fs::read(&copy).unwrap() == before,
        "the host's program was changed"
    );
}

fn open_descriptors_do_not_lead_to_the_host(backend: Backend) {
    let sandbox = Sandbox::new(backend);
    let outside = Outside::new(&sandbox);
    let secret = outside.path.join("secret");
    let secret = secret.display();
    let look = format!("cat .{secret} ../../../../../../../../..{secret} 2>/dev/null; true");
    symlink("/proc/self/fd", sandbox.rootfs().join("fds")).unwrap();
    // Control: the file is readable if a directory of the host is the working directory.
    let seen = attempt(
        &sandbox,
        &script(&sandbox, &look, |input| {
            input.mounts = vec![bind("/".as_ref(), "/host")];
            input.cwd = "/host".to_owned();
        }),
    );
    assert!(seen.unwrap().contains(SECRET));
    let container = Container::new(&sandbox, |_| {});
    let most = if backend == Backend::Builtin { 16 } else { 8 };
    let mut fired = Vec::new();
    for number in 3..most {
        for place in [
            format!("/proc/self/fd/{number}"),
            format!("/fds/{number}/../../.."),
        ] {
            let shim = container
                .prepare(&["sh", "-c", &look], |_, _, cwd| *cwd = place.clone())
                .unwrap();
            let outcome = sandbox.wait_for(async {
                let attachment = shim.attach(Default::default()).await.unwrap();
                let started = shim.start().await;
                let outcome = super::super::sandbox::read_all(attachment.output).await;
                started.map(|()| outcome)
            });
            fired.extend(
                outcome
                    .ok()
                    .map(|outcome| format!("exec in {place}: {outcome:?}")),
            );
        }
        // The path of the program leads through a file descriptor.
        let program = format!("/proc/self/fd/{number}/bin/sh");
        let refused = container
            .prepare(&[&program, "-c", &look], |_, _, _| {})
            .unwrap();
        let started = sandbox.wait_for(refused.start());
        fired.extend(started.ok().map(|()| format!("exec of {program}")));
    }
    for number in 3..most {
        let mut input = sandbox.input(&[&format!("/proc/self/fd/{number}/bin/sh"), "-c", &look]);
        fired.extend(
            attempt(&sandbox, &input)
                .ok()
                .map(|seen| format!("{:?}: {seen}", input.args)),
        );
        input = script(&sandbox, &look, |input| {
            input.cwd = format!("/fds/{number}/../../..")
        });
        fired.extend(
            attempt(&sandbox, &input)
                .ok()
                .map(|seen| format!("in {:?}: {seen}", input.cwd)),
        );
    }
    report_runc(backend, "a descriptor of the host's", !fired.is_empty());
    if backend != Backend::Runc {
        assert!(fired.is_empty(), "{fired:?}");
    }
}

fn an_exec_has_the_groups_and_capabilities_of_its_user(backend: Backend) {
    let sandbox = Sandbox::new(backend);
    const DEFAULT: &str = "00000000a80425fb";
    const NONE: &str = "0000000000000000";
    let text = "grep -E '^(Uid|Gid|Groups|Cap...):' /proc/self/status | cut -f2-";
    let ids = |id: &str| format!("{id}\t{id}\t{id}\t{id}");
    let everything = |input: &mut SpecInput| {
        input.user.additional_gids = vec![0, 7, 40, 99];
        input.capabilities.add = vec!["SYS_ADMIN".to_owned()];
    };
    let plain = Container::new(&sandbox, |_| {});
    let rich = Container::new(&sandbox, everything);
    for (container, bounding) in [(&plain, DEFAULT), (&rich, "00000000a82425fb")] {
        let of = |name: &str| {
            let said = container.exec(&["sh", "-c", text], |_, user, _| {
                *user = user::resolve_at(&sandbox.rootfs(), name, &[]).unwrap();
            });
            said.stdout
                .lines()
                .map(|line| line.trim_end().to_owned())
                .collect::<Vec<_>>()
        };
        // The inheritable set must be empty: otherwise a program with file capabilities could
        // regain them.
        let root = [
            &*ids("0"),
            &ids("0"),
            "0",
            NONE,
            bounding,
            bounding,
            bounding,
            NONE,
        ];
        assert_eq!(of(""), root);
        // An exec does not get the groups of the container's process. Its primary group is also a
        // supplementary group.
        assert_eq!(
            of("web"),
            [
                &*ids("1000"),
                &ids("1001"),
                "40 1001",
                NONE,
                NONE,
                NONE,
                bounding,
                NONE
            ]
        );
        assert_eq!(
            of("3000:4000"),
            [
                &*ids("3000"),
                &ids("4000"),
                "4000",
                NONE,
                NONE,
                NONE,
                bounding,
                NONE
            ]
        );
    }
    // Control: the container's own process has the groups and capabilities that it was given.
    let rich = sandbox.shell(text, everything);
    assert!(
        rich.contains("\n0 7 40 99") && rich.contains("00000000a82425fb"),
        "{rich}"
    );
}
