//! Tests of mounts whose paths contain symbolic links.

use anyhow::ensure;
use shoal_tests::image::NAME;

use super::host::Host;

#[test]
fn a_subpath_never_mounts_the_whole_volume() -> anyhow::Result<()> {
    let host = Host::new("subpath")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;

    daemon.script(
        "--rm -v parts:/v",
        "cd /v; mkdir a; touch a/own; ln -s / root; ln -s .. a/up; ln -s a inner",
    )?;
    let list = |subpath: &str| {
        let mount = format!("src=parts,dst=/v,volume-subpath={subpath}");
        // Older docker CLIs do not know the option.
        let words = [
            "-H",
            &daemon.socket,
            "run",
            "--rm",
            "--mount",
            &mount,
            NAME,
            "ls",
            "/v",
        ];
        super::run(&super::binary(), &words)
    };

    for subpath in ["root", "root/.", "a/up"] {
        let said = list(subpath)?.refused()?;
        ensure!(said.contains("link to the root"), "{subpath}: {said}");
    }
    ensure!(list("inner")?.ok()? == "own\nup");
    ensure!(list(".")?.ok()? == "a\ninner\nroot");
    daemon.stop()
}

#[test]
fn copies_reach_mounts_behind_links() -> anyhow::Result<()> {
    let host = Host::new("cp-links")?;
    let daemon = host.start("a", &[])?;
    daemon.load_image()?;

    daemon.script("--name base", "mkdir /real; ln -s /real /alias")?;
    daemon.line("commit base linked")?;
    daemon.line("create --name box --read-only -v open:/alias/open -v shut:/alias/shut:ro --tmpfs /alias/tmp linked sleep 999")?;
    let file = host.write("file", "x")?;
    let copy = |to: &str| daemon.docker(&["cp", &file, &format!("box:{to}")]);

    copy("/alias/open/stopped")?.ok()?;
    daemon.line("start box")?;
    for to in ["/alias/open/a", "/real/open/b", "/alias/tmp/c"] {
        copy(to)?.ok()?;
    }
    ensure!(daemon.line("exec -w /real box cat open/stopped open/a open/b tmp/c")? == "xxxx");
    for (to, reason) in [
        ("/alias/shut", "volume is marked"),
        ("/real", "rootfs is marked"),
    ] {
        let said = copy(to)?.refused()?;
        ensure!(said.contains(reason), "{to}: {said}");
    }
    daemon.line("rm -f box")?;
    daemon.stop()
}
