//! Imports stacks from the dockerd on the `PATH`. Its services use `dnsrr` and host ports, because
//! dockerd's virtual addresses need IPVS, which a kernel may lack. Its images name a closed
//! local port, because dockerd asks the registry before each task.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use anyhow::{Context as _, bail, ensure};
use shoal_tests::command::{Process, run, run_with_input};
use shoal_tests::machines::{Machines, TESTED};
use shoal_tests::wait::until;
use shoal_tests::{image, servers};

/// Ends without a line break, and has a byte that is no UTF-8.
const KEY: &str = r"first\n\377\000last";

const SHOP: &str = r#"
version: "3.8"
services:
  db:
    image: 127.0.0.1:9/postgres
    user: web
    stop_signal: SIGINT
    environment: {PGDATA: /data/postgres}
    command:
      - sh
      - -ec
      - |
        if [ ! -e $$PGDATA ]; then
          initdb --no-sync --wal-segsize 1 --username postgres --pwfile /run/secrets/password
          echo 'host all all all md5' >>$$PGDATA/pg_hba.conf
        fi
        exec postgres -h 0.0.0.0 -k /data
    secrets: [password]
    volumes: ["rows:/data"]
    ports: [{target: 5432, published: 5432, mode: host}]
    deploy:
      endpoint_mode: dnsrr
      placement: {constraints: [node.labels.disk == ssd]}
  app:
    image: 127.0.0.1:9/postgres
    command: [sleep, "100000"]
    stop_signal: SIGKILL
    secrets: [password, key]
    configs: [motto]
    deploy:
      endpoint_mode: dnsrr
      placement: {constraints: ["node.id == ${M1}"]}
volumes:
  rows:
secrets:
  password: {file: password}
  key: {external: true}
configs:
  motto: {file: motto}
"#;

/// The machines `m1` and `m2`. Both clusters have `m1` as their manager.
struct Site {
    machines: Machines,
    /// Sets the hosts' `PATH` to the programs of the chosen dockerd.
    prelude: String,
}

