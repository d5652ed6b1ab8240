//! Tells a member the new address of a manager.
//!
//! ## Design notes
//! The former addresses stay until the next session, which replaces the whole list. The new address may belong to a
//! manager that was cut off from the others, and the node must still find those.

use std::time::Duration;

use futures::future::join_all;
use shoal_agent::SessionInfo;
use shoal_kit::ca_client::{self, CaError};
use shoal_kit::tls::{self, DialError, DialOptions};
use shoal_proto::error::{Failure, chain};

use super::Member;

const DIAL_LIMIT: Duration = Duration::from_secs(3);
const RENEWAL_LIMIT: Duration = Duration::from_secs(5);
/// The agent first ends its pause, and may try former addresses before the new one.
const SESSION_LIMIT: Duration = Duration::from_secs(30);

impl Member {
    /// Stores those of `addrs` at which managers of this cluster answer, and waits for a session. Changes nothing if
    /// none answers, or if the node is connected.
    pub(crate) async fn reconnect(&self, addrs: &[String]) -> Result<(), Failure> {
        let verified = self.verify(addrs).await?;
        let former = self.session();
        if former.is_removed {
            return Err(removed());
        }
        // The agent notices only after some seconds that its manager has left the address.
        if former.connected && self.verify(&self.managers()).await.is_ok() {
            return Ok(());
        }

        self.renew_if_expired(&verified).await?;
        self.agent.suggest_managers(self.add_managers(verified)?);
        if former.connected {
            self.agent.reconnect();
        }
        self.wait_for_session_after(&former).await
    }

    /// Returns the addresses that prove by TLS to be managers of this node's cluster. Fails if there is none.
    async fn verify(&self, addrs: &[String]) -> Result<Vec<String>, Failure> {
        let options = DialOptions {
            connect_timeout: DIAL_LIMIT,
            ..DialOptions::default()
        };
        let dial = async |addr: &String| {
            let path = self.core.path_to(addr);
            let stream = tls::dial(&self.core.identity, &path, &options).await;
            stream.map(|_| addr.clone())
        };
        managers_among(join_all(addrs.iter().map(dial)).await)
    }

    /// The regular renewal pauses for half a minute, and no session begins without it. It takes over if the managers
    /// cannot issue a certificate yet.
    async fn renew_if_expired(&self, managers: &[String]) -> Result<(), Failure> {
        if self.core.identity.is_valid() {
            return Ok(());
        }
        match ca_client::renew(&self.core.identity, managers, RENEWAL_LIMIT).await {
            Err(error) if error.is_final() => Err(Failure::unavailable(format!(
                "cannot renew the expired certificate of this node: {}",
                chain(&error)
            ))),
            _ => Ok(()),
        }
    }

    /// Writes the addresses to `node.json`, and returns the whole list.
    fn add_managers(&self, added: Vec<String>) -> Result<Vec<String>, Failure> {
        let mut known = self.core.file.lock();
        let mut file = known.clone();
        file.managers.retain(|addr| !added.contains(addr));
        file.managers.splice(..0, added);
        file.write(&self.core.options.data_dir)?;

        *known = file;
        Ok(known.managers.clone())
    }

    async fn wait_for_session_after(&self, former: &SessionInfo) -> Result<(), Failure> {
        // A manager that has started again gives out the same session ids.
        let is_new = |info: &SessionInfo| info.connected && info != former;
        let mut session = self.agent.session();
        let answered = session.wait_for(|info| is_new(info) || info.is_removed);
        let is_connected = tokio::time::timeout(SESSION_LIMIT, answered)
            .await
            .is_ok_and(|info| info.is_ok_and(|info| !info.is_removed));

        match self.session() {
            _ if is_connected => Ok(()),
            info if info.is_removed => Err(removed()),
            info => Err(Failure::unavailable(format!(
                "this node has stored the address and keeps trying, but no manager accepted its \
                 session within {} s: {}",
                SESSION_LIMIT.as_secs(),
                info.error
            ))),
        }
    }
}

fn removed() -> Failure {
    Failure::unavailable(CaError::NodeRemoved.to_string())
}

/// Returns the addresses of the successful dials, or else the reasons of all failures.
fn managers_among(dials: Vec<Result<String, DialError>>) -> Result<Vec<String>, Failure> {
    let mut managers = Vec::new();
    let mut reasons = Vec::new();
    for dial in dials {
        match dial {
            Ok(addr) if managers.contains(&addr) => {}
            Ok(addr) => managers.push(addr),
            Err(error) => reasons.push(chain(&error)),
        }
    }

    if managers.is_empty() {
        return Err(Failure::unavailable(format!(
            "found no manager of this node's cluster, and changed nothing: {}",
            reasons.join("; ")
        )));
    }
    Ok(managers)
}

#[cfg(test)]
mod tests {
    use shoal_kit::tls::TrustError;

    use super::*;

    #[test]
    fn only_verified_addresses_count() {
        let manager = || Ok("a:2377".to_owned());
        let worker = || {
            Err(DialError::Untrusted {
                addr: "b:2377".to_owned(),
                source: TrustError::NotAManager,
            })
        };
        let found = managers_among(vec![worker(), manager(), manager()]);
        assert_eq!(found.unwrap(), ["a:2377"]);

        let message = managers_among(vec![worker()]).unwrap_err().message;
        assert!(message.ends_with("b:2377: the node at this address is not a manager"));
    }
}
