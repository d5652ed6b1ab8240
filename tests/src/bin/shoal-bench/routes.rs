//! Benchmark of the proxy of routes beside nginx and Traefik. Each has one thread, and leads HTTPS to the same task.

use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};

use anyhow::{Context, ensure};
use shoal_engine_sys::netns::Namespace;
use shoal_tests::command::{command, run, run_with_input};
use shoal_tests::lab::{Lab, binary};
use shoal_tests::servers;
use shoal_tests::wait::until;

use crate::figures::median;

const REQUESTS: u32 = 40_000;
const ROUNDS: usize = 11;
const IDLE_CONNECTIONS: u32 = 10_000;
const TICKS_PER_SECOND: f64 = 100.0;

const TASK: &str = "user root; daemon off; pid /tmp/pid; events { worker_connections 4096; }
http { access_log off; keepalive_requests 100000000; server { listen 80; return 200 hello; } }";

const NGINX: &str = "user root; daemon off; master_process off; pid DIR/nginx.pid; events {}
http {
  access_log off; keepalive_requests 100000000;
  client_body_temp_path DIR; proxy_temp_path DIR; fastcgi_temp_path DIR; uwsgi_temp_path DIR; scgi_temp_path DIR;
  upstream task { server TASK:80; keepalive 64; keepalive_requests 100000000; }
  server {
    listen 8443 ssl http2; ssl_protocols TLSv1.3; ssl_certificate DIR/chain.pem; ssl_certificate_key DIR/key.pem;
    location / {
      proxy_pass http://task; proxy_http_version 1.1; proxy_set_header Connection '';
      proxy_set_header Host $host; proxy_set_header X-Forwarded-Host $host; proxy_set_header X-Real-IP $remote_addr;
      proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Forwarded-Proto $scheme;
    }
  }
}";

const TRAEFIK: &str = "http:
  routers: {web: {rule: Host(`shop.test`), service: web, tls: {}}}
  services: {web: {loadBalancer: {servers: [{url: 'http://TASK'}]}}}
tls: {certificates: [{certFile: DIR/chain.pem, keyFile: DIR/key.pem}]}";

/// Opens connections from many addresses, sends one request on each, and keeps them until it is killed.
const IDLE: &str = r"
import resource, socket, ssl, sys, time
resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
context, kept = ssl._create_unverified_context(), []
for number in range(int(sys.argv[1])):
    plain = socket.create_connection(('127.0.0.1', 443), source_address=(f'127.1.0.{number % 250 + 1}', 0))
    plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    kept.append(context.wrap_socket(plain, server_hostname='shop.test'))
    kept[-1].sendall(b'GET / HTTP/1.1\r\nHost: shop.test\r\n\r\n')
    assert b' 200 ' in kept[-1].recv(4096)
print('open', flush=True)
time.sleep(600)
";

/// A program that ends with this value.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

pub(crate) fn measure() -> anyhow::Result<()> {
    let lab = Lab::up("bench-routes", 1, 0)?;
    lab.shoal(&["kill", "m1"])?.ok()?;
    let one_thread = [
        "SHOAL_PROXY_THREADS=1",
        &binary(),
        "lab",
        "start",
        "--name",
        &lab.name,
        "m1",
    ];
    run("env", &one_thread)?.ok()?;
    let task = start_task(&lab)?;
    let host = Namespace::open(format!("/proc/{}/ns/net", lab.daemon("m1")?).as_ref())?;
    let [nginx, traefik] = start_peers(&lab, &host, &task)?;
    let ours = *lab.proxies("m1")?.first().context("no proxy runs")?;
    let sides = [(ours, 443), (nginx.0.id(), 8443), (traefik.0.id(), 9443)];

    compare(&lab, "HTTP/2", "-m 4", sides)?;
    compare(&lab, "HTTP/1.1", "--h1", sides)?;
    add_routes(&lab)?;
    compare(&lab, "HTTP/2, Shoal with 1,001 routes", "-m 4", sides)?;
    hold_connections(&lab, &host, ours)?;
    drop((nginx, traefik));
    lab.down()
}

fn await_answer(lab: &Lab, host: &str, port: u16) -> anyhow::Result<()> {
    let url = format!("https://{host}:{port}/.well-known/shoal/ready");
    let curl = ["curl", "-fsSk", "--connect-to", "::127.0.0.1:", &url];
    until(300, &url, || lab.on("m1", &curl)?.ok().map(drop)).map(drop)
}

/// Returns the address by which the host knows the task.
fn start_task(lab: &Lab) -> anyhow::Result<String> {
    let import = lab.docker_command("m1", &["import", "-", "task:1"]);
    run_with_input(import, &servers::nginx()?)?.ok()?;
    let file = format!("{}/task.conf", lab.dir());
    std::fs::write(&file, TASK)?;
    let create = format!(
        "service create --name web --route shop.test:80 --mount type=bind,src={file},dst=/task.conf,ro \
         task:1 nginx -e stderr -c /task.conf"
    );
    lab.own_cli("m1", &create)?.ok()?;
    await_answer(lab, "shop.test", 443)?;

    let tasks = lab.get("m1", "/tasks")?;
    let address = tasks[0]["NetworksAttachments"][0]["Addresses"][0].as_str();
    let parts = Vec::from_iter(
        address
            .context("the task has no address")?
            .split(['.', '/']),
    );
    Ok(format!("247.{}", parts[1..4].join(".")))
}

