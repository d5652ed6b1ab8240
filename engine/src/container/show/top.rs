//! Lists a container's processes for `docker top`. The data comes from `/proc` and is formatted in
//! the columns of `ps`. Neither the host's nor the container's `ps` program runs.

use std::collections::BTreeMap;

use shoal_proto::error::Failure;

use shoal_model::Top;

/// Clock ticks per second in `/proc`. The kernel uses 100 for all user space interfaces.
const HERTZ: u64 = 100;

/// Data of one process from `/proc/<pid>`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Process {
    pub pid: u32,
    /// Id of the thread that the data describes. For a whole process, it is the process id.
    pub tid: u32,
    /// Process id of the parent.
    pub ppid: u32,
    /// Process group id.
    pub pgid: u32,
    /// Session id.
    pub sid: u32,
    /// State letter and modifiers, such as `Ss`.
    pub state: String,
    /// Controlling terminal, such as `pts/0`; `?` if there is none.
    pub tty: String,
    /// Effective user id.
    pub uid: u32,
    /// Effective group id.
    pub gid: u32,
    /// Processor time in clock ticks.
    pub ticks: u64,
    /// Start time in clock ticks after boot.
    pub start_ticks: u64,
    pub nice: i64,
    /// Number of threads.
    pub threads: u64,
    /// Virtual memory size in KiB.
    pub vsz_kib: u64,
    /// Resident memory size in KiB.
    pub rss_kib: u64,
    /// Command name, without arguments.
    pub comm: String,
    /// Command line; `[comm]` for a process without one.
    pub args: String,
}