impl Site {
    fn up(name: &str) -> anyhow::Result<Self> {
        let folder = run("sh", &["-c", r#"dirname "$(command -v dockerd)""#])?.ok()?;
        let site = Self {
            machines: Machines::up(name, 2)?,
            prelude: format!("set -e; PATH={folder}:$PATH; cd /var/tmp"),
        };
        for host in ["m1", "m2"] {
            let cgroup = format!("--cgroup-parent /shoal-lab/{name}/{host}/docker");
            site.on(
                host,
                &format!("setsid dockerd {cgroup} --log-opt max-size=9m >/var/log/dockerd 2>&1 &"),
            )?;
        }
        for host in ["m1", "m2"] {
            until(120, "dockerd answers", || {
                site.on(host, "docker version || { tail /var/log/dockerd; false; }")
                    .map(drop)
            })?;
        }

        let address = site.machines.lab.address("m1")?;
        let init = format!("docker swarm init --advertise-addr {address} >/dev/null");
        let token = site.on("m1", &format!("{init}; docker swarm join-token -q worker"))?;
        site.on(
            "m2",
            &format!("docker swarm join --token {token} {address}"),
        )?;

        let release = site.machines.release_around("release", "", TESTED)?;
        let ports = "--port 2378 --data-path-port 4790";
        site.machines
            .ok(&format!("machine add --release {release} {ports} m1 m2"))?;
        Ok(site)
    }

    fn on(&self, host: &str, script: &str) -> anyhow::Result<String> {
        let output = self
            .machines
            .on(host, &format!("{}; {script}", self.prelude))?;
        output.ok().with_context(|| format!("{host}: {script}"))
    }

    fn write(&self, host: &str, name: &str, content: &[u8]) -> anyhow::Result<()> {
        let path = self.machines.path(host, &format!("var/tmp/{name}"));
        Ok(fs::write(path, content)?)
    }

    fn add_image(&self, name: &str, archive: &[u8]) -> anyhow::Result<()> {
        for host in ["m1", "m2"] {
            self.write(host, "image.tar", archive)?;
            self.on(
                host,
                &format!("docker import image.tar {name}; rm image.tar"),
            )?;
        }
        Ok(())
    }

    /// Runs a script in the task of `shop_app`. `program` is `docker` or `shoal`.
    fn in_app(&self, program: &str, script: &str) -> anyhow::Result<String> {
        let container = format!("$({program} ps -q --filter name=shop_app)");
        self.on(
            "m1",
            &format!("{program} exec {container} sh -ec '{script}'"),
        )
    }

    fn query(&self, program: &str, sql: &str) -> anyhow::Result<String> {
        let login = "PGPASSWORD=$(cat /run/secrets/password) PGCONNECT_TIMEOUT=3";
        self.in_app(
            program,
            &format!(r#"{login} psql -h db -U postgres -Atc "{sql}""#),
        )
    }

    fn await_rows(&self, program: &str, expected: &str) -> anyhow::Result<()> {
        until(120, "the database has its rows", || {
            let rows = self.query(program, "select count(*) from orders")?;
            ensure!(rows == expected, "{rows} rows");
            Ok(())
        })
        .map(drop)
    }

    /// Runs `shoal` on the laptop, and kills it when it has printed these texts in their order.
    fn kill_after(&self, line: &str, texts: &[&str]) -> anyhow::Result<()> {
        let mut command = self.machines.shoal_command(line);
        let mut client = Process(command.stdout(Stdio::piped()).spawn()?);
        let mut lines = BufReader::new(client.0.stdout.take().context("no output")?).lines();
        for text in texts {
            if !lines.any(|line| line.is_ok_and(|line| line.contains(text))) {
                bail!("the client has ended before {text:?}");
            }
        }
        Ok(client.0.kill()?)
    }

    /// Runs `shoal` on the laptop, and kills it as soon as a script succeeds on `m1`.
    fn kill_when(&self, line: &str, script: &str) -> anyhow::Result<()> {
        let _client = Process(self.machines.shoal_command(line).spawn()?);
        let script = format!("timeout 120 sh -c 'until {script}; do sleep 0.02; done'");
        self.on("m1", &script).map(drop)
    }

    /// Returns a line with the name and the node of each running task.
    fn tasks(&self, program: &str, service: &str) -> anyhow::Result<String> {
        let format = "'{{.Name}} {{.Node}} {{.CurrentState}}'";
        let list = format!("{program} service ps --format {format} {service}");
        self.on(
            "m1",
            &format!("{list} | grep ' Running ' | cut -d' ' -f1,2 | sort"),
        )
    }

    fn down(self) -> anyhow::Result<()> {
        self.machines.down()
    }
}

fn deploy_shop(site: &Site) -> anyhow::Result<()> {
    site.add_image("127.0.0.1:9/postgres", &servers::postgres()?)?;
    site.write("m1", "shop.yaml", SHOP.as_bytes())?;
    site.on(
        "m1",
        &format!(
            "printf '{KEY}' | docker secret create key -
             echo sesame >password; echo fresh fish >motto
             docker volume create shop_rows
             docker node update --label-add disk=ssd m2
             M1=$(docker node inspect -f '{{{{.ID}}}}' m1) docker stack deploy -c shop.yaml shop"
        ),
    )?;
    until(120, "PostgreSQL answers in Docker", || {
        let rows = "create table if not exists orders as select generate_series(1, 1000) as id";
        site.query("docker", rows).map(drop)
    })
    .map(drop)
}

#[test]
fn a_database_moves_with_its_rows_and_secrets_and_returns() -> anyhow::Result<()> {
    let site = Site::up("import-shop")?;
    let machines = &site.machines;
    deploy_shop(&site)?;
    let files = "cat /run/secrets/key /motto | busybox sha256sum";
    let digest = site.in_app("docker", files)?;

    let refusal = machines.shoal("swarm import --yes shpo")?.refused()?;
    ensure!(refusal.contains("no stack or service shpo"), "{refusal}");
    let plan = machines.shoal("swarm import --yes")?;
    ensure!(
        plan.code == 1 && plan.out.contains("add --secrets"),
        "{plan:?}"
    );
    let plan = machines.ok("swarm import --secrets --dry-run")?;
    for text in [
        "disk=ssd on m2",
        "volume   shop_rows on m2",
        "shop_rows on m1 is not copied",
    ] {
        ensure!(plan.contains(text), "{plan}");
    }
    let declined = machines.shoal("swarm import --secrets")?.refused()?;
    ensure!(declined.contains("Nothing was changed"), "{declined}");
    ensure!(machines.ok("secret ls -q")?.is_empty());

    let import = "swarm import --secrets --yes shop";
    site.kill_when(import, "docker service ls | grep -q import-secrets")?;
    site.kill_after(import, &["copying the image"])?;
    site.kill_after(import, &["copying the volume"])?;
    site.query("docker", "insert into orders values (1001)")?;
    site.kill_after(import, &["stopping in Docker"])?;
    site.kill_after(import, &["stopping in Docker", "copying the volume"])?;

    let listing =
        "cd /var/lib/docker/volumes/shop_rows; find . -printf '%p %s %m %U %C@\\n' | sha256sum";
    let untouched = site.on("m2", listing)?;
    site.kill_when(import, "shoal service ls | grep -q shop_db")?;
    machines.ok(import)?;
    site.await_rows("shoal", "1001")?;
    ensure!(site.in_app("shoal", files)? == digest);
    ensure!(
        site.on(
            "m1",
            "docker service ls -q; docker images -q shoal-import-secrets"
        )? == ""
    );
    ensure!(site.on("m2", "shoal volume ls -q")? == "shop_rows");

    // Another run must not copy over the later writes.
    site.query("shoal", "insert into orders values (1002)")?;
    ensure!(machines.ok(import)? == "shop: imported");
    site.await_rows("shoal", "1002")?;
    let deploy = "M1=$(shoal node inspect -f '{{.ID}}' m1) shoal stack plan -c shop.yaml shop";
    site.on("m1", deploy)?;
    ensure!(site.on("m2", listing)? == untouched);

    let declined = machines.shoal("swarm import --undo shop")?;
    ensure!(declined.code == 1 && declined.out.contains("lack all that was written"));
    site.kill_after("swarm import --undo --yes", &["starting in Docker"])?;
    run_with_input(machines.shoal_command("swarm import --undo shop"), b"y\n")?.ok()?;
    site.await_rows("docker", "1001")?;
    ensure!(machines.ok("service ls -q")?.is_empty());

    let again = machines.shoal(import)?;
    ensure!(
        again.code == 1 && again.out.contains("may have newer data"),
        "{again:?}"
    );
    steps_refuse_by_themselves(&site)?;
    site.down()
}

/// The step on the machine does not rely on the plan, which may be outdated.
fn steps_refuse_by_themselves(site: &Site) -> anyhow::Result<()> {
    let files = "find /var/lib/shoal/volumes/shop_rows/_data -printf '%p %s %C@\\n' | sha256sum";
    let before = site.on("m2", files)?;
    let refuses = |reason: &str| {
        let step = "shoal import-step copy-volume shop_rows --last other";
        let refusal = site.machines.on("m2", step)?.refused()?;
        ensure!(refusal.contains(reason), "{refusal}");
        Ok(())
    };

    refuses("stop that container")?;
    site.on("m1", "docker service rm shop_db")?;
    until(60, "the step finds Shoal's volume", || {
        refuses("Shoal has another volume")
    })?;
    ensure!(site.on("m2", files)? == before);
    Ok(())
}

/// Each task notes its slot in both of its volumes. `docker service update` sorts the mounts, and
/// would replace the tasks if they had another order.
const PARTS: &str = "docker service create -d --name parts --stop-signal SIGKILL \
    --constraint node.hostname==m2 --mount src=common,dst=/node \
    --mount 'src=part-{{.Task.Slot}},dst=/slot' -e 'SLOT={{.Task.Slot}}' 127.0.0.1:9/page \
    sh -c 'echo $SLOT >>/slot/starts; touch /node/$SLOT; exec sleep 100000'";

fn await_tasks(site: &Site, program: &str, service: &str, expected: &str) -> anyhow::Result<()> {
    until(120, "the tasks run", || {
        let tasks = site.tasks(program, service)?;
        ensure!(tasks == expected, "{tasks}");
        Ok(())
    })
    .map(drop)
}

#[test]
fn each_slot_starts_with_its_data_in_both_directions() -> anyhow::Result<()> {
    let site = Site::up("import-slots")?;
    let machines = &site.machines;
    site.add_image("127.0.0.1:9/page", &image::busybox()?)?;

    // No scheduler would choose this layout by itself.
    let layout = "parts.1 m2\nparts.2 m1\nparts.3 m2\nparts.4 m2";
    site.on("m1", PARTS)?;
    await_tasks(&site, "docker", "parts", "parts.1 m2")?;
    site.on(
        "m1",
        "docker service update -d --constraint-rm node.hostname==m2 --replicas 2 parts",
    )?;
    await_tasks(&site, "docker", "parts", "parts.1 m2\nparts.2 m1")?;
    site.on(
        "m1",
        "docker node update --availability pause m1; docker service scale -d parts=4",
    )?;
    await_tasks(&site, "docker", "parts", layout)?;
    site.on("m1", "docker node update --availability active m1")?;

    let starts = |root: &str| {
        let files = format!("cd /var/lib/{root}/volumes; cat part-*/_data/starts; ls common/_data");
        site.on("m2", &format!("{files} | cat"))
            .map(|text| text.replace('\n', " "))
    };
    let await_starts = |root: &str, expected: &str| {
        until(60, "each task has started once more", || {
            let found = starts(root)?;
            ensure!(found == expected, "{found}");
            Ok(())
        })
    };
    let settings = |program: &str| {
        let spec = "'{{json .Spec.Labels}} {{json .Spec.TaskTemplate.Placement.Constraints}}'";
        let nodes = format!("{program} node ls --format '{{{{.Availability}}}}'");
        site.on(
            "m1",
            &format!("{program} service inspect -f {spec} parts; {nodes}"),
        )
    };
    let original = settings("docker")?;

    site.kill_when("swarm import --yes", "shoal node ls | grep -q Pause")?;
    machines.ok("swarm import --yes")?;
    ensure!(site.tasks("shoal", "parts")? == layout);
    await_starts("shoal", "1 1 3 3 4 4 1 3 4")?;
    ensure!(settings("shoal")? == original);

    for host in ["m1", "m2"] {
        site.on(host, "docker container prune -f && docker image prune -af")?;
    }
    let undone = machines.ok("swarm import --undo --yes parts")?;
    ensure!(undone.contains("to Docker on m2"), "{undone}");
    let findings = machines.shoal("doctor")?;
    ensure!(findings.out.contains("[image-port-taken]"), "{findings:?}");
    ensure!(site.tasks("docker", "parts")? == layout);
    await_starts("docker", "1 1 3 3 4 4 1 3 4")?;
    ensure!(settings("docker")? == original);
    site.down()
}

/// `seed` ends, and so does the first slot of `shards`. Each task notes its start.
const ONCE: &str = r#"
version: "3.8"
services:
  seed:
    image: 127.0.0.1:9/page
    command: sh -c 'echo seed >>/runs/once'
    volumes: ["/var/tmp/runs:/runs"]
    deploy: &once
      endpoint_mode: dnsrr
      restart_policy: {condition: none}
      placement: {constraints: [node.role == manager]}
  shards:
    image: 127.0.0.1:9/page
    command: [sh, -c, 'echo $$SLOT >>/runs/once; [ $$SLOT = 1 ] || exec sleep 100000']
    environment: {SLOT: "{{.Task.Slot}}"}
    stop_signal: SIGKILL
    volumes: ["/var/tmp/runs:/runs"]
    deploy: {<<: *once, replicas: 2}
"#;

fn await_starts(site: &Site, expected: &str) -> anyhow::Result<()> {
    until(60, "the tasks have noted their starts", || {
        let starts = site.on("m1", "sort runs/once | xargs")?;
        ensure!(starts == expected, "{starts}");
        Ok(())
    })
    .map(drop)
}

fn create_other_services(site: &Site) -> anyhow::Result<()> {
    site.add_image("127.0.0.1:9/page", &image::busybox()?)?;
    site.write("m1", "once.yaml", ONCE.as_bytes())?;
    site.on(
        "m1",
        "for port in 5000 5001; do
           setsid shoal registry --listen 127.0.0.1:$port --data-root /var/lib/$port >$port.log 2>&1 &
           docker tag 127.0.0.1:9/page 127.0.0.1:$port/page:1
           timeout 60 sh -c \"until docker push 127.0.0.1:$port/page:1; do sleep 0.1; done\"
         done
         create='docker service create -d --stop-signal SIGKILL'
         $create --name pulled --constraint node.role==manager 127.0.0.1:5000/page:1 sleep 100000
         $create --name copied --constraint node.role==manager 127.0.0.1:5001/page:1 sleep 100000
         kill $!
         mkdir runs share
         docker volume create -o type=none -o o=bind -o device=/var/tmp/share share
         $create --name agent --mode global --network host --mount src=share,dst=/share 127.0.0.1:9/page sleep 100000
         $create --name migrate --mode replicated-job --constraint node.role==manager \
           --mount type=bind,src=/var/tmp/runs,dst=/runs 127.0.0.1:9/page sh -c 'echo run >>/runs/log'
         docker stack deploy --resolve-image never -c once.yaml once
         $create --name cache --mount dst=/cache 127.0.0.1:9/page sleep 100000
         $create --name labelled --credential-spec file://spec.json --replicas 0 127.0.0.1:9/page",
    )?;
    until(120, "Docker runs the services", || {
        let replicas = site.on("m1", "docker service ls --format {{.Replicas}}")?;
        let expected = "2/2\n1/1\n1/1\n0/0\n0/1 (1/1 completed)\n0/1\n1/2\n1/1";
        ensure!(replicas == expected, "{replicas}");
        let ended = site.on("m1", "docker stack ps once | grep -c Complete")?;
        ensure!(ended == "2", "{ended} tasks have ended");
        Ok(())
    })
    .map(drop)
}

#[test]
fn other_services_move_and_a_blocked_one_stays() -> anyhow::Result<()> {
    let site = Site::up("import-kinds")?;
    let machines = &site.machines;
    create_other_services(&site)?;

    let import = machines.shoal("swarm import --yes")?;
    ensure!(
        import.err.contains("cannot import cache, labelled"),
        "{import:?}"
    );
    for text in [
        "anonymous volume at /cache",
        "Shoal refuses: service labelled",
        "once_seed has ended, and does not run again",
        "once_shards has ended in 1 of 2 slots",
        "tasks on m2 lose these defaults of dockerd: log-opts (max-size)",
    ] {
        ensure!(import.out.contains(text), "{import:?}");
    }
    let list = |program: &str| {
        site.on(
            "m1",
            &format!("{program} service ls --format {{{{.Name}}}}"),
        )
    };
    ensure!(list("docker")? == "cache\nlabelled\nmigrate\nonce_seed");
    ensure!(list("shoal")? == "agent\ncopied\nmigrate\nonce_seed\nonce_shards\npulled");

    let field =
        |path: &str, name: &str| machines.ok(&format!("service inspect -f {{{{{path}}}}} {name}"));
    let image = ".Spec.TaskTemplate.ContainerSpec.Image";
    ensure!(field(image, "pulled")?.starts_with("127.0.0.1:5000/page:1@sha256:"));
    ensure!(field(image, "copied")?.starts_with("127.0.0.1:5001/page:imported-"));
    ensure!(site.tasks("shoal", "agent")?.lines().count() == 2);
    ensure!(
        site.on("m1", "shoal volume inspect -f {{.Options.device}} share")? == "/var/tmp/share"
    );

    ensure!(machines.ok("service ps -q migrate")?.is_empty());
    ensure!(field(".Spec.Labels", "migrate")? == "map[]");
    machines.ok("service run migrate")?;
    ensure!(site.on("m1", "cat runs/log")? == "run\nrun");

    site.on("m1", "shoal stack deploy -c once.yaml once")?;
    await_starts(&site, "1 2 2 seed")?;
    machines.ok("service update -d --force once_seed")?;
    await_starts(&site, "1 2 2 seed seed")?;
    // A new image under the same tag is a change.
    site.write("m1", "image.tar", &image::busybox()?)?;
    let deploy = "shoal import -c 'ENV A=1' image.tar 127.0.0.1:9/page; shoal stack deploy -d -c once.yaml once";
    site.on("m1", deploy)?;
    await_starts(&site, "1 1 2 2 2 seed seed seed")?;

    machines.ok("swarm import --yes --discard-anonymous-volumes cache")?;
    let undo = machines.shoal("swarm import --undo --yes")?;
    ensure!(
        undo.code == 0 && undo.err.contains("tasks of once_shards again"),
        "{undo:?}"
    );
    let all = "agent\ncache\ncopied\nlabelled\nmigrate\nonce_seed\nonce_shards\npulled";
    ensure!(list("docker")? == all);
    await_starts(&site, "1 1 1 2 2 2 2 seed seed seed")?;
    ensure!(site.on("m1", "cat runs/log")? == "run\nrun");
    site.down()
}