fn start_peers(lab: &Lab, host: &Namespace, task: &str) -> anyhow::Result<[Running; 2]> {
    let dir = lab.dir();
    let key = format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=shop.test \
         -keyout {dir}/key.pem -out {dir}/chain.pem"
    );
    run("openssl", &Vec::from_iter(key.split(' ')))?.ok()?;
    for (name, text) in [("nginx.conf", NGINX), ("routes.yml", TRAEFIK)] {
        std::fs::write(
            format!("{dir}/{name}"),
            text.replace("DIR", &dir).replace("TASK", task),
        )?;
    }

    let start = |line: String, port: u16| {
        let mut program = command("env", &Vec::from_iter(line.split(' ')));
        let running = Running(host.enter(|| program.stdout(Stdio::null()).spawn())??);
        await_answer(lab, "shop.test", port).map(|()| running)
    };
    let nginx = format!(
        "{} -e stderr -c {dir}/nginx.conf",
        servers::nginx_program()?
    );
    let traefik = format!(
        "GOMAXPROCS=1 {} --global.checknewversion=false --global.sendanonymoususage=false \
         --entrypoints.web.address=:9443 --providers.file.filename={dir}/routes.yml",
        std::env::var("SHOAL_TRAEFIK").context("SHOAL_TRAEFIK names no program: use tests/run")?
    );
    Ok([start(nginx, 8443)?, start(traefik, 9443)?])
}

fn processor_seconds(pid: u32) -> anyhow::Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let (_, fields) = stat.rsplit_once(") ").context("no name in the status")?;
    let ticks = fields.split(' ').skip(11).take(2).map(str::parse::<f64>);
    Ok(ticks.sum::<Result<f64, _>>()? / TICKS_PER_SECOND)
}

/// Prints the requests for each processor second. `sides` has the process and the port of Shoal, nginx and Traefik.
fn compare(lab: &Lab, what: &str, flags: &str, sides: [(u32, u16); 3]) -> anyhow::Result<()> {
    let mut rates = [const { Vec::new() }; 3];
    for _ in 0..ROUNDS {
        for ((pid, port), rates) in sides.iter().zip(&mut rates) {
            let line = format!(
                "h2load -n {REQUESTS} -c 8 {flags} --connect-to 127.0.0.1:{port} https://shop.test/"
            );
            let before = processor_seconds(*pid)?;
            let report = lab.on("m1", &Vec::from_iter(line.split(' ')))?.ok()?;
            ensure!(report.contains(&format!("{REQUESTS} 2xx")), "{report}");
            rates.push(f64::from(REQUESTS) / (processor_seconds(*pid)? - before));
        }
    }

    // The speed of the processors drifts, so only the sides of one round are compared.
    let [by_nginx, by_traefik] = [&rates[1], &rates[2]].map(|peer| {
        let pairs = rates[0].iter().zip(peer);
        median(pairs.map(|(ours, theirs)| ours / theirs).collect())
    });
    let [ours, nginx, traefik] = rates.map(median);
    println!(
        "{what:<32} {ours:>6.0} requests a processor second   nginx {nginx:>6.0} ({by_nginx:.2}x)   \
         Traefik {traefik:>6.0} ({by_traefik:.1}x)"
    );
    Ok(())
}

fn add_routes(lab: &Lab) -> anyhow::Result<()> {
    for service in 0..10 {
        let routes = Vec::from_iter((0..100).map(|route| format!("h{service}-{route}.test:80")));
        let create = format!(
            "service create -d --replicas 0 --route {} task:1",
            routes.join(",")
        );
        lab.own_cli("m1", &create)?.ok()?;
    }
    await_answer(lab, "h9-99.test", 443)
}

fn hold_connections(lab: &Lab, host: &Namespace, proxy: u32) -> anyhow::Result<()> {
    let mut python = command("python3", &["-c", IDLE, &IDLE_CONNECTIONS.to_string()]);
    let mut client = Running(host.enter(|| python.stdout(Stdio::piped()).spawn())??);
    let mut line = String::new();
    BufReader::new(client.0.stdout.take().context("no output")?).read_line(&mut line)?;
    ensure!(line == "open\n", "the connections were not opened");

    let status = std::fs::read_to_string(format!("/proc/{proxy}/status"))?;
    let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let resident = resident.context("no VmRSS")?.trim_end_matches("kB").trim();
    let open = lab.on(
        "m1",
        &["ss", "-Htn", "state", "established", "sport = :443"],
    )?;
    println!(
        "{} idle connections: {} MiB",
        open.ok()?.lines().count(),
        resident.parse::<u64>()? >> 10
    );
    Ok(())
}