/// Data of the host, which is read once for all processes.
#[derive(Debug, Clone, Default)]
pub struct Host {
    /// Current time in seconds since the epoch.
    pub now: i64,
    /// Boot time in seconds since the epoch.
    pub boot: i64,
    /// Total memory in KiB.
    pub memory_kib: u64,
    /// User names by uid.
    pub users: BTreeMap<u32, String>,
    /// Group names by gid.
    pub groups: BTreeMap<u32, String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Column {
    User,
    UserNumber,
    Group,
    GroupNumber,
    Pid,
    Tid,
    Ppid,
    Pgid,
    Sid,
    CpuInteger,
    CpuPercent,
    MemoryPercent,
    Vsz,
    Rss,
    Tty,
    State,
    StartedAt,
    StartedAtBsd,
    Time,
    TimeBsd,
    Elapsed,
    ElapsedSeconds,
    TimeSeconds,
    StartedAtFull,
    Nice,
    Threads,
    Comm,
    Args,
}

const FULL: &[(&str, Column)] = &[
    ("UID", Column::User),
    ("PID", Column::Pid),
    ("PPID", Column::Ppid),
    ("C", Column::CpuInteger),
    ("STIME", Column::StartedAt),
    ("TTY", Column::Tty),
    ("TIME", Column::Time),
    ("CMD", Column::Args),
];
const BSD: &[(&str, Column)] = &[
    ("USER", Column::User),
    ("PID", Column::Pid),
    ("%CPU", Column::CpuPercent),
    ("%MEM", Column::MemoryPercent),
    ("VSZ", Column::Vsz),
    ("RSS", Column::Rss),
    ("TTY", Column::Tty),
    ("STAT", Column::State),
    ("START", Column::StartedAtBsd),
    ("TIME", Column::TimeBsd),
    ("COMMAND", Column::Args),
];
const SHORT_BSD: &[(&str, Column)] = &[
    ("PID", Column::Pid),
    ("TTY", Column::Tty),
    ("STAT", Column::State),
    ("TIME", Column::TimeBsd),
    ("COMMAND", Column::Args),
];
const SHORT: &[(&str, Column)] = &[
    ("PID", Column::Pid),
    ("TTY", Column::Tty),
    ("TIME", Column::Time),
    ("CMD", Column::Comm),
];
/// Column names for `ps -o`, with their default titles.
const NAMED: &[(&[&str], &str, Column)] = &[
    (&["user", "euser", "uname"], "USER", Column::User),
    (&["uid", "euid"], "UID", Column::UserNumber),
    (&["group", "egroup"], "GROUP", Column::Group),
    (&["gid", "egid"], "GID", Column::GroupNumber),
    (&["pid", "tgid"], "PID", Column::Pid),
    (&["tid"], "TID", Column::Tid),
    (&["lwp"], "LWP", Column::Tid),
    (&["spid"], "SPID", Column::Tid),
    (&["ppid"], "PPID", Column::Ppid),
    (&["pgid", "pgrp"], "PGID", Column::Pgid),
    (&["sid", "sess", "session"], "SID", Column::Sid),
    (&["c"], "C", Column::CpuInteger),
    (&["%cpu", "pcpu"], "%CPU", Column::CpuPercent),
    (&["%mem", "pmem"], "%MEM", Column::MemoryPercent),
    (&["vsz", "vsize"], "VSZ", Column::Vsz),
    (&["rss", "rssize", "rsz"], "RSS", Column::Rss),
    (&["tty", "tt", "tname"], "TT", Column::Tty),
    (&["stat"], "STAT", Column::State),
    (&["state", "s"], "S", Column::State),
    (
        &["stime", "start_time", "start", "bsdstart"],
        "STIME",
        Column::StartedAt,
    ),
    (&["time", "cputime"], "TIME", Column::Time),
    (&["bsdtime"], "TIME", Column::TimeBsd),
    (&["etime"], "ELAPSED", Column::Elapsed),
    (&["etimes"], "ELAPSED", Column::ElapsedSeconds),
    (&["times", "cputimes"], "TIME", Column::TimeSeconds),
    (&["lstart"], "STARTED", Column::StartedAtFull),
    (&["ni", "nice"], "NI", Column::Nice),
    (&["nlwp", "thcount"], "NLWP", Column::Threads),
    (&["comm", "ucmd", "ucomm"], "COMMAND", Column::Comm),
    (&["cmd"], "CMD", Column::Args),
    (&["args", "command"], "COMMAND", Column::Args),
];

/// What the arguments of `ps` ask for.
#[derive(Debug)]
pub struct Listing {
    columns: Vec<(String, Column)>,
    /// Whether each thread has a row.
    has_threads: bool,
}

impl Listing {
    /// Parses arguments of `ps`, such as `-ef`, `aux` or `-o pid,args`. An empty string selects `-ef`.
    ///
    /// # Errors
    /// An argument or column is not supported.
    pub fn parse(ps_args: &str) -> Result<Self, Failure> {
        let mut chosen: Vec<(String, Column)> = Vec::new();
        let mut format = if ps_args.trim().is_empty() {
            FULL
        } else {
            SHORT
        };
        let mut threads = None;
        let mut words = ps_args.split_whitespace();
        while let Some(word) = words.next() {
            if let Some(names) = word.strip_prefix("--format=") {
                chosen.extend(named(names)?);
                continue;
            }
            let has_dash = word.starts_with('-');
            let letters = word.trim_start_matches('-');
            let own_columns = letters.split_once('o').filter(|_| !word.starts_with("--"));
            let flags = own_columns.map_or(letters, |(flags, _)| flags);
            let thread_flags: &[char] = if has_dash { &['L', 'T'] } else { &['H'] };
            threads = threads.or(flags.chars().find(|flag| thread_flags.contains(flag)));

            if let Some((_, names)) = own_columns {
                let names = if names.is_empty() {
                    words.next().unwrap_or_default()
                } else {
                    names
                };
                chosen.extend(named(names)?);
            } else if letters.contains('u') && (!has_dash || word.starts_with("-aux")) {
                format = BSD;
            } else if has_dash && letters.contains(['f', 'F']) {
                format = FULL;
            } else if !letters.chars().all(|letter| "aAefFwxLTHj".contains(letter)) {
                return Err(Failure::invalid(format!(
                    "ps: unsupported option {word}: use -ef, aux, or -o with a list of columns"
                )));
            } else if format == SHORT && (!has_dash || letters.contains('x')) {
                format = SHORT_BSD;
            }
        }

        if chosen.is_empty() {
            chosen = fixed(format);
            add_thread_columns(&mut chosen, threads);
        }
        // As in dockerd, the process id must be among the columns. dockerd needs it to select the
        // container's processes from the output of `ps`.
        if !chosen.iter().any(|(_, column)| *column == Column::Pid) {
            return Err(Failure::invalid("Couldn't find PID field in ps output"));
        }

        Ok(Self {
            columns: chosen,
            has_threads: threads.is_some(),
        })
    }

