use std::net::{IpAddr, Ipv6Addr};

/// The listener that the contexts of new users name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserEndpoint {
    /// DNS names and IP addresses of the listener, the best one first. Empty if it serves all addresses of the node.
    pub hosts: Vec<String>,
    pub port: u16,
    /// Certificates that vouch for an operator's certificate of the daemon, in PEM format. Empty if the listener's
    /// certificate is from the users' authority.
    pub authorities_pem: String,
}

impl UserEndpoint {
    /// Prefers the address that the node advertises, because other machines are known to reach it.
    pub(crate) fn url(&self, advertised: IpAddr) -> String {
        let advertised = advertised.to_string();
        let host = match self.hosts.first() {
            Some(first) if !self.hosts.contains(&advertised) => first,
            _ => &advertised,
        };

        match host.parse::<Ipv6Addr>() {
            Ok(_) => format!("tcp://[{host}]:{}", self.port),
            Err(_) => format!("tcp://{host}:{}", self.port),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(hosts: &[&str], advertised: &str) -> String {
        let endpoint = UserEndpoint {
            hosts: hosts.iter().map(ToString::to_string).collect(),
            port: 2376,
            authorities_pem: String::new(),
        };
        endpoint.url(advertised.parse().unwrap())
    }

    #[test]
    fn a_context_names_the_advertised_address_if_the_listener_serves_it() {
        assert_eq!(url(&[], "192.0.2.1"), "tcp://192.0.2.1:2376");
        assert_eq!(url(&[], "2001:db8::1"), "tcp://[2001:db8::1]:2376");
        assert_eq!(
            url(&["m1", "192.0.2.1"], "192.0.2.1"),
            "tcp://192.0.2.1:2376"
        );
        assert_eq!(url(&["m1", "192.0.2.9"], "192.0.2.1"), "tcp://m1:2376");
    }
}
