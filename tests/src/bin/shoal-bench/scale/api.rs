//! One connection to the API of a daemon.

use std::time::Duration;

use anyhow::{Context, ensure};
use http_body_util::BodyExt;
use hyper::Request;
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use shoal_tests::lab::Lab;
use shoal_tests::wait::now;
use tokio::net::UnixStream;

pub(super) const PATIENCE: Duration = Duration::from_secs(600);

pub(super) struct Api(http1::SendRequest<String>);

impl Api {
    pub(super) async fn connect(lab: &Lab, host: &str) -> anyhow::Result<Self> {
        let stream = UnixStream::connect(lab.socket(host).trim_start_matches("unix://")).await?;
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        Ok(Self(sender))
    }

    pub(super) async fn send(
        &mut self,
        method: &str,
        path: &str,
        body: String,
    ) -> anyhow::Result<Bytes> {
        let request = Request::builder()
            .method(method)
            .uri(path.replace('"', "%22"))
            .header("host", "daemon")
            .header("content-type", "application/json")
            .body(body)?;
        self.0.ready().await?;
        let (head, body) = self.0.send_request(request).await?.into_parts();

        let body = body.collect().await?.to_bytes();
        ensure!(head.status.is_success(), "{path}: {body:?}");
        Ok(body)
    }

    pub(super) async fn get(&mut self, path: &str) -> anyhow::Result<Value> {
        let body = self.send("GET", path, String::new()).await?;
        serde_json::from_slice(&body).with_context(|| path.to_owned())
    }

    pub(super) async fn post(&mut self, path: &str, body: &Value) -> anyhow::Result<()> {
        self.send("POST", path, body.to_string()).await.map(drop)
    }

    /// Changes the spec of the object at `path`.
    pub(super) async fn update(
        &mut self,
        path: &str,
        change: impl FnOnce(&mut Value),
    ) -> anyhow::Result<()> {
        let mut object = self.get(path).await?;
        change(&mut object["Spec"]);
        let path = format!("{path}/update?version={}", object["Version"]["Index"]);
        self.post(&path, &object["Spec"]).await
    }

    /// Asks until the answer is the wanted one. The pauses add at most 2 % to a time, and keep the questions from
    /// loading the daemon.
    pub(super) async fn until(
        &mut self,
        path: &str,
        is_wanted: impl Fn(&Value) -> bool,
    ) -> anyhow::Result<()> {
        let begin = now();
        while !is_wanted(&self.get(path).await?) {
            ensure!(
                begin.elapsed() < PATIENCE,
                "{path} does not reach the wanted state"
            );
            tokio::time::sleep(begin.elapsed() / 50).await;
        }
        Ok(())
    }

    /// Waits until the services whose names begin with `prefix` have so many running tasks.
    pub(super) async fn until_running(&mut self, prefix: &str, tasks: u64) -> anyhow::Result<()> {
        self.until(&status_path(prefix), |all| running(all) == tasks)
            .await
    }

    pub(super) async fn running(&mut self, prefix: &str) -> anyhow::Result<u64> {
        Ok(running(&self.get(&status_path(prefix)).await?))
    }
}

fn status_path(prefix: &str) -> String {
    format!(r#"/services?status=true&filters={{"name":["{prefix}"]}}"#)
}

fn running(services: &Value) -> u64 {
    items(services)
        .filter_map(|one| one["ServiceStatus"]["RunningTasks"].as_u64())
        .sum()
}

pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
