//! Takes the application in `tests/shop`, with PostgreSQL, Redis and nginx, from one machine to a cluster.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use shoal_tests::command::{command, run, run_with_input};
use shoal_tests::lab::{Lab, binary};
use shoal_tests::servers;
use shoal_tests::wait::until;

use crate::survive::leader;

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/shop");
const HOSTS: [&str; 3] = ["m1", "m2", "m3"];
/// The host that gets the images and the commands, and has the database's volume.
const HOME: &str = "m2";
const DEPLOY: &str = "stack deploy -c compose.yaml shop";

#[test]
fn one_file_goes_from_a_machine_to_a_cluster_with_its_rows() -> anyhow::Result<()> {
    let shop = Shop::new()?;
    runs_on_one_machine(&shop).context("compose up")?;
    moves_to_the_cluster(&shop).context("the first deployment")?;
    let stores = [shop.containers("db")?, shop.containers("cache")?];

    rolls_out_a_changed_config(&shop).context("the changed config")?;
    outlasts_the_leader(&shop).context("the loss of the leader")?;
    rolls_back(&shop).context("the rollback")?;
    ensure!(
        stores == [shop.containers("db")?, shop.containers("cache")?],
        "a store was restarted"
    );

    shop.shoal("stack rm shop")?;
    shop.lab.until_empty(&HOSTS)?;
    ensure!(shop.shoal("volume ls -q")? == "shop_rows");
    shop.lab.down()
}

fn runs_on_one_machine(shop: &Shop) -> anyhow::Result<()> {
    shop.shoal("compose up --detach")?;
    shop.serves(
        HOME,
        "orders?apples",
        "release 1, schema 1: apples; last apples",
    )?;
    shop.has_migrated("1")?;
    shop.shoal("compose down")?;
    ensure!(shop.containers("")?.is_empty());
    Ok(())
}

fn moves_to_the_cluster(shop: &Shop) -> anyhow::Result<()> {
    shop.shoal(DEPLOY)?;
    shop.has_migrated("1 1")?;
    for host in HOSTS {
        shop.serves(
            host,
            "orders?beans",
            "release 1, schema 1: apples beans; last beans",
        )?;
    }
    let listed = shop
        .lab
        .ok("m3", "stack ls --format {{.Name}},{{.Services}}")?;
    ensure!(listed == "shop,5", "{listed}");

    let before = shop.containers("")?;
    shop.shoal(DEPLOY)?;
    ensure!(
        shop.containers("")? == before,
        "an unchanged file has replaced tasks"
    );
    shop.has_migrated("1 1")
}

fn rolls_out_a_changed_config(shop: &Shop) -> anyhow::Result<()> {
    let app = shop.containers("app")?;
    shop.edit("nginx.conf", "spring", "summer")?;
    let plan = shop.shoal("stack plan -c compose.yaml shop")?;
    let restarted = Vec::from_iter(plan.lines().filter(|line| line.starts_with("restart")));
    ensure!(
        matches!(restarted[..], [line] if line.contains("shop_web")),
        "{plan}"
    );
    shop.serves("m1", "banner", "spring")?;

    shop.shoal(DEPLOY)?;
    shop.serves("m1", "banner", "summer")?;
    ensure!(
        shop.containers("app")? == app,
        "a service without the config was restarted"
    );
    shop.has_migrated("1 1")
}

/// The client ends and the leader dies while the migration of release 2 runs.
fn outlasts_the_leader(shop: &Shop) -> anyhow::Result<()> {
    let lab = &shop.lab;
    let app = shop.containers("app")?;
    shop.edit(".env", "RELEASE=1", "RELEASE=2")?;
    shop.edit("nginx.conf", "summer", "autumn")?;
    shop.shoal(&format!("{DEPLOY} --detach"))?;
    until(60, "the migration begins", || shop.has_migrated("1 1 2"))?;

    let mut dead = String::new();
    until(60, "the cluster has a leader", || {
        leader(lab, HOME).map(|name| dead = name)
    })?;
    lab.shoal(&["kill", "-9", &dead])?.ok()?;
    let survivor = if dead == "m3" { "m1" } else { "m3" };
    until(60, "another manager leads", || {
        ensure!(leader(lab, survivor)? != dead);
        Ok(())
    })?;
    shop.serves(
        survivor,
        "orders?corn",
        "release 1, schema 1: apples beans corn; last corn",
    )?;
    lab.shoal(&["start", &dead])?.ok()?;
    ensure!(
        shop.containers("app")? == app,
        "the application has not waited for the migration"
    );
    shop.serves(survivor, "banner", "summer")?;

    until(60, "the order that ends the migration is taken", || {
        let page = shop.page(survivor, "orders?dates")?;
        ensure!(page.ends_with("dates; last dates"), "{page}");
        Ok(())
    })?;
    until(120, "the new leader completes the deployment", || {
        let stack = lab.get(HOME, "/shoal/v1/stacks/shop")?;
        ensure!(stack["State"] == "deployed", "{stack}");
        Ok(())
    })?;
    shop.serves(&dead, "banner", "autumn")?;
    shop.serves(
        &dead,
        "orders",
        "release 2, schema 2: apples beans corn dates; last dates",
    )?;
    shop.has_migrated("1 1 2")
}

