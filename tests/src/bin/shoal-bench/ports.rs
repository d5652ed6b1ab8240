//! Benchmark of a published port for clients at 127.0.0.1, and for other hosts behind a firewall.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};

use shoal_engine_sys::netns::Namespace;
use shoal_tests::image::NAME;
use shoal_tests::lab::Lab;
use shoal_tests::wait::now;

use crate::figures::{median, row, seconds};

const RELAYED: &str = "127.0.0.1:8080";
const FIREWALL: &str = "iptables -w -A INPUT -i lo -j ACCEPT
    iptables -w -A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT
    iptables -w -A INPUT -p tcp --dport 8080 -j ACCEPT
    iptables -w -P INPUT DROP";
const BLOCK_BYTES: usize = 1 << 20;

/// Name of a load, and its numbers of connections, of requests on each, and of bytes in each answer.
type Load = (&'static str, u32, u32, usize);

const LOADS: [Load; 3] = [
    ("download of 2 GiB", 1, 1, 2 << 30),
    ("10,000 requests on one connection", 1, 10_000, 100),
    ("2,000 connections with one request", 2000, 1, 100),
];

/// Measures the relays of Shoal and dockerd alternately. The floor is the host's own address, which the kernel
/// translates.
pub(crate) fn measure() -> anyhow::Result<()> {
    let lab = Lab::up_with("bench-ports", 1, 0, &["--no-cluster"])?;
    let peer = Lab::up_with("peer-ports", 1, 0, &["--engine", "dockerd", "--no-cluster"])?;
    let ours = publish(&lab)?;
    let theirs = publish(&peer)?;
    let translated = format!("{}:8080", lab.address("m1")?);
    let sides = [(&ours, RELAYED), (&theirs, RELAYED), (&ours, &translated)];

    for load in LOADS {
        let mut times = [const { Vec::new() }; 3];
        for _ in 0..7 {
            for ((host, address), times) in sides.iter().zip(&mut times) {
                times.push(host.enter(|| time(address, load))??);
            }
        }
        let [shoal, dockerd, floor] = times.map(median);
        row(load.0, shoal, dockerd);
        println!("{:<44} {floor:>9.3} s", "  without a relay");
    }
    lab.down()?;
    peer.down()?;
    behind_firewall()
}

/// Compares a port that input rules admit with one that bypasses them, in the release of `SHOAL_RELEASED` if that is set.
fn behind_firewall() -> anyhow::Result<()> {
    let bypass = match std::env::var("SHOAL_RELEASED") {
        Ok(program) => format!("--program={program}"),
        Err(_) => "--daemon-argument=--ports-bypass-firewall".to_owned(),
    };
    let labs = [
        Lab::up_with("bench-ports", 1, 1, &["--no-cluster"])?,
        Lab::up_with("peer-ports", 1, 1, &["--no-cluster", &bypass])?,
    ];
    let mut sides = Vec::new();
    for lab in &labs {
        lab.on("m1", &["sh", "-ec", FIREWALL])?.ok()?;
        publish(lab)?;
        sides.push((
            namespace(lab, "w1")?,
            format!("{}:8080", lab.address("m1")?),
        ));
    }

    println!("from another host, through a firewall");
    for load in LOADS {
        let mut times = [const { Vec::new() }; 2];
        for _ in 0..11 {
            for ((client, address), times) in sides.iter().zip(&mut times) {
                times.push(client.enter(|| time(address, load))??);
            }
        }
        let [judged, bypassing] = times.map(median);
        let ratio = bypassing / judged;
        println!(
            "{:<44} {judged:>9.3} s    bypass {bypassing:>9.3} s   ratio {ratio:>6.2}x",
            load.0
        );
    }
    labs.into_iter().try_for_each(Lab::down)
}

fn namespace(lab: &Lab, host: &str) -> anyhow::Result<Namespace> {
    let path = format!("/proc/{}/ns/net", lab.daemon(host)?);
    Ok(Namespace::open(path.as_ref())?)
}

/// Serves the published port of a new container from a thread of this process. Returns the host's namespace.
fn publish(lab: &Lab) -> anyhow::Result<Namespace> {
    lab.load_image(&["m1"])?;
    let run = format!("run -d --name web --stop-timeout 0 -p 8080:80 {NAME} sleep 1000");
    lab.ok("m1", &run)?;
    let container = lab.container_network("m1", "web")?;
    let listener = container.enter(|| TcpListener::bind("0.0.0.0:80"))??;
    std::thread::spawn(move || {
        let block = vec![1; BLOCK_BYTES];
        for stream in listener.incoming().flatten() {
            let _closed = answer(stream, &block);
        }
    });
    namespace(lab, "m1")
}

/// Answers each request with the number of bytes that it names.
fn answer(mut stream: TcpStream, block: &[u8]) -> io::Result<()> {
    loop {
        let mut length = [0; size_of::<usize>()];
        stream.read_exact(&mut length)?;
        for part in parts(usize::from_ne_bytes(length)) {
            stream.write_all(&block[..part])?;
        }
    }
}

fn time(address: &str, (_, connections, requests, length): Load) -> io::Result<f64> {
    let mut block = vec![0; BLOCK_BYTES];
    let begin = now();
    for _ in 0..connections {
        let mut stream = TcpStream::connect(address)?;
        for _ in 0..requests {
            stream.write_all(&length.to_ne_bytes())?;
            for part in parts(length) {
                stream.read_exact(&mut block[..part])?;
            }
        }
    }
    Ok(seconds(begin.elapsed()))
}

/// Splits a number of bytes into the lengths of blocks.
fn parts(length: usize) -> impl Iterator<Item = usize> {
    let starts = (0..length).step_by(BLOCK_BYTES);
    starts.map(move |start| BLOCK_BYTES.min(length - start))
}
