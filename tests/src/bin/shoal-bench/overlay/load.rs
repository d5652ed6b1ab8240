//! Servers and clients that load a network. They are programs of this machine, and only enter the
//! network namespaces of containers, so that all sides of a comparison run the same way.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream};
use std::process::{Child, Stdio};

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use shoal_engine_sys::netns::Namespace;
use shoal_tests::command::{command, run};
use shoal_tests::wait::until;

pub(super) const IPERF_PORT: u16 = 5201;
pub(super) const HTTP_PORT: u16 = 80;

/// A program that runs until this value is dropped.
pub(super) struct Background(Child);

impl Background {
    pub(super) fn start(
        namespace: &Namespace,
        program: &str,
        args: &[&str],
    ) -> anyhow::Result<Self> {
        let mut command = command(program, args);
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let child = namespace.enter(|| command.spawn())?;
        Ok(Self(
            child.with_context(|| format!("cannot start {program}"))?,
        ))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        // After SIGKILL, wireguard-go would leave its socket behind.
        let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
        drop(self.0.wait());
    }
}

/// A client's way to a server of iperf3.
pub(super) struct Route {
    client: Namespace,
    address: String,
    port: String,
    _server: Background,
}

impl Route {
    /// Starts the server, and waits until the client reaches it at `address` and `port`.
    pub(super) fn new(
        client: Namespace,
        server: &Namespace,
        address: &str,
        port: u16,
    ) -> anyhow::Result<Self> {
        let route = Self {
            client,
            address: address.to_owned(),
            port: port.to_string(),
            _server: Background::start(server, "iperf3", &["--server"])?,
        };
        route.mbit_with(&["--bytes", "1M"])?;
        Ok(route)
    }

    /// Returns the rate of one TCP connection during a second, in Mbit/s.
    pub(super) fn mbit(&self) -> anyhow::Result<f64> {
        self.mbit_with(&["--time", "1"])
    }

    /// Returns the rate at the receiver in Mbit/s, with these flags of iperf3.
    pub(super) fn mbit_with(&self, flags: &[&str]) -> anyhow::Result<f64> {
        let mut args = vec!["--json", "--connect-timeout", "1000"];
        args.extend(["--client", &self.address, "--port", &self.port]);
        args.extend(flags);

        // The server refuses clients for a moment after its start, and after each run.
        let mut bits = 0.0;
        until(20, &format!("iperf3 reaches {}", self.address), || {
            let said = self.client.enter(|| run("iperf3", &args))??;
            let report: serde_json::Value = serde_json::from_str(&said.out)?;
            ensure!(report["error"].is_null(), "{}", report["error"]);
            let rate = report["end"]["sum_received"]["bits_per_second"].as_f64();
            bits = rate.context("iperf3 reports no rate")?;
            Ok(())
        })?;
        Ok(bits / 1e6)
    }
}

/// Answers HTTP requests with the client's address, from threads of this process.
pub(super) fn serve_http(namespace: &Namespace) -> anyhow::Result<()> {
    let listener = namespace.enter(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, HTTP_PORT)))??;
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            std::thread::spawn(move || answer(&stream));
        }
    });
    Ok(())
}

fn answer(mut stream: &TcpStream) -> io::Result<()> {
    let body = format!("{}\n", stream.peer_addr()?.ip());
    let answer = format!(
        "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    for line in BufReader::new(stream).lines() {
        if line?.is_empty() {
            stream.write_all(answer.as_bytes())?;
        }
    }
    Ok(())
}

/// Returns the address from which the server of [`serve_http`] sees a connection come.
pub(super) fn seen_address(mut stream: &TcpStream) -> anyhow::Result<IpAddr> {
    stream.write_all(b"GET / HTTP/1.1\r\n\r\n")?;
    let body = BufReader::new(stream).lines().nth(3);
    Ok(body.context("the answer has no body")??.parse()?)
}

/// Returns the number of requests that wrk completes in a second, on 16 connections.
pub(super) fn requests(address: &str) -> anyhow::Result<f64> {
    let said = run(
        "wrk",
        &["-t1", "-c16", "-d1s", &format!("http://{address}/")],
    )?
    .ok()?;
    ensure!(!said.contains("Socket errors"), "{said}");
    let rate = said
        .lines()
        .find_map(|line| line.strip_prefix("Requests/sec:"));
    Ok(rate.context("wrk reports no rate")?.trim().parse()?)
}
