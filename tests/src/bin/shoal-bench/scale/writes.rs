//! Durable writes a second: new configs through the API, beside new keys through etcd's gRPC. Both go to the leader.

use std::os::unix::fs::FileExt;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail};
use futures::future::try_join_all;
use serde_json::json;
use shoal_tests::command::{Process, command};
use shoal_tests::lab::Lab;
use shoal_tests::wait::now;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic_prost::ProstCodec;

use super::api::Api;
use crate::figures::seconds;

const CLIENTS: [usize; 2] = [1, 64];
const DURATION: Duration = Duration::from_secs(5);
const VALUE_BYTES: usize = 255;

trait Client {
    async fn write(&mut self, key: String) -> anyhow::Result<()>;
}

impl Client for Api {
    async fn write(&mut self, key: String) -> anyhow::Result<()> {
        let config = json!({"Name": key, "Data": "AAAA".repeat(VALUE_BYTES / 3)});
        self.post("/configs/create", &config).await
    }
}

#[derive(prost::Message)]
struct Put {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(bytes, tag = "2")]
    value: Vec<u8>,
}

#[derive(prost::Message)]
struct Header {
    #[prost(uint64, tag = "2")]
    member: u64,
}

#[derive(prost::Message)]
struct Status {
    #[prost(message, required, tag = "1")]
    header: Header,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

struct Etcd(Grpc<Channel>);

impl Etcd {
    async fn connect(url: &str) -> anyhow::Result<Self> {
        let channel = Channel::from_shared(url.to_owned())?.connect().await?;
        Ok(Self(Grpc::new(channel)))
    }

    async fn call<T, U>(&mut self, path: &str, request: T) -> anyhow::Result<U>
    where
        T: prost::Message + 'static,
        U: prost::Message + Default + 'static,
    {
        self.0.ready().await?;
        let answer = self.0.unary(
            tonic::Request::new(request),
            path.parse()?,
            ProstCodec::default(),
        );
        Ok(answer.await?.into_inner())
    }

    async fn leads(url: &str) -> anyhow::Result<bool> {
        let mut member = Self::connect(url).await?;
        let status: Status = member.call("/etcdserverpb.Maintenance/Status", ()).await?;
        Ok(status.leader == status.header.member)
    }
}

impl Client for Etcd {
    async fn write(&mut self, key: String) -> anyhow::Result<()> {
        let value = vec![0; VALUE_BYTES];
        self.call("/etcdserverpb.KV/Put", Put { key, value }).await
    }
}

/// Returns the writes a second for each number of clients.
async fn rates<C: Client>(
    connect: impl AsyncFn() -> anyhow::Result<C>,
) -> anyhow::Result<Vec<f64>> {
    let mut rates = Vec::new();
    for count in CLIENTS {
        let clients = try_join_all((0..count).map(|_| connect())).await?;
        let begin = now();
        let writers = clients
            .into_iter()
            .enumerate()
            .map(async |(number, mut client)| {
                let mut written = 0_u32;
                while begin.elapsed() < DURATION {
                    client
                        .write(format!("key-{count}-{number}-{written}"))
                        .await?;
                    written += 1;
                }
                anyhow::Ok(written)
            });
        let written: u32 = try_join_all(writers).await?.iter().sum();
        rates.push(f64::from(written) / seconds(begin.elapsed()));
    }
    Ok(rates)
}

/// Runs etcd on the hosts of the lab, so that it has the same disk. Its clients use TCP instead of a Unix socket, and
/// its peers use no TLS.
async fn etcd_rates(lab: &Lab, hosts: &[&str]) -> anyhow::Result<Vec<f64>> {
    let program = std::env::var("SHOAL_ETCD").context("SHOAL_ETCD names no program")?;
    let urls = hosts
        .iter()
        .map(|host| Ok(format!("http://{}", lab.address(host)?)));
    let urls = urls.collect::<anyhow::Result<Vec<_>>>()?;
    let peers = hosts
        .iter()
        .zip(&urls)
        .map(|(host, url)| format!("{host}={url}:2480"));
    let peers = Vec::from_iter(peers).join(",");

    let mut members = Vec::new();
    for (host, url) in hosts.iter().zip(&urls) {
        let line = format!(
            "--target {} --net {program} --name {host} --data-dir {}/{host}/etcd --initial-cluster {peers} \
             --listen-peer-urls {url}:2480 --initial-advertise-peer-urls {url}:2480 \
             --listen-client-urls {url}:2479 --advertise-client-urls {url}:2479",
            lab.daemon(host)?,
            lab.dir(),
        );
        let mut member = command("nsenter", &Vec::from_iter(line.split(' ')));
        members.push(Process(
            member.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?,
        ));
    }

    for url in urls.iter().cycle().take(300) {
        let url = format!("{url}:2479");
        if Etcd::leads(&url).await.is_ok_and(|leads| leads) {
            return rates(async || Etcd::connect(&url).await).await;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    bail!("etcd elects no leader")
}

fn syncs_a_second(folder: &str) -> anyhow::Result<f64> {
    const SYNCS: u32 = 1_000;

    let file = tempfile::tempfile_in(folder)?;
    let begin = now();
    for _ in 0..SYNCS {
        file.write_all_at(&[1; VALUE_BYTES], 0)?;
        file.sync_data()?;
    }
    Ok(f64::from(SYNCS) / seconds(begin.elapsed()))
}

pub(super) async fn measure() -> anyhow::Result<()> {
    for hosts in [&["m1"][..], &["m1", "m2", "m3"]] {
        let lab = Lab::up("bench-scale", hosts.len().try_into()?, 0)?;
        println!(
            "{:<44} {:>9.0} /s",
            "the disk's own sync",
            syncs_a_second(&lab.dir())?
        );
        let theirs = etcd_rates(&lab, hosts).await?;
        let ours = rates(async || Api::connect(&lab, "m1").await).await?;

        for ((clients, ours), theirs) in CLIENTS.iter().zip(ours).zip(theirs) {
            let what = format!("writes, managers: {}, clients: {clients}", hosts.len());
            println!(
                "{what:<44} {ours:>9.0} /s  etcd {theirs:>9.0} /s  ratio {:>6.2}x",
                ours / theirs
            );
        }
        lab.down()?;
    }
    Ok(())
}
