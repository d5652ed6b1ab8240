//! Tests of the name servers that containers use.

use anyhow::ensure;

use super::host::Host;

/// A name server that knows no name. It ends by itself if a failed test leaves it behind.
const SERVER: &str = r"
import socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(('172.30.6.1', 53))
server.settimeout(30)
while True:
    query, client = server.recvfrom(512)
    server.sendto(query[:2] + b'\x81\x83' + query[4:], client)
";

#[test]
fn the_embedded_name_server_does_not_ask_itself() -> anyhow::Result<()> {
    let host = Host::new("own-dns")?;
    let daemon = host.start("a", &["--dns", "172.30.6.1"])?;
    daemon.load_image()?;

    daemon.line("network create --subnet 172.30.6.0/24 lan")?;
    daemon.line("network create --internal closed")?;
    let mut server = host.command(&["python3", "-c", SERVER]).spawn()?;
    let ask = |flags: &str, expected: &str| {
        let said = daemon.script(
            &format!("--rm {flags}"),
            "busybox timeout 2 busybox nslookup -type=a far.test. 2>&1; true",
        )?;
        ensure!(said.contains(expected), "{flags}: {said}");
        Ok(())
    };
    super::until(10, "the server answers", || {
        ask("--network lan", "NXDOMAIN")
    })?;

    ask(
        "--network lan --dns 127.0.0.11 --dns 172.30.6.1",
        "NXDOMAIN",
    )?;
    ask(
        "--network lan --dns ::ffff:127.0.0.11 --dns 172.30.6.1",
        "NXDOMAIN",
    )?;
    ask("--network closed --dns 127.0.0.11", "SERVFAIL")?;
    server.kill()?;
    server.wait()?;
    daemon.stop()
}
