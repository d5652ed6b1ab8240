//! The state that all connections of a process share.

pub(crate) mod activity;
pub(crate) mod connection;
pub(crate) mod http2;
pub(crate) mod listener;
pub(crate) mod proxy_protocol;
pub(crate) mod quota;
mod visitor;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU16;

use arc_swap::{ArcSwap, ArcSwapOption};
use parking_lot::Mutex;
use rustls::ServerConfig;
use shoal_proto::network::requests::NodeCounts;
use shoal_proto::network::route::{HTTPS_PORT, ProxyRecord};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::quota::Quota;
use crate::access_log::{AccessLog, Line};
use crate::limits;
use crate::readiness::Readiness;
use crate::routing::{Meters, Routing};
use crate::table::{Keys, Table};
use crate::tls::{self, Certificates};

/// A connection with or without TLS.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

pub(crate) struct Server {
    pub(crate) routing: ArcSwap<Routing>,
    pub(crate) new_table: Notify,
    pub(crate) certificates: Arc<Certificates>,
    pub(crate) readiness: Readiness,
    /// `None` until the daemon has sent the files.
    pub(crate) access_log: ArcSwapOption<AccessLog>,
    /// Cancelled when the process has lost its routes, so that idle connections are of no use.
    pub(crate) stopped: CancellationToken,
    tls: Arc<ServerConfig>,
    /// For handshakes that no certificate of the cluster fits.
    provisional_tls: Arc<ServerConfig>,
    https_port: AtomicU16,
    workers: Vec<Handle>,
    connections: Arc<Quota>,
    requests: Arc<Quota>,
    /// Connections to the hop before their authentication.
    strangers: Arc<Quota>,
    /// Connections of HTTP/2 with large windows.
    wide: Arc<Quota>,
    /// The lock also puts the changes of the table in order.
    meters: Mutex<Meters>,
    id: u64,
    started: Instant,
}

impl Server {
    /// `files` is the process's limit of open files.
    pub(crate) fn new(workers: Vec<Handle>, files: usize) -> Result<Arc<Self>, rustls::Error> {
        let certificates = Arc::new(Certificates::default());
        let connections = limits::CONNECTIONS.min(files / 5 * 3);
        let requests = limits::REQUESTS.min(files / 3);
        let strangers = limits::HOP_STRANGERS.min(files / 20);
        Ok(Arc::new(Self {
            routing: ArcSwap::default(),
            new_table: Notify::new(),
            tls: certificates.config()?,
            provisional_tls: tls::provisional_config()?,
            certificates,
            readiness: Readiness::default(),
            access_log: ArcSwapOption::empty(),
            stopped: CancellationToken::new(),
            https_port: AtomicU16::new(HTTPS_PORT),
            workers,
            connections: Quota::new(connections, limits::CONNECTIONS_OF_CLIENT),
            requests: Quota::new(requests, limits::REQUESTS_OF_CLIENT),
            strangers: Quota::new(strangers, limits::HOP_STRANGERS_OF_ADDRESS),
            wide: Quota::new(limits::WIDE_CONNECTIONS, limits::WIDE_CONNECTIONS_OF_CLIENT),
            meters: Mutex::default(),
            id: rand::random_range(1..=u64::MAX),
            started: Instant::now(),
        }))
    }

    /// Replaces the table. Returns a message if a part of it is unusable.
    pub(crate) fn set_table(&self, table: Table) -> Option<String> {
        let mut meters = self.meters.lock();
        let before = self.routing.load_full();
        let (next, refusal) = before.next(table, &mut meters, self.workers.len());
        let next = Arc::new(next);
        self.routing.store(Arc::clone(&next));
        before.give_way_to(&next);
        self.new_table.notify_waiters();
        refusal
    }

    pub(crate) fn counts(&self) -> NodeCounts {
        let mut meters = self.meters.lock();
        let now = Instant::now();
        NodeCounts {
            process: self.id,
            uptime: now - self.started,
            has_outcomes: true,
            services: meters.read(now),
        }
    }

    pub(crate) fn keys(&self) -> Keys {
        let routing = self.routing.load();
        let settings = &routing.settings;
        let are_needed = routing.needs_certificates && settings.serves || !settings.is_direct;
        Keys {
            are_missing: are_needed && !routing.has_keys,
            certificates: self.certificates.list(),
        }
    }

    pub(crate) fn has_connections(&self) -> bool {
        // In this order, because a stranger takes the other permit before it releases its own.
        !(self.strangers.is_unused() && self.connections.is_unused())
    }

    pub(crate) fn log(&self, line: Box<Line>) {
        if let Some(log) = &*self.access_log.load() {
            log.write(line);
        }
    }
}

fn is_trusted(settings: &ProxyRecord, address: IpAddr) -> bool {
    let mut networks = settings.trusted_proxies.iter();
    networks.any(|network| network.contains(&address))
}
