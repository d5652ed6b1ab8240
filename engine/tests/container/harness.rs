//! Test harness: runs the tests one after another, each on a new engine, and checks that a test
//! leaves nothing behind.

use std::collections::BTreeMap;
use std::future::Future;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::{Command, ExitCode};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use libtest_mimic::{Arguments, Failed, Trial};
use shoal_engine::container::{LogOptions, OutputKind, RemoveOptions, WaitCondition};
use shoal_engine::image::ImportRequest;
use shoal_engine::model::{
    ContainerConfig, ContainerInspect, CreateRequest, ExecCreate, ExecStart, HostConfig,
};
use shoal_engine::{Engine, EngineOptions};

use super::{
    attack, bench, builds, chaos, cluster, combinations, companion, connections, dockerfiles,
    fields, files, graphs, habits, hooks, life, limits, logging, mounts, neighbour, options, remap,
    restore, sessions, tunnel,
};

type Test = fn(Host) -> Pin<Box<dyn Future<Output = Host>>>;

/// Limit of open file descriptors when this program started, before an engine raised the limit.
pub(crate) static FIRST_LIMIT: std::sync::OnceLock<Option<u64>> = std::sync::OnceLock::new();

/// Returns a deadline of `seconds`, multiplied by the number in `SHOAL_TEST_PATIENCE`, which slow
/// machines set.
pub(crate) fn patience(seconds: u64) -> Duration {
    let factor = std::env::var("SHOAL_TEST_PATIENCE")
        .map_or(1, |factor| factor.parse().expect("a whole number"));
    Duration::from_secs(seconds * factor)
}

macro_rules! tests {
    ($($module:ident::$name:ident),* $(,)?) => {
        &[$((concat!(stringify!($module), "::", stringify!($name)), (|host| Box::pin($module::$name(host))) as Test)),*]
    };
}