    /// Reads the rows of a process; none if it has exited. Blocks.
    pub fn read(&self, pid: u32) -> Vec<Process> {
        if !self.has_threads {
            return Vec::from_iter(read_process(pid, &format!("/proc/{pid}")));
        }
        let threads = std::fs::read_dir(format!("/proc/{pid}/task"))
            .into_iter()
            .flatten();
        threads
            .filter_map(|thread| read_process(pid, thread.ok()?.path().to_str()?))
            .collect()
    }

    pub fn table(&self, host: &Host, processes: &[Process]) -> Top {
        let row = |process| {
            let cells = self
                .columns
                .iter()
                .map(|(_, column)| cell(*column, host, process));
            cells.collect()
        };
        Top {
            titles: self.columns.iter().map(|(head, _)| head.clone()).collect(),
            processes: processes.iter().map(row).collect(),
        }
    }
}

/// Adds the columns that the option `-L` or `-T` adds to a fixed format.
fn add_thread_columns(columns: &mut Vec<(String, Column)>, option: Option<char>) {
    let mut add = |title: &str, column, after: &[Column]| {
        if let Some(index) = columns.iter().rposition(|(_, known)| after.contains(known)) {
            columns.insert(index + 1, (title.to_owned(), column));
        }
    };
    match option {
        Some('L') => {
            add("LWP", Column::Tid, &[Column::Pid, Column::Ppid]);
            add(
                "NLWP",
                Column::Threads,
                &[Column::CpuInteger, Column::CpuPercent],
            );
        }
        Some('T') => add("SPID", Column::Tid, &[Column::Pid]),
        _ => {}
    }
}

fn fixed(columns: &[(&str, Column)]) -> Vec<(String, Column)> {
    columns
        .iter()
        .map(|(head, column)| ((*head).to_owned(), *column))
        .collect()
}

fn named(names: &str) -> Result<Vec<(String, Column)>, Failure> {
    let find = |entry: &str| {
        let (name, head) = entry
            .split_once('=')
            .map_or((entry, None), |(name, head)| (name, Some(head)));
        // The client lays out the table, so a width as in `user:20` has no effect.
        let name = name.split(':').next().unwrap_or(name);
        let known = NAMED.iter().find(|(known, ..)| known.contains(&name));
        known
            .map(|(_, default, column)| (head.unwrap_or(default).to_owned(), *column))
            .ok_or_else(|| {
                let offered = Vec::from_iter(
                    NAMED
                        .iter()
                        .filter_map(|(names, ..)| names.first().copied()),
                );
                Failure::invalid(format!(
                    "ps: unknown user-defined format specifier \"{name}\": use {}",
                    offered.join(", ")
                ))
            })
    };

    names
        .split(',')
        .filter(|name| !name.is_empty())
        .map(find)
        .collect()
}

fn cell(column: Column, host: &Host, process: &Process) -> String {
    let name = |names: &BTreeMap<u32, String>, id: u32| {
        names.get(&id).cloned().unwrap_or_else(|| id.to_string())
    };
    let seconds = process.ticks / HERTZ;
    let started = host.boot + i64::try_from(process.start_ticks / HERTZ).unwrap_or(0);
    let alive = u64::try_from(host.now - started).unwrap_or(0).max(1);
    // CPU usage in thousandths, the precision with which `ps` computes.
    let cpu = process.ticks * 1000 / HERTZ / alive;
    match column {
        Column::User => name(&host.users, process.uid),
        Column::UserNumber => process.uid.to_string(),
        Column::Group => name(&host.groups, process.gid),
        Column::GroupNumber => process.gid.to_string(),
        Column::Pid => process.pid.to_string(),
        Column::Tid => process.tid.to_string(),
        Column::Ppid => process.ppid.to_string(),
        Column::Pgid => process.pgid.to_string(),
        Column::Sid => process.sid.to_string(),
        Column::CpuInteger => (cpu / 10).min(99).to_string(),
        Column::CpuPercent => format!("{}.{}", cpu / 10, cpu % 10),
        Column::MemoryPercent => {
            let share = (process.rss_kib * 1000)
                .checked_div(host.memory_kib)
                .unwrap_or(0);
            format!("{}.{}", share / 10, share % 10)
        }
        Column::Vsz => process.vsz_kib.to_string(),
        Column::Rss => process.rss_kib.to_string(),
        Column::Tty => process.tty.clone(),
        Column::State => process.state.clone(),
        Column::StartedAt | Column::StartedAtBsd => clock(started, host.now),
        Column::Time => format!(
            "{:02}:{:02}:{:02}",
            seconds / 3600,
            seconds / 60 % 60,
            seconds % 60
        ),
        Column::TimeBsd => format!("{}:{:02}", seconds / 60, seconds % 60),
        Column::Elapsed => elapsed(alive),
        Column::ElapsedSeconds => alive.to_string(),
        Column::TimeSeconds => seconds.to_string(),
        Column::StartedAtFull => formatted(started, "%a %b %e %H:%M:%S %Y"),
        Column::Nice => process.nice.to_string(),
        Column::Threads => process.threads.to_string(),
        Column::Comm => process.comm.clone(),
        Column::Args => process.args.clone(),
    }
}

/// Formats a start time as `14:05` if it is less than a day ago, otherwise as `Nov24`. The time
/// zone is UTC, as the daemon does not know the client's time zone.
fn clock(started: i64, now: i64) -> String {
    let form = if now - started < 86_400 {
        "%H:%M"
    } else {
        "%b%d"
    };
    formatted(started, form)
}

fn formatted(second: i64, form: &str) -> String {
    let instant = jiff::Timestamp::from_second(second);
    instant.map_or_else(
        |_| "?".to_owned(),
        |instant| instant.strftime(form).to_string(),
    )
}

fn elapsed(seconds: u64) -> String {
    let days = seconds / 86_400;
    let hours = seconds / 3600 % 24;
    let minutes = seconds / 60 % 60;
    match (days, hours) {
        (0, 0) => format!("{minutes:02}:{:02}", seconds % 60),
        (0, hours) => format!("{hours:02}:{minutes:02}:{:02}", seconds % 60),
        (days, hours) => format!("{days}-{hours:02}:{minutes:02}:{:02}", seconds % 60),
    }
}

/// Reads the host's data. Blocks.
pub fn read_host(now: i64) -> Host {
    let number = |text: &str| {
        text.split_whitespace()
            .next()
            .and_then(|word| word.parse::<u64>().ok())
            .unwrap_or(0)
    };

    let meminfo = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let memory_kib = meminfo
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))
        .map_or(0, number);

    let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let boot = stat
        .lines()
        .find_map(|line| line.strip_prefix("btime "))
        .map_or(0, number);

    Host {
        now,
        boot: i64::try_from(boot).unwrap_or(0),
        memory_kib,
        users: names("/etc/passwd"),
        groups: names("/etc/group"),
    }
}

