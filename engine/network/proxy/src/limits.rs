//! All limits of the proxy. The manual repeats them.

use std::time::Duration;

const KIB: usize = 1024;

// Clients.

/// Open connections of all clients. They get at most three fifths of the process's limit of open
/// files. Further connections are closed at once.
pub const CONNECTIONS: usize = 100_000;
/// Open connections of one IPv4 address or IPv6 /64, and at most a quarter of all. Trusted proxies
/// have no such limit.
pub const CONNECTIONS_OF_CLIENT: usize = 1000;
/// Open requests of all clients, including WebSockets. They get at most a third of the limit of
/// open files. Further requests get 503.
pub const REQUESTS: usize = 50_000;
/// Open requests of one client, and at most a quarter of all. Further requests get 429.
pub const REQUESTS_OF_CLIENT: usize = 1000;
/// Concurrent streams of an HTTP/2 connection, from a client or to a task.
pub const STREAMS: u32 = 100;
/// Request line and headers. Larger heads get 431, as do those with over 100 headers in HTTP/1.1.
pub const HEAD_BYTES: usize = 64 * KIB;
/// Buffer for each direction of an HTTP/1.1 connection, and for sending on an HTTP/2 stream. The
/// head of a task's answer must fit in it.
pub const BUFFER_BYTES: usize = 64 * KIB;
/// Data that the client of an HTTP/2 stream may send ahead.
pub const STREAM_WINDOW_BYTES: u32 = 256 * 1024;
/// Data that a client may send ahead on all streams of a connection.
pub const CONNECTION_WINDOW_BYTES: u32 = 1024 * 1024;
/// A header of the PROXY protocol with its extensions. A larger one closes the connection.
pub const PROXY_HEADER_BYTES: usize = 4 * KIB;
/// The same two windows for a connection with a fast upload. They allow for 20 MB/s at a round trip
/// of 100 ms.
pub const WIDE_STREAM_WINDOW_BYTES: u32 = 3 * 1024 * 1024;
pub const WIDE_CONNECTION_WINDOW_BYTES: u32 = 6 * 1024 * 1024;
/// Connections with these windows. Further ones keep the small windows.
pub const WIDE_CONNECTIONS: usize = 128;
pub const WIDE_CONNECTIONS_OF_CLIENT: usize = 8;
/// Data that a task may send ahead on an HTTP/2 stream.
pub const TASK_WINDOW_BYTES: u32 = 128 * 1024;
/// Connections that wait in the kernel, for example while a crashed proxy is replaced.
pub const BACKLOG: i32 = 4096;

/// Time for the TLS handshake, or for the first bytes of a connection without TLS. A balancer has
/// the same time before that, for its header of the PROXY protocol.
pub const HANDSHAKE: Duration = Duration::from_secs(10);
/// Time for the whole head of a connection's first request.
pub const FIRST_REQUEST: Duration = Duration::from_secs(30);
/// Time from the end of a connection's last request until the whole head of the next one.
pub const IDLE: Duration = Duration::from_secs(75);
/// Time for which a client may send nothing of a request's body, or take no data from TCP. Bodies
/// for routes with `h2c` may pause for [`QUIET`], because gRPC streams do.
pub const STALL: Duration = Duration::from_secs(60);
/// Time without any data after which a connection with an open WebSocket, event stream or other
/// answer is closed.
pub const QUIET: Duration = Duration::from_secs(3600);
/// Time for a client to close its idle connection after GOAWAY.
pub const GOODBYE: Duration = Duration::from_secs(5);
/// Time for which the rest of an upload is read and dropped after an early answer. A client whose
/// connection is reset while it sends would lose the answer.
pub const LINGER: Duration = Duration::from_secs(30);
/// The same for HTTP/2, which can stop an upload without a loss, and the longest pause in both.
pub const SHORT_LINGER: Duration = Duration::from_secs(2);
/// Silence after which TCP probes whether a client or another node is still there.
pub const PROBE: Duration = Duration::from_secs(30);

// Passwords. Each host checks one at a time.

/// Requests that wait for a check on one host, and those of one client. Further requests get 429.
pub const LOGINS: usize = 512;
pub const LOGINS_OF_CLIENT: usize = 128;
/// Time for which a request waits for its check. Then it gets 429.
pub const LOGIN_WAIT: Duration = Duration::from_secs(10);
/// Right passwords that a host remembers.
pub const LOGINS_KEPT: usize = 1024;