const TESTS: &[(&str, Test)] = tests![
    life::runs_and_exits,
    life::a_missing_program_is_told_as_docker_does,
    life::stop_asks_and_then_kills,
    life::a_signal_during_the_exit_is_a_conflict,
    life::a_restart_gives_a_new_process,
    life::pause_freezes,
    life::auto_remove_leaves_nothing,
    life::names_are_unique_and_can_change,
    limits::memory_limit_kills,
    limits::limits_can_be_updated,
    limits::an_exec_enters_a_container_at_its_limit_of_processes,
    life::restart_policies_restart,
    life::a_policy_restarts_a_script_that_was_broken_for_a_while,
    mounts::mounts_are_there,
    mounts::a_policy_waits_for_a_volume_that_cannot_be_mounted,
    mounts::secrets_are_in_memory,
    mounts::own_files_outlast_a_reboot,
    life::force_removes_the_running,
    mounts::images_are_mounted,
    connections::links_lead_to_other_containers,
    limits::devices_of_vendors_are_given,
    hooks::a_hook_that_never_ends_holds_up_nobody,
    hooks::requests_during_a_start_see_its_result,
    hooks::an_ordinary_start_finishes_before_a_kill,
    life::parallel_starts,
    connections::networks_connect,
    connections::containers_keep_their_addresses,
    life::users_are_resolved,
    limits::descriptors_are_limited_as_the_daemon_began,
    life::a_failed_start_leaves_nothing,
    life::init_is_the_first_process,
    life::prune_takes_the_stopped,
    habits::others_are_known_by_id,
    habits::sidecars_lose_and_regain_the_network_with_its_owner,
    habits::a_sidecar_of_a_sidecar_shares_the_same_network,
    habits::the_log_since_the_start_has_the_first_line,
    habits::a_followed_log_ends_with_the_run,
    habits::a_restarted_container_is_never_seen_stopped,
    habits::overlapping_restarts_all_succeed,
    habits::containers_that_share_a_new_volume_fill_it_once,
    habits::a_prune_leaves_the_volumes_of_a_new_container,
    habits::localhost_has_no_ipv6_address_if_ipv6_is_off,
    habits::mounts_of_the_user_cover_the_defaults,
    habits::killed_helpers_are_told_at_once,
    habits::a_killed_health_check_keeps_its_output,
    habits::a_killed_health_check_leaves_no_process,
    habits::an_empty_subpath_gets_the_files_of_the_image,
    habits::a_share_that_is_away_fails_only_the_start,
    habits::a_container_can_serve_its_own_names,
    habits::prompts_are_in_the_log,
    habits::scripts_in_configs_can_be_run,
    habits::exporters_see_the_devices_of_the_host,
    habits::execs_enter_containers_with_cgroups_of_their_own,
    habits::a_background_child_may_write_after_its_exec_has_ended,
    habits::a_power_failure_loses_no_files_of_a_container,
    combinations::an_exec_has_the_ids_of_the_image_beside_a_mounted_passwd,
    combinations::a_tmpfs_covers_a_volume_but_no_file,
    combinations::a_volume_shows_what_the_host_mounts_in_it_later,
    combinations::a_slice_as_parent_has_the_limits_of_its_unit,
    combinations::an_exec_finds_its_user_outside_the_jail_of_the_first_process,
    combinations::a_sidecar_gets_the_network_settings_of_its_owner,
    combinations::a_link_on_a_network_may_come_before_its_target,
    combinations::a_route_of_the_container_outlasts_a_disconnect,
    combinations::a_new_daemon_removes_what_was_to_run_once,
    combinations::a_negative_quota_lifts_the_limit_of_cpus,
    combinations::a_network_is_listed_once_and_keeps_its_settings,
    combinations::the_log_of_health_checks_outlasts_a_restart,
    fields::every_field_is_heard,
    options::terminals_have_their_size_from_the_start,
    options::working_directories_are_made_in_read_only_roots,
    options::failed_starts_name_their_cause,
    options::edited_network_files_survive_a_change_of_networks,
    options::a_few_digits_of_its_id_name_a_network,
    options::namesakes_replace_no_link_and_no_network_by_id,
    options::two_containers_share_a_network_of_two_addresses,
    options::isolated_networks_do_not_reach_the_host,
    options::copied_users_belong_to_one_container,
    options::a_mounted_passwd_file_names_the_home,
    options::files_are_copied_before_the_first_start,
    options::shareable_memory_is_shared,
    options::binds_of_the_engines_folder_follow_its_mounts,
    options::cgroups_are_writable_on_request,
    options::tens_of_thousands_of_variables_are_set,
    options::names_of_any_bytes_are_copied,
    options::addresses_outside_of_the_subnet_are_refused,
    options::fixed_addresses_of_stopped_containers_are_taken_last,
    options::only_old_kernels_refuse_to_map_users,
    logging::packed_files_are_read,
    logging::a_tail_ends_where_the_log_ended,
    logging::services_get_what_logs_shows,
    logging::gelf_and_fluentd_get_the_containers_fields,
    logging::the_journal_gets_messages_and_fields,
    logging::a_service_that_is_not_there_fails_the_start,
    sessions::execs_read_the_specification_once,
    sessions::an_exec_shows_the_user_of_its_container,
    sessions::attach_before_the_start,
    sessions::detach_keys_leave_it_running,
    sessions::terminals,
    sessions::exec_attached_and_detached,
    sessions::exec_failures,
    sessions::slow_readers_lose_nothing,
    sessions::health_turns,
    sessions::logs_follow_until_the_end,
    sessions::logs_rotate,
    sessions::slow_followers_miss_no_line,
    sessions::stats_and_top,
    sessions::events_tell_the_story,
    sessions::inspect_has_dockers_shape,
    restore::running_containers_survive,
    restore::healthy_containers_stay_healthy,
    restore::ends_while_away_are_known,
    restore::an_end_that_cannot_be_recorded_is_not_lost,
    restore::half_made_containers_are_removed,
    restore::containers_that_were_away_keep_their_files,
    restore::policies_survive,
    restore::a_policy_waits_for_an_address_that_comes_late,
    restore::a_second_engine_is_refused,
    restore::a_lost_shim_is_noticed,
    restore::a_shim_that_does_not_answer_is_waited_for,
    restore::an_unrecorded_start_keeps_its_addresses,
    restore::the_pause_of_a_commit_ends_with_its_daemon,
    restore::a_stopped_container_stays_stopped,
    restore::a_removal_that_was_begun_is_finished,
    restore::an_interrupted_removal_still_includes_the_volumes,
    files::archives_go_in_and_out,
    files::replaced_sources_of_mounts_do_not_hinder_copies,
    files::special_files_are_packed_and_not_opened,
    files::a_racing_container_never_leads_outside,
    files::links_that_stand_still_stay_inside,
    files::a_start_waits_for_who_looks_at_its_files,
    files::the_same_files_may_be_copied_twice_at_once,
    files::a_removal_waits_for_a_copy,
    files::a_commit_during_a_removal_is_complete_or_refused,
    files::a_commit_is_an_image_of_what_changed,
    files::a_copy_to_shared_memory_stays_off_the_disk,
    files::an_export_has_the_root_alone,
    attack::a_volume_at_the_end_of_a_link_has_nothing_of_the_host,
    attack::a_volume_that_is_filled_lends_no_hand,
    attack::other_users_of_the_host_reach_nothing,
    attack::helpers_of_an_image_are_never_run,
    attack::no_socket_of_the_engine_is_reached,
    attack::what_climbs_injects_or_overflows_does_not_start,
    remap::root_is_nobody_on_the_host,
    remap::files_on_disk_have_mapped_owners,
    remap::archives_have_the_containers_owners,
    remap::the_hosts_namespaces_need_the_hosts_users,
    remap::namespaces_are_shared_and_survive,
    neighbour::ports_lead_in_over_version_6,
    neighbour::ports_wait_for_the_first_network,
    neighbour::what_is_published_on_loopback_is_for_this_host_alone,
    companion::names_resolve_without_the_daemon,
    companion::a_new_name_server_on_ipv6_is_asked_at_once,
    companion::published_ports_have_sockets,
    companion::published_ports_follow_the_default_route,
    companion::several_networks_keep_the_default_address_of_ports,
    companion::ports_are_published_after_leaving_none,
    companion::separated_neighbours_reach_published_ports,
    companion::a_killed_companion_comes_back,
    companion::an_unreachable_companion_is_replaced,
    companion::a_newer_companion_takes_over,
    companion::a_range_of_ports_is_published,
    neighbour::a_killed_daemon_leaves_its_subnet_to_others,
    cluster::tables_follow_the_state,
    cluster::names_lead_to_services_and_neighbours,
    cluster::a_lost_place_is_known_and_left,
    tunnel::the_fallback_talks_to_wireguard_go,
    tunnel::the_fallback_outlasts_daemons_companions_and_keys,
    tunnel::the_kernels_wireguard_talks_to_the_fallback,
    builds::steps_leave_only_their_own_files,
    builds::all_output_of_steps_arrives,
    builds::processes_of_a_step_end_together,
    builds::failures_of_steps_have_reasons,
    builds::many_steps_run_at_once,
    builds::a_step_can_change_a_build_context,
    builds::sockets_lead_to_the_client,
    builds::steps_have_mapped_users,
    builds::a_killed_daemon_leaves_no_step,
    dockerfiles::a_dockerfile_becomes_files,
    dockerfiles::the_next_step_gets_the_same_private_cache_mount,
    dockerfiles::linked_files_leave_existing_folders_alone,
    dockerfiles::a_step_without_new_files_still_renews_the_later_ones,
    dockerfiles::a_cache_mount_is_emptied_before_its_first_use,
    dockerfiles::later_steps_see_the_exact_times_of_files,
    graphs::results_stay_until_they_are_deleted,
    chaos::killed_again_and_again,
    bench::run_and_remove,
];