fn names(path: &str) -> BTreeMap<u32, String> {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    text.lines()
        .filter_map(|line| {
            let mut fields = line.split(':');
            let name = fields.next()?;
            Some((fields.nth(1)?.parse().ok()?, name.to_owned()))
        })
        .collect()
}

/// Reads a process or one of its threads from its folder in `/proc`; `None` if it has exited. Blocks.
fn read_process(pid: u32, folder: &str) -> Option<Process> {
    let read = |name: &str| std::fs::read(format!("{folder}/{name}")).ok();
    let stat = String::from_utf8_lossy(&read("stat")?).into_owned();
    let status = String::from_utf8_lossy(&read("status")?).into_owned();
    let cmdline = read("cmdline").unwrap_or_default();
    parse(pid, &stat, &status, &cmdline)
}

fn parse(pid: u32, stat: &str, status: &str, cmdline: &[u8]) -> Option<Process> {
    // The program's name is in parentheses and may itself contain parentheses.
    let open = stat.find('(')?;
    let close = stat.rfind(')')?;
    let comm = stat.get(open + 1..close)?.to_owned();
    let fields: Vec<&str> = stat.get(close + 1..)?.split_whitespace().collect();
    // `number` is the number of a field in proc_pid_stat(5). `fields` begins with field 3.
    let field = |number: usize| fields.get(number - 3).copied().unwrap_or("0");
    let number = |index: usize| field(index).parse::<u64>().unwrap_or(0);
    let id = |index: usize| field(index).parse::<u32>().unwrap_or(0);
    let owner = |key: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(key))?;
        line.split_whitespace().nth(1)?.parse::<u32>().ok()
    };

    let words: Vec<_> = cmdline
        .split(|byte| *byte == 0)
        .map(String::from_utf8_lossy)
        .collect();

    let line = words.join(" ").trim_end().to_owned();
    let mut state = field(3).to_owned();
    let nice = field(19).parse::<i64>().unwrap_or(0);
    let session = id(6);
    let group = id(5);
    let foreground = field(8);
    state.push_str(if nice < 0 {
        "<"
    } else if nice > 0 {
        "N"
    } else {
        ""
    });

    state.push_str(if session == pid { "s" } else { "" });
    state.push_str(if number(20) > 1 { "l" } else { "" });
    state.push_str(if foreground == group.to_string() {
        "+"
    } else {
        ""
    });

    Some(Process {
        pid,
        tid: stat.get(..open)?.trim().parse().ok()?,
        ppid: id(4),
        pgid: group,
        sid: session,
        state,
        tty: terminal(field(7).parse().unwrap_or(0)),
        uid: owner("Uid:")?,
        gid: owner("Gid:")?,
        ticks: number(14) + number(15),
        start_ticks: number(22),
        nice,
        threads: number(20),
        vsz_kib: number(23) / 1024,
        rss_kib: number(24) * (rustix::param::page_size() as u64 / 1024),
        args: if line.is_empty() {
            format!("[{comm}]")
        } else {
            line
        },
        comm,
    })
}

