//! Logs in to machines, and finds the way to root there.
//!
//! ## Design notes
//! All logins are first tried side by side, without a terminal. Those that fail are repeated one by one in the
//! foreground, where ssh can ask about a host key or a password. No option touches the check of host keys.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use shoal_cli_client::ssh::login::Login;
use shoal_cli_client::ssh::session;
use shoal_cli_client::ssh::shell::OPTIONS;
use shoal_cli_client::ssh::shell::{ControlSocket, Master, Root, Session, Shell};
use shoal_kit::entropy::Entropy;
use shoal_render::prompt;
use shoal_render::terminal;
use tokio::io::AsyncBufReadExt as _;
use tokio::process::Command;

use super::board::side_by_side;

/// Tells the user and the connection, and then keeps the master open until its input ends.
const GREETING: &str = r#"sudo=password; command -v sudo >/dev/null || sudo=missing; [ "$(id -u)" != 0 ] || sudo=needless; [ $sudo != password ] || ! sudo -k -n true 2>/dev/null || sudo=free; echo "$(id -un) $sudo $SSH_CONNECTION"; exec cat >/dev/null"#;

/// Returns a shell for each login, in the same order.
pub(super) async fn all(logins: &[&Login]) -> Vec<anyhow::Result<Shell>> {
    let first = side_by_side(logins.iter().map(|login| log_in(login, false))).await;

    let mut password = None;
    let mut shells = Vec::new();
    for (login, mut answer) in logins.iter().zip(first) {
        if answer.is_err() && terminal::stdin_is_terminal() {
            answer = log_in(login, true).await;
        }
        shells.push(match answer {
            Ok((master, sudo)) => become_root(Arc::new(master), &sudo, &mut password).await,
            Err(error) => {
                Err(error.context(format!("cannot log in; 'ssh ssh://{login}' must work")))
            }
        });
    }
    shells
}

/// Returns the connection, and the greeting's word about sudo.
async fn log_in(login: &Login, may_ask: bool) -> anyhow::Result<(Master, String)> {
    // The path of a socket has at most 108 bytes, which the user's folder for temporary files may exceed.
    let folder = PathBuf::from(format!(
        "/tmp/shoal-ssh-{:016x}",
        Entropy::from_system().next_u64()
    ));
    let created = std::fs::DirBuilder::new().mode(0o700).create(&folder);
    created.with_context(|| format!("cannot create {}", folder.display()))?;
    let socket = ControlSocket(folder.join("master"));

    let mut ssh = if may_ask {
        Command::new("ssh")
    } else {
        session::ssh()
    };
    if !may_ask {
        ssh.args(["-o", "BatchMode=yes"]);
    }
    ssh.args(["-o", "ControlMaster=yes", "-o", "ControlPersist=no"]);
    ssh.args(OPTIONS).arg("-S").arg(&socket.0);
    login.complete(&mut ssh, &Session::marked(&["sh", "-c", GREETING]));
    let mut session = Session::start(ssh, None).await?;

    let mut greeting = String::new();
    session.output.read_line(&mut greeting).await?;
    let mut words = greeting.split_whitespace();
    let user = words
        .next()
        .context("the login has ended at once")?
        .to_owned();
    let sudo = words.next().unwrap_or_default().to_owned();
    let master = Master {
        login: login.clone(),
        user,
        address: words.nth(2).and_then(|word| word.parse().ok()),
        socket,
        _session: session,
    };
    Ok((master, sudo))
}

/// `last` is the password that was typed last. Most machines share it, so it is tried before the user is asked.
async fn become_root(
    master: Arc<Master>,
    sudo: &str,
    last: &mut Option<String>,
) -> anyhow::Result<Shell> {
    let with = |root| Shell {
        master: Arc::clone(&master),
        root,
    };
    match sudo {
        "needless" => return Ok(with(Root::Itself)),
        "free" => return Ok(with(Root::Sudo)),
        "missing" => bail!(
            "{} is not root, and the machine has no sudo: log in as root",
            master.user
        ),
        _ => {}
    }

    let user = with(Root::Itself);
    let accepts = async |password: &str| {
        let check = ["sudo", "-k", "-S", "-p", "", "true"];
        user.run(&check, format!("{password}\n").as_bytes()).await
    };
    if let Some(password) = last
        && accepts(password).await.is_ok()
    {
        return Ok(with(Root::SudoWith(password.clone())));
    }

    let password = prompt::read_secret(&format!("[sudo] password for {}: ", master.login))?;
    if password.is_empty() {
        bail!(
            "sudo needs the password of {}: type it, or pass it on standard input",
            master.user
        );
    }
    accepts(&password).await.context("sudo refuses")?;
    *last = Some(password.clone());
    Ok(with(Root::SudoWith(password)))
}