/// An engine with its options and folders, on which one test runs.
pub(crate) struct Host {
    pub(crate) engine: Engine,
    pub(crate) options: EngineOptions,
    pub(crate) folder: tempfile::TempDir,
}

pub(crate) fn options(folder: &Path, cgroup_parent: String) -> EngineOptions {
    EngineOptions {
        data_root: folder.join("data"),
        exec_root: folder.join("run"),
        cgroup_parent,
        ..EngineOptions::default()
    }
}

impl Host {
    pub(crate) async fn open() -> Self {
        let folder = tempfile::Builder::new()
            .prefix("shoal-container-")
            .tempdir()
            .expect("a folder");
        let options = options(folder.path(), format!("/shoal-test-{}", std::process::id()));
        let engine = Engine::open(options.clone())
            .await
            .expect("the engine opens");
        let request = ImportRequest {
            repository: "bb".to_owned(),
            ..ImportRequest::default()
        };
        let tar = Bytes::from(busybox());
        let source = futures::stream::iter([Ok(tar)]).boxed();
        engine
            .images()
            .import(source, request)
            .await
            .expect("the image is imported");
        Self {
            engine,
            options,
            folder,
        }
    }

    /// Shuts the engine down and opens it again, as a restart of the daemon does.
    pub(crate) async fn reopen(mut self) -> Self {
        self.engine.shutdown().await;
        self.engine = Engine::open(self.options.clone())
            .await
            .expect("the engine opens again");
        self
    }