fn terminal(device: i64) -> String {
    let device = u64::try_from(device).unwrap_or(0);
    let major = device >> 8 & 0xfff;
    let minor = device & 0xff | device >> 12 & 0xfff00;
    match major {
        0 => "?".to_owned(),
        136..=143 => format!("pts/{}", (major - 136) * 256 + minor),
        4 if minor < 64 => format!("tty{minor}"),
        4 => format!("ttyS{}", minor - 64),
        _ => "?".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STAT: &str =
        "42 (a (b) c) S 7 42 42 34816 42 4194304 100 0 0 0 150 50 0 0 20 0 3 0 10000 8192000 250 0";
    const STATUS: &str = "Name:\tx\nUid:\t0\t1000\t0\t0\nGid:\t0\t100\t0\t0\n";

    fn table(ps_args: &str, host: &Host, processes: &[Process]) -> Result<Top, Failure> {
        Ok(Listing::parse(ps_args)?.table(host, processes))
    }

    fn host() -> Host {
        Host {
            now: 1_700_000_200,
            boot: 1_700_000_000,
            memory_kib: 100_000,
            users: [(1000, "ann".to_owned())].into(),
            groups: BTreeMap::new(),
        }
    }

    #[test]
    fn process_data_is_parsed() {
        let process = parse(42, STAT, STATUS, b"prog\0-x\0").unwrap();
        assert_eq!(
            (process.comm.as_str(), process.args.as_str()),
            ("a (b) c", "prog -x")
        );
        assert_eq!((process.ppid, process.uid, process.gid), (7, 1000, 100));
        assert_eq!(
            (process.tty.as_str(), process.state.as_str()),
            ("pts/0", "Ssl+")
        );
        assert_eq!(
            (process.ticks, process.rss_kib, process.vsz_kib),
            (200, 1000, 8000)
        );
        assert_eq!(parse(42, STAT, STATUS, b"").unwrap().args, "[a (b) c]");
    }

    #[test]
    fn common_ps_arguments_are_supported() {
        let process = parse(42, STAT, STATUS, b"prog\0-x\0").unwrap();
        let top = table("", &host(), std::slice::from_ref(&process)).unwrap();
        assert_eq!(
            top.titles,
            ["UID", "PID", "PPID", "C", "STIME", "TTY", "TIME", "CMD"]
        );
        assert_eq!(
            top.processes[0],
            [
                "ann", "42", "7", "2", "22:15", "pts/0", "00:00:02", "prog -x"
            ]
        );
        assert_eq!(table("-ef", &host(), &[]).unwrap().titles, top.titles);

        let top = table("axww", &host(), std::slice::from_ref(&process)).unwrap();
        assert_eq!(top.titles, ["PID", "TTY", "STAT", "TIME", "COMMAND"]);
        assert_eq!(top.processes[0][4], "prog -x");

        let top = table("aux", &host(), std::slice::from_ref(&process)).unwrap();
        assert_eq!(top.titles[2..4], ["%CPU", "%MEM"]);
        assert_eq!(top.processes[0][2..4], ["2.0", "1.0"]);

        let top = table(
            "-o pid:9,lstart,etimes,times",
            &host(),
            std::slice::from_ref(&process),
        )
        .unwrap();
        assert_eq!(
            top.processes[0],
            ["42", "Tue Nov 14 22:15:00 2023", "100", "2"]
        );

        for form in [
            "-o pid,comm",
            "-eo pid,comm",
            "--format=pid,comm",
            "-e -o pid -o comm",
        ] {
            let top = table(form, &host(), std::slice::from_ref(&process)).unwrap();
            assert_eq!(top.processes[0], ["42", "a (b) c"], "{form}");
        }
    }

    #[test]
    fn unknown_columns_are_refused() {
        assert!(table("-o pid,colour", &host(), &[]).is_err());
        assert!(table("-o comm", &host(), &[]).is_err());
        assert!(table("--sort=pid", &host(), &[]).is_err());
    }

    #[test]
    fn threads_have_rows_and_columns_on_request() {
        let own = std::process::id();
        for (arguments, titles, has_threads) in [
            ("-eLf", "UID PID PPID LWP C NLWP STIME TTY TIME CMD", true),
            ("-e -T", "PID SPID TTY TIME CMD", true),
            ("-eLo pid,tid", "PID TID", true),
            ("H -o pid", "PID", true),
            ("-H -o pid=TL", "TL", false),
        ] {
            let listing = Listing::parse(arguments).unwrap();
            assert_eq!(listing.table(&host(), &[]).titles.join(" "), titles);
            let rows =
                std::thread::scope(|scope| scope.spawn(|| listing.read(own)).join().unwrap());
            assert!(rows.iter().all(|row| row.pid == own));
            assert_eq!(
                rows.iter().any(|row| row.tid != own),
                has_threads,
                "{arguments}"
            );
        }
    }

    #[test]
    fn own_process_can_be_read() {
        let rows = Listing::parse("").unwrap().read(std::process::id());
        assert_eq!(rows[0].pid, std::process::id());
        assert!(read_host(0).memory_kib > 0);
    }
}
