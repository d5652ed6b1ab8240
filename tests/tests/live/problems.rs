//! Tests of the list of problems, and of the messages about them.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use parking_lot::Mutex;
use serde_json::Value;
use shoal_engine_sys::netns::Namespace;
use shoal_tests::lab::Lab;
use shoal_tests::wait::{now, until};

use crate::survive::leader;

const RETRY_AFTER_S: u64 = 7;

#[derive(Debug, Clone)]
struct Call {
    path: String,
    body: String,
    at: Instant,
}

/// A web server on a test host. It refuses the first request for `/busy`, and redirects `/moved`.
#[derive(Clone, Default)]
pub(crate) struct Server(Arc<Mutex<Vec<Call>>>);

impl Server {
    pub(crate) fn start(lab: &Lab, host: &str) -> anyhow::Result<Self> {
        let network = Namespace::open(format!("/proc/{}/ns/net", lab.daemon(host)?).as_ref())?;
        let listener = network.enter(|| TcpListener::bind("0.0.0.0:8099"))??;
        let server = Self::default();
        let shared = server.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                drop(shared.answer(&stream));
            }
        });
        Ok(server)
    }

    fn answer(&self, mut stream: &TcpStream) -> anyhow::Result<()> {
        let mut reader = BufReader::new(stream);
        let lines = reader.by_ref().lines().map_while(Result::ok);
        let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
        let length = head
            .iter()
            .find_map(|line| line.strip_prefix("content-length: "));
        let mut body = String::new();
        let length = length.unwrap_or("0").parse()?;
        reader.take(length).read_to_string(&mut body)?;

        let path = head.first().and_then(|line| line.split(' ').nth(1));
        let path = path.context("no path")?.to_owned();
        let status = match path.as_str() {
            "/busy" if self.calls("/busy").is_empty() => {
                format!("429 Too Many Requests\r\nRetry-After: {RETRY_AFTER_S}")
            }
            "/moved" => "302 Found\r\nLocation: /elsewhere".to_owned(),
            _ => "200 OK".to_owned(),
        };
        let at = now();
        self.0.lock().push(Call { path, body, at });
        let rest = "Content-Length: 9\r\nConnection: close\r\n\r\nsome\nword";
        Ok(write!(stream, "HTTP/1.1 {status}\r\n{rest}")?)
    }

    fn calls(&self, path: &str) -> Vec<Call> {
        let all = self.0.lock();
        all.iter().filter(|one| one.path == path).cloned().collect()
    }

    fn await_calls(&self, path: &str, count: usize) -> anyhow::Result<Vec<Call>> {
        until(150, "the receiver is called", || {
            ensure!(self.calls(path).len() >= count, "{:#?}", self.0.lock());
            Ok(())
        })?;
        Ok(self.calls(path))
    }
}

fn ids(problems: &Value) -> String {
    let all = problems.as_array().into_iter().flatten();
    Vec::from_iter(all.filter_map(|one| one["ID"].as_str())).join(" ")
}

fn await_problems(lab: &Lab, expected: &str) -> anyhow::Result<()> {
    until(90, "the list has the expected problems", || {
        let output = lab.own_cli("m1", "problems --format json")?;
        let found = ids(&serde_json::from_str(&output.out)?);
        ensure!(found == expected, "{output:?}");
        ensure!(output.code == i32::from(!expected.is_empty()));
        Ok(())
    })?;
    Ok(())
}

fn change_leader(lab: &Lab) -> anyhow::Result<()> {
    let former = leader(lab, "m1")?;
    let other = if former == "m1" { "m2" } else { "m1" };
    lab.shoal(&["kill", &former, "-9"])?.ok()?;
    until(60, "another manager leads", || {
        ensure!(leader(lab, other)? != former);
        Ok(())
    })?;
    lab.shoal(&["start", &former])?.ok().map(drop)
}

#[test]
fn only_a_lasting_problem_is_told_and_only_once() -> anyhow::Result<()> {
    let lab = Lab::up("problems", 3, 2)?;
    lab.load_image(&["m1", "m2", "m3", "w1", "w2"])?;
    let server = Server::start(&lab, "w1")?;
    let shoal = |line: &str| lab.own_cli("m1", line)?.ok();
    let url = format!("http://{}:8099", lab.address("w1")?);
    shoal(&format!("notify add hook {url}/hook"))?;
    shoal(&format!("notify add --type slack chat {url}/busy"))?;
    shoal(&format!("notify add --heartbeat alive {url}/alive"))?;
    shoal(&format!("notify add old {url}/moved"))?;

    let refusal = lab.own_cli("m1", "notify test old")?.refused()?;
    ensure!(refusal.contains("302 Found: some word") && !refusal.contains("/moved"));
    shoal("notify rm old")?;
    shoal("notify test hook")?;
    ensure!(server.calls("/hook")[0].body.contains(r#""Test":true"#));
    let shown = shoal("notify ls --format json")? + &shoal("audit --format json")?;
    ensure!(
        shown.contains("chat") && !shown.contains(":8099"),
        "{shown}"
    );

    shoal("problems mute disk:w1")?;
    lab.own_cli("m1", "problems mute disk:w9")?.refused()?;

    // Everyday work
    let flags = "--no-resolve-image --init -e PASSWORD=hunter2 --replicas 3";
    lab.service("m1", "web", flags, &["sleep", "9999"])?;
    let pinned = format!("{flags} --constraint node.hostname==w2");
    lab.service("m1", "db", &pinned, &["sleep", "9999"])?;
    shoal("service update --force --update-monitor 1s web")?;
    shoal("node drain w1")?;
    change_leader(&lab)?;
    await_problems(&lab, "")?;

    lab.shoal(&["cut", "w2"])?.ok()?;
    let cut_at = now();
    await_problems(&lab, "node-lost:w2 replicas:db")?;
    let doctor = lab.own_cli("m1", "doctor")?;
    ensure!(doctor.code == 2 && doctor.out.contains("[service-down]"));
    ensure!(doctor.out.contains("[node-down]"), "{doctor:?}");
    change_leader(&lab)?;

    let began = server.await_calls("/hook", 2)?.remove(1);
    ensure!(began.at - cut_at >= Duration::from_secs(60));
    let message: Value = serde_json::from_str(&began.body)?;
    ensure!(ids(&message["Problems"]) == "node-lost:w2 replicas:db");
    ensure!(!began.body.contains("hunter2"));

    shoal("problems mute --for 1w node-lost:w2 replicas:db")?;
    ensure!(shoal("problems")?.ends_with("No problems, and 2 muted"));
    shoal("problems unmute node-lost:w2 replicas:db")?;
    await_problems(&lab, "node-lost:w2 replicas:db")?;

    lab.shoal(&["mend", "w2"])?.ok()?;
    await_problems(&lab, "")?;
    let chat = server.await_calls("/busy", 3)?;
    ensure!(chat[1].at - chat[0].at >= Duration::from_secs(RETRY_AFTER_S));
    ensure!(chat[0].body == chat[1].body, "{chat:#?}");
    ensure!(chat[2].body.matches("Resolved").count() == 2, "{chat:#?}");
    ensure!(server.await_calls("/hook", 3)?.len() == 3);
    ensure!(server.calls("/alive").len() >= 2);
    lab.down()
}