    pub(crate) async fn create(
        &self,
        name: &str,
        command: &[&str],
        host_config: HostConfig,
    ) -> String {
        let name = (!name.is_empty()).then(|| name.to_owned());
        let request = request(command, host_config);
        self.engine
            .containers()
            .create(name, request)
            .await
            .expect("created")
            .id
    }

    pub(crate) async fn start(&self, name: &str, command: &[&str]) -> String {
        let id = self.create(name, command, HostConfig::default()).await;
        self.engine.containers().start(&id).await.expect("started");
        id
    }

    /// Runs a container until it exits. Returns the exit status and the output.
    pub(crate) async fn run(&self, command: &[&str], host_config: HostConfig) -> (i64, String) {
        let id = self.create("", command, host_config).await;
        let ended = self
            .engine
            .containers()
            .begin_wait(&id, WaitCondition::NextExit)
            .expect("exists");
        self.engine.containers().start(&id).await.expect("started");
        let code = ended.await.status_code;
        (code, self.output(&id).await)
    }

    pub(crate) async fn output(&self, id: &str) -> String {
        self.output_of(id, None).await
    }

    pub(crate) async fn output_of(&self, id: &str, only: Option<OutputKind>) -> String {
        let frames: Vec<_> = self
            .engine
            .containers()
            .logs(id, LogOptions::default())
            .await
            .expect("logs")
            .collect()
            .await;
        let mut text = String::new();
        for frame in frames {
            let frame = frame.expect("a frame");
            if only.is_none_or(|only| only == frame.output) {
                text.push_str(std::str::from_utf8(&frame.data).expect("text"));
            }
        }
        text
    }

    /// Runs a shell command in a container with an exec. Returns its output.
    pub(crate) async fn exec(&self, id: &str, script: &str) -> String {
        let exec = ExecCreate {
            cmd: Some(["sh", "-c", script].map(str::to_owned).into()),
            attach_stdout: true,
            attach_stderr: true,
            ..ExecCreate::default()
        };
        let exec = self
            .engine
            .containers()
            .exec_create(id, exec)
            .await
            .expect("an exec");
        let streams = self
            .engine
            .containers()
            .exec_start(&exec, ExecStart::default())
            .await
            .expect("it starts");
        super::checks::read_all(streams.expect("attached").output).await
    }

    pub(crate) async fn inspect(&self, id: &str) -> ContainerInspect {
        self.engine
            .containers()
            .inspect(id, false)
            .await
            .expect("exists")
    }

    pub(crate) async fn status(&self, id: &str) -> String {
        self.inspect(id).await.state.status
    }