/// The services and the config return, while the database keeps its rows and its schema.
fn rolls_back(shop: &Shop) -> anyhow::Result<()> {
    shop.shoal("stack rollback shop")?;
    shop.serves("m3", "banner", "summer")?;
    shop.serves(
        "m3",
        "orders",
        "release 1, schema 2: apples beans corn dates; last dates",
    )
}

struct Shop {
    lab: Lab,
    /// A copy of the application's files.
    folder: String,
}

impl Shop {
    fn new() -> anyhow::Result<Self> {
        let lab = Lab::up("shop", 3, 0)?;
        // On a busy machine, the killed leader could stay away for long enough to lose its tasks.
        lab.own_cli(HOME, "swarm update --node-down-after 10m")?
            .ok()?;
        for (name, files) in [
            ("127.0.0.1:9/postgres", servers::postgres()?),
            ("127.0.0.1:9/redis", servers::redis()?),
            ("127.0.0.1:9/nginx", servers::nginx()?),
        ] {
            run_with_input(lab.docker_command(HOME, &["import", "-", name]), &files)?.ok()?;
        }

        let folder = format!("{}/files", lab.dir());
        run("cp", &["-r", SOURCE, &folder])?.ok()?;
        // PostgreSQL does not run as root, and has to read the password.
        run("chmod", &["-R", "a+r", &folder])?.ok()?;
        std::fs::write(
            format!("{folder}/.env"),
            format!("RELEASE=1\nDATA_NODE={HOME}\n"),
        )?;
        Ok(Self { lab, folder })
    }

    /// Runs a command of `shoal` in the application's folder.
    fn shoal(&self, line: &str) -> anyhow::Result<String> {
        let mut shoal = command("timeout", &["240"]);
        shoal.arg(std::fs::canonicalize(binary())?);
        shoal
            .args(["-H", &self.lab.socket(HOME)])
            .args(line.split(' '));
        shoal.current_dir(&self.folder).env_remove("RELEASE");
        run_with_input(shoal, b"")?
            .ok()
            .with_context(|| format!("shoal {line}"))
    }

    fn edit(&self, file: &str, old: &str, new: &str) -> anyhow::Result<()> {
        let path = format!("{}/{file}", self.folder);
        let text = std::fs::read_to_string(&path)?;
        Ok(std::fs::write(path, text.replace(old, new))?)
    }

    /// Returns the running and stopped containers on all hosts of the services whose names begin with `prefix`.
    fn containers(&self, prefix: &str) -> anyhow::Result<BTreeSet<String>> {
        let mut all = BTreeSet::new();
        for host in HOSTS {
            let ids = self
                .lab
                .ok(host, &format!("ps -aq -f name=^shop.{prefix}"))?;
            all.extend(ids.lines().map(str::to_owned));
        }
        Ok(all)
    }

    fn page(&self, host: &str, path: &str) -> anyhow::Result<String> {
        let url = format!("http://127.0.0.1:8080/{path}");
        self.lab
            .on(host, &["curl", "-sS", "--noproxy", "*", "-m", "20", &url])?
            .ok()
    }

    /// Waits until three requests in a row, one for each replica, get the expected page.
    fn serves(&self, host: &str, path: &str, expected: &str) -> anyhow::Result<()> {
        until(60, &format!("{host} serves {expected:?}"), || {
            for _ in 0..3 {
                let page = self.page(host, path)?;
                ensure!(page == expected, "{page}");
            }
            Ok(())
        })
        .map(drop)
    }

    /// Checks the releases of all runs of the migration that have begun.
    fn has_migrated(&self, expected: &str) -> anyhow::Result<()> {
        let db = self.shoal("ps -q -f name=^shop.db")?;
        let query = "SELECT release FROM migrations ORDER BY number";
        let psql = [
            "exec", &db, "psql", "-h", "/data", "-Atc", query, "postgres", "shop",
        ];
        let releases = self.lab.docker(HOME, &psql)?.ok()?.replace('\n', " ");
        ensure!(releases == expected, "the migration has run for {releases}");
        Ok(())
    }
}