// Tasks.

/// Time for which a request waits for a task that takes it. Then it gets 503.
pub const WAIT: Duration = Duration::from_secs(10);
/// The same while the service has no task, but one is starting.
pub const WAIT_FOR_START: Duration = Duration::from_secs(30);
/// Requests that wait for the tasks of one service. Further requests get 503 at once.
pub const WAITING_OF_SERVICE: usize = 2000;
/// First pause of a request that no task has taken. Each further pause is twice as long.
pub const FIRST_PAUSE: Duration = Duration::from_millis(20);
pub const LONGEST_PAUSE: Duration = Duration::from_millis(250);
/// Time to connect to a task. It allows for one lost SYN.
pub const CONNECT: Duration = Duration::from_millis(1500);
/// Time to connect to a task through the proxy of its node.
pub const HOP_CONNECT: Duration = Duration::from_millis(2500);
/// Time after a failed connection in which a task gets requests only if no other task can.
pub const AVOID: Duration = Duration::from_secs(5);
/// Time in which the refusals of a new task are no errors, unless it has taken a connection. A task
/// without a health check enters the table before its program listens.
pub const STARTUP: Duration = Duration::from_secs(60);
/// Time for which a task may neither read a request nor begin its answer. Then the client gets 504.
/// Routes with `h2c` have [`QUIET`] instead.
pub const ANSWER: Duration = Duration::from_secs(300);
/// Time for which an idle connection to a task is used again. Servers wait longer before they close
/// it, so no request meets a closing connection.
pub const POOL_IDLE: Duration = Duration::from_secs(1);
/// Age after which a connection to a task gets no new request. Otherwise a busy connection through
/// a retired proxy on another node would be cut at the end of [`RETIREMENT`].
pub const POOL_AGE: Duration = Duration::from_secs(60);
/// Time after which a request through the hop takes a new connection, although one is idle. Only the
/// answer to a new one tells that the task's node has dropped the task.
pub const HOP_RECHECK: Duration = Duration::from_secs(1);
/// Connections to the hop that have not shown the cluster's certificate yet.
pub const HOP_STRANGERS: usize = 1024;
pub const HOP_STRANGERS_OF_ADDRESS: usize = 256;

// The readiness check.

/// Time for which a table is current after the daemon has confirmed it. An election takes less.
pub const TABLE_CURRENT: Duration = Duration::from_secs(12);
/// Pause between two searches for a task in reach, while the table is stale.
pub const SEARCH_PAUSE: Duration = Duration::from_secs(3);
/// Time after which a search that has found no task yet fails the check.
pub const SEARCH: Duration = Duration::from_secs(10);
/// Connections that a search opens at one time.
pub const SEARCH_WIDTH: usize = 64;
/// Clients whose intervals between checks are observed.
pub const CHECKERS: usize = 256;
/// Time after its last check in which a client counts as a balancer.
pub const CHECKER_KEPT: Duration = Duration::from_secs(75);
/// Longest time that balancers get to notice the shutdown of the machine.
pub const SHUTDOWN_NOTICE: Duration = Duration::from_secs(20);
/// Longest time for which the shutdown of the machine waits for open requests.
pub const SHUTDOWN_REQUESTS: Duration = Duration::from_secs(10);

// The process.

/// Time for which a replaced or stopped process serves its open connections.
pub const RETIREMENT: Duration = Duration::from_secs(3600);
/// Time for which the counters of a task or a service stay after it has left the table.
pub const COUNTERS_KEPT: Duration = Duration::from_secs(300);
/// Size of the access log at which it replaces the one older file.
pub const ACCESS_LOG_BYTES: u64 = 16 * 1024 * 1024;
/// Lines that wait for the disk. Further lines are dropped, and the log tells their number.
pub const ACCESS_LOG_QUEUE: usize = 4096;
/// Length at which the access log cuts a client's text.
pub const ACCESS_LOG_TEXT_BYTES: usize = KIB;
/// Size above which the process's own log is emptied when a process starts.
pub const OWN_LOG_BYTES: u64 = 1024 * 1024;
/// Time for the process to answer the daemon. A slower process is replaced.
pub const CONTROL: Duration = Duration::from_secs(10);
/// Shortest time between two reports of a crash, each of which makes the daemon start a process.
pub const RESTART: Duration = Duration::from_millis(250);