    /// Waits until `reached` returns true. Panics after 20 seconds, times the patience.
    pub(crate) async fn until<F: AsyncFnMut() -> bool>(&self, what: &str, mut reached: F) {
        let deadline = tokio::time::Instant::now() + patience(20);
        while !reached().await {
            assert!(tokio::time::Instant::now() < deadline, "never: {what}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    pub(crate) async fn until_status(&self, id: &str, status: &str) {
        self.until(&format!("{id} is {status}"), async || {
            self.status(id).await == status
        })
        .await;
        // The status changes before the resources of the run are released.
        if status == "exited" {
            self.settle().await;
        }
    }

    pub(crate) async fn until_output(&self, id: &str, text: &str) {
        let has_written = async || self.output(id).await.contains(text);
        self.until(&format!("{id} writes {text:?}"), has_written)
            .await;
    }

    /// Returns the path on the host of a file in a running container.
    pub(crate) async fn path_in(&self, id: &str, path: &str) -> PathBuf {
        let pid = self.inspect(id).await.state.pid;
        PathBuf::from(format!("/proc/{pid}/root{path}"))
    }

    /// Waits for the engine's background work, as long as [`Self::until`] does.
    pub(crate) async fn settle(&self) {
        let settled = tokio::time::timeout(patience(20), self.engine.settled()).await;
        settled.expect("the background work ends");
    }

    /// Returns the paths that the parent cgroup of all containers can have: in each hierarchy of
    /// cgroup v1, or in the one of v2.
    fn parent_cgroups(&self) -> Vec<PathBuf> {
        let parent = self.options.cgroup_parent.trim_start_matches('/');
        let root = PathBuf::from("/sys/fs/cgroup");
        let hierarchies = std::fs::read_dir(&root).expect("cgroups").flatten();
        hierarchies
            .map(|hierarchy| hierarchy.path())
            .chain([root])
            .map(|hierarchy| hierarchy.join(parent))
            .collect()
    }

    pub(crate) fn cgroup_left(&self) -> Vec<PathBuf> {
        let mut left = Vec::new();
        for folder in self.parent_cgroups() {
            left.extend(
                std::fs::read_dir(folder)
                    .into_iter()
                    .flatten()
                    .flatten()
                    .map(|entry| entry.path())
                    .filter(|path| path.is_dir()),
            );
        }
        left
    }
}

/// Returns a `HostConfig` with the given changes.
pub(crate) fn host_config(change: impl FnOnce(&mut HostConfig)) -> HostConfig {
    let mut host = HostConfig::default();
    change(&mut host);
    host
}

pub(crate) fn request(command: &[&str], host_config: HostConfig) -> CreateRequest {
    let mut host_config = host_config;
    if host_config.network_mode.is_empty() {
        host_config.network_mode = "none".to_owned();
    }
    CreateRequest {
        config: ContainerConfig {
            image: "bb".to_owned(),
            cmd: Some(command.iter().map(|word| (*word).to_owned()).collect()),
            ..ContainerConfig::default()
        },
        host_config,
        ..CreateRequest::default()
    }
}

/// Returns a tar archive of a root file system that contains busybox with links for common
/// commands.
pub(crate) fn busybox() -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    let mut add = |path: &str, mode: u32, data: &[u8]| {
        let mut header = tar::Header::new_gnu();
        header.set_size(data.len() as u64);
        header.set_mode(mode);
        header.set_cksum();
        archive.append_data(&mut header, path, data).expect("added");
    };
    add(
        "bin/busybox",
        0o755,
        &std::fs::read("/bin/busybox").expect("busybox is installed"),
    );
    add(
        "etc/passwd",
        0o644,
        b"root:x:0:0:root:/root:/bin/sh\nann:x:1000:1000:Ann:/home/ann:/bin/sh\n",
    );
    add(
        "etc/group",
        0o644,
        b"root:x:0:\nann:x:1000:\nwheel:x:10:ann\n",
    );
    add("srv/content", 0o644, b"from the image\n");
    for name in [
        "sh", "cat", "echo", "sleep", "true", "false", "id", "ls", "env", "dd", "kill", "mount",
        "hostname", "ping", "wget", "nc", "stty", "head", "tail", "grep", "wc", "seq", "touch",
        "stat", "trap", "httpd", "ip", "date", "mkdir", "rm",
    ] {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Symlink);
        header.set_size(0);
        header.set_mode(0o777);
        archive
            .append_link(&mut header, format!("bin/{name}"), "busybox")
            .expect("added");
    }
    for folder in ["tmp", "proc", "sys", "dev", "root", "run", "home/ann"] {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Directory);
        header.set_size(0);
        header.set_mode(if folder == "tmp" { 0o1777 } else { 0o755 });
        header.set_cksum();
        archive
            .append_data(&mut header, folder, &[][..])
            .expect("added");
    }
    archive.into_inner().expect("written")
}

/// Runs the tests that the command line selects.
pub(crate) fn run() -> ExitCode {
    let mut arguments = Arguments::from_args();
    // The tests of one process share its namespaces and its cgroup.
    arguments.test_threads = Some(1);
    if !arguments.list && std::env::var_os("SHOAL_TEST_NAMESPACE").is_none() {
        return enter_namespace();
    }
    if let Ok(level) = std::env::var("SHOAL_TEST_LOG") {
        let spans = tracing_subscriber::fmt::format::FmtSpan::CLOSE;
        let _set_before = tracing_subscriber::fmt()
            .with_span_events(spans)
            .with_ansi(false)
            .with_env_filter(level)
            .with_writer(std::io::stderr)
            .try_init();
    }
    FIRST_LIMIT
        .get_or_init(|| rustix::process::getrlimit(rustix::process::Resource::Nofile).current);

    let trials = TESTS.iter().map(|&(name, test)| trial(name, test));
    libtest_mimic::run(&arguments, trials.collect()).exit_code()
}

fn trial(name: &str, test: Test) -> Trial {
    Trial::test(name, move || {
        std::panic::catch_unwind(|| one(test)).map_err(|_| {
            end_what_is_left();
            Failed::without_message()
        })
    })
}

