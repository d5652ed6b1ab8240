//! The way to log in to a machine.

use tokio::process::Command;

use crate::ssh::remote::Remote;

/// `[user@]host[:port]`, where the host may be an IPv6 address, or an alias of ssh's configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Login(Remote);

impl Login {
    /// Logins also come from the labels of nodes, and ssh passes them to the shell of a `ProxyCommand`. So only
    /// the characters of names are accepted.
    pub fn parse(text: &str) -> Result<Self, String> {
        let plain = text.strip_prefix("ssh://").unwrap_or(text);
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.@:[]".contains(&byte);
        if plain.starts_with('-') || plain.contains("@-") || !plain.bytes().all(is_allowed) {
            return Err(format!("{text:?} is no login: expected [USER@]HOST[:PORT]"));
        }
        Remote::parse(plain)
            .map(Self)
            .map_err(|why| format!("{text:?} is no login: {why}"))
    }

    /// Returns the address for a context. Without the socket, the docker CLI would reach the machine's dockerd, and
    /// `shoal` would follow the machine's own current context.
    pub fn url(&self) -> String {
        format!("ssh://{self}{}", shoal_provision::layout::SOCKET)
    }

    /// Returns whether the address of a context uses this login, with whichever socket.
    pub fn is_in(&self, url: &str) -> bool {
        let rest = url.strip_prefix(&format!("ssh://{self}"));
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    /// Adds the login and the command of the far shell to `ssh`, whose other options are complete.
    pub fn complete(&self, ssh: &mut Command, far_command: &str) {
        ssh.args(self.0.login_options());
        ssh.args(["-T", "--", self.0.host(), far_command]);
    }
}

impl std::fmt::Display for Login {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(formatter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_group_of_an_ipv6_address_is_no_port() {
        for (text, host, options) in [
            ("root@2001:db8::1", "2001:db8::1", "-l root"),
            ("2001:db8::a:22", "2001:db8::a:22", ""),
            ("2001:db8::", "2001:db8::", ""),
            ("[2001:db8::1]:22", "2001:db8::1", "-p 22"),
        ] {
            let login = Login::parse(text).unwrap();
            assert_eq!(login.0.host(), host);
            assert_eq!(login.0.login_options().join(" "), options);
            assert_eq!(Login::parse(&login.to_string()), Ok(login));
        }
        let refusal = Login::parse("2001:db8::1:22222").unwrap_err();
        assert!(refusal.contains("[ADDRESS]:PORT"), "{refusal}");
    }

    #[test]
    fn a_login_has_only_names() {
        for text in ["web-1", "me@192.0.2.1:2222", "me@[2001:db8::1]"] {
            assert_eq!(Login::parse(text).unwrap().to_string(), text);
        }
        let login = Login::parse("ssh://me@a").unwrap();
        assert_eq!(login.url(), "ssh://me@a/run/shoal/shoal.sock");
        assert!(
            login.is_in(&login.url()) && login.is_in("ssh://me@a") && !login.is_in("ssh://me@ab")
        );
        for text in [
            "",
            "-oProxyCommand",
            "me@-x",
            "a b",
            "$(id)@a",
            "a/run/x",
            "me:secret@a",
        ] {
            assert!(Login::parse(text).is_err(), "{text}");
        }
    }
}