/// Runs this program again in a new network and mount namespace.
#[expect(
    clippy::disallowed_methods,
    reason = "executes this program again in new namespaces"
)]
fn enter_namespace() -> ExitCode {
    let program = std::env::current_exe().expect("this program");
    let error = Command::new("unshare")
        .args(["--net", "--mount", "--propagation", "private", "--"])
        .arg(program)
        .args(std::env::args_os().skip(1))
        .env("SHOAL_TEST_NAMESPACE", "1")
        .exec();
    println!("cannot create namespaces: {error}");
    ExitCode::FAILURE
}

/// Kills the processes of a failed test's containers, so that they do not disturb the next test.
fn end_what_is_left() {
    let parent = format!("/shoal-test-{}", std::process::id());
    if let Ok(cgroup) = shoal_engine::cgroup::Cgroup::open(&parent) {
        cgroup.signal_all(9);
        let _busy = cgroup.remove();
    }
}

fn one(test: Test) {
    neighbour::ip("link set lo up");
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    runtime.block_on(async {
        let before = links();
        let host = Host::open().await;
        let host = tokio::time::timeout(patience(90), test(host))
            .await
            .expect("the test took too long");
        leave_nothing(host, &before).await;
    });
    runtime.shutdown_timeout(Duration::from_secs(5));
}

fn links() -> Vec<String> {
    let text = std::fs::read_to_string("/proc/self/net/dev").expect("links");
    text.lines()
        .filter_map(|line| line.split_once(':'))
        .map(|(name, _)| name.trim().to_owned())
        .collect()
}

/// Removes all containers, and checks that none of their folders, mounts, cgroups and network
/// interfaces are left.
async fn leave_nothing(host: Host, links_before: &[String]) {
    host.settle().await;
    let containers = host.engine.containers();
    let all = shoal_engine::container::ListOptions {
        all: true,
        ..Default::default()
    };
    for summary in containers.list(all.clone()).await.expect("list") {
        let options = RemoveOptions {
            force: true,
            volumes: true,
            link: false,
        };
        containers
            .remove(&summary.id, options)
            .await
            .expect("removed");
    }
    host.settle().await;

    // Shims and the steps of builds clean up on their own.
    let deadline = tokio::time::Instant::now() + patience(5);
    let mut left = leftovers(&host);
    while !left.is_empty() && tokio::time::Instant::now() <= deadline {
        tokio::time::sleep(Duration::from_millis(20)).await;
        left = leftovers(&host);
    }
    assert!(left.is_empty(), "left behind: {left:#?}");

    host.engine.shutdown().await;
    host.engine
        .networks()
        .controller()
        .purge()
        .await
        .expect("networks are purged");
    for cgroup in host.parent_cgroups() {
        let _missing = std::fs::remove_dir(cgroup);
    }
    let after: Vec<_> = links()
        .into_iter()
        .filter(|link| !links_before.contains(link))
        .collect();
    assert!(
        after.is_empty(),
        "network interfaces left behind: {after:?}"
    );
}

/// Returns the folders, mounts and cgroups of containers, by their kind.
fn leftovers(host: &Host) -> BTreeMap<&'static str, Vec<String>> {
    let mut left = BTreeMap::new();
    for folder in ["shim", "exec", "netns", "files"] {
        let entries = std::fs::read_dir(host.options.exec_root.join(folder))
            .into_iter()
            .flatten()
            .flatten();
        let names: Vec<_> = entries
            .map(|entry| entry.path().display().to_string())
            .collect();
        if !names.is_empty() {
            left.insert(folder, names);
        }
    }
    for folder in ["containers", "image/snapshots"] {
        let entries = std::fs::read_dir(host.options.data_root.join(folder))
            .into_iter()
            .flatten()
            .flatten();
        let names: Vec<_> = entries
            .map(|entry| entry.path())
            .filter(|path| path.file_name().is_some_and(|name| name.len() >= 64))
            .map(|path| path.display().to_string())
            .collect();
        if !names.is_empty() {
            left.insert(folder, names);
        }
    }
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").expect("mounts");
    let folder = host.folder.path().to_string_lossy().into_owned();
    let mounts: Vec<_> = mounts
        .lines()
        .filter(|line| line.contains(&folder))
        .map(str::to_owned)
        .collect();
    if mounts.iter().any(|line| !line.contains("/netns")) {
        left.insert("mounts", mounts);
    }
    let cgroups: Vec<_> = host
        .cgroup_left()
        .iter()
        .map(|path| path.display().to_string())
        .collect();
    if !cgroups.is_empty() {
        left.insert("cgroups", cgroups);
    }
    left
}
