//! The steps of ACME: the account, an order, its completion, and the time for a renewal.

#[cfg(test)]
pub(crate) mod tests;

use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use instant_acme::{
    AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType, ExternalAccountKey,
    Identifier, NewAccount, NewOrder, OrderStatus, RetryPolicy,
};
use rcgen::{CertificateParams, DistinguishedName};
use shoal_proto::network::route::{KeyPair, Private};
use shoal_proto::object::certificate::{Account, Order, Window};
use shoal_proto::time::Timestamp;

use crate::error::{Error, Loss};
use crate::inspect::{Facts, certificates, inspect};
use crate::transport::Server;

/// An order that takes longer stays open, and is continued later.
const POLLING: RetryPolicy = RetryPolicy::new()
    .backoff(1.5)
    .timeout(Duration::from_secs(120));

/// Creates an account, and agrees to the terms. `email` may be empty, and `external` is `KEY-ID:HMAC-KEY`.
pub async fn register(
    server: &Server,
    email: &str,
    external: Option<&str>,
) -> Result<Account, Error> {
    let external = external.map(external_key).transpose()?;
    let contact = contact(email);
    let wanted = NewAccount {
        contact: &Vec::from_iter(contact.as_deref()),
        terms_of_service_agreed: true,
        only_return_existing: false,
    };

    let directory = server.directory.clone();
    let creation = server
        .accounts()
        .create(&wanted, directory.clone(), external.as_ref());
    let (account, credentials) = creation.await?;
    let credentials = serde_json::to_string(&credentials).map_err(instant_acme::Error::from)?;
    Ok(Account {
        directory,
        email: email.to_owned(),
        credentials: Private(credentials),
        thumbprint: account.key_thumbprint().to_owned(),
    })
}

fn contact(email: &str) -> Option<String> {
    (!email.is_empty()).then(|| format!("mailto:{email}"))
}

/// Authorities print the key in either alphabet of base64, with or without padding.
fn external_key(text: &str) -> Result<ExternalAccountKey, Error> {
    let parts = text.trim().rsplit_once(':').and_then(|(id, key)| {
        let key = key.trim().trim_end_matches('=');
        let key = BASE64_URL_SAFE_NO_PAD.decode(key.replace('+', "-").replace('/', "_"));
        Some((id.trim(), key.ok()?))
    });
    match parts {
        Some((id, key)) if !id.is_empty() && !key.is_empty() => {
            Ok(ExternalAccountKey::new(id.to_owned(), &key))
        }
        _ => Err(Error::new(
            "the secret of --acme-external-account is not KEY-ID:HMAC-KEY with a key in base64",
        )),
    }
}

/// The use of an account.
pub struct Session {
    account: instant_acme::Account,
    directory: String,
}

impl Session {
    pub async fn open(server: &Server, account: &Account) -> Result<Self, Error> {
        let credentials = serde_json::from_str(&account.credentials.0)
            .map_err(|_| Error::new("the stored account is unreadable").losing(Loss::Account))?;
        Ok(Self {
            account: server.accounts().from_credentials(credentials).await?,
            directory: account.directory.clone(),
        })
    }

    /// An empty address removes the contact.
    pub async fn set_contact(&self, email: &str) -> Result<(), Error> {
        let contact = contact(email);
        let contacts = Vec::from_iter(contact.as_deref());
        Ok(self.account.update_contacts(&contacts).await?)
    }

    /// Opens an order with a new key. The caller stores the result before [`Self::complete`].
    pub async fn order(&self, host: &str, replaced: Option<&KeyPair>) -> Result<Order, Error> {
        let key = Private(rcgen::KeyPair::generate()?.serialize_pem());
        let names = [Identifier::Dns(host.to_owned())];
        let stored = |order: instant_acme::Order| Order {
            directory: self.directory.clone(),
            url: order.url().to_owned(),
            key,
        };

        if let Some(id) = replaced.and_then(identifier) {
            let replacing = NewOrder::new(&names).replaces(id);
            let result = self.account.new_order(&replacing).await;
            match result.map_err(Error::from) {
                Ok(order) => return Ok(stored(order)),
                Err(error) if error.retry_after.is_some() => return Err(error),
                // The server lacks ARI, or has replaced this certificate already, as after a restored backup.
                Err(_) => {}
            }
        }
        Ok(stored(
            self.account.new_order(&NewOrder::new(&names)).await?,
        ))
    }

    /// Takes an order from any state to its certificate. The nodes must answer challenges for the host by now.
    pub async fn complete(&self, host: &str, stored: &Order) -> Result<(KeyPair, Facts), Error> {
        let mut order = self.account.order(stored.url.clone()).await?;
        let result = advance(&mut order, host, &stored.key).await;
        if order.state().status == OrderStatus::Invalid {
            return Err(self.cause(stored).await);
        }

        // A certificate has used up one of the week's, so no refusal of its download ends the order.
        let is_issued = matches!(
            order.state().status,
            OrderStatus::Processing | OrderStatus::Valid
        );
        let chain = result.map_err(|error| match error.loss {
            Loss::Order if is_issued => error.losing(Loss::Nothing),
            _ => error,
        });
        let pair = KeyPair {
            chain: Private(chain?),
            key: stored.key.clone(),
        };
        // The order stays open, because each new one would use up one of the week's certificates.
        let facts = inspect(&pair, [host])
            .map_err(|flaw| Error::new(format!("the authority's answer is useless: {flaw}")))?;
        Ok((pair, facts))
    }

    /// Explains an invalid order. Its challenge knows more than the order itself.
    async fn cause(&self, stored: &Order) -> Error {
        let unknown = Error::new("the order has expired or was refused").losing(Loss::Order);
        let Ok(mut order) = self.account.order(stored.url.clone()).await else {
            return unknown;
        };

        if let Some(Ok(authorization)) = order.authorizations().next().await
            && let Some(problem) =
                (authorization.challenges.iter()).find_map(|one| one.error.as_ref())
        {
            return Error::from(problem).losing(Loss::Validation);
        }
        let problem = order.state().error.as_ref();
        problem.map_or(unknown, |problem| Error::from(problem).losing(Loss::Order))
    }

    /// Returns `None` if the authority does not tell when to renew.
    pub async fn window(&self, pair: &KeyPair) -> Result<Option<Window>, Error> {
        let Some(id) = identifier(pair) else {
            return Ok(None);
        };

        let (info, pause) = match self.account.renewal_info(&id).await {
            Err(instant_acme::Error::Unsupported(_)) => return Ok(None),
            other => other?,
        };
        let start = Timestamp::from_seconds(info.suggested_window.start.unix_timestamp());
        let end = Timestamp::from_seconds(info.suggested_window.end.unix_timestamp());
        if end < start {
            return Err(Error::new(
                "the window for the renewal ends before it begins",
            ));
        }
        Ok(Some(Window { start, end, pause }))
    }
}

fn identifier(pair: &KeyPair) -> Option<CertificateIdentifier<'static>> {
    let chain = certificates(&pair.chain.0);
    CertificateIdentifier::try_from(chain.first()?).ok()
}

/// Returns the chain. Skips the steps that an earlier leader has made.
async fn advance(
    order: &mut instant_acme::Order,
    host: &str,
    key: &Private,
) -> Result<String, Error> {
    if order.state().status == OrderStatus::Pending {
        match accept_challenges(order).await {
            Ok(()) => drop(order.poll_ready(&POLLING).await?),
            Err(error) => unless_overtaken(order, error).await?,
        }
    }
    if order.state().status == OrderStatus::Ready {
        let mut params = CertificateParams::new([host.to_owned()])?;
        params.distinguished_name = DistinguishedName::new();
        let request = params.serialize_request(&rcgen::KeyPair::from_pem(&key.0)?)?;
        if let Err(error) = order.finalize_csr(request.der()).await {
            unless_overtaken(order, error.into()).await?;
        }
    }
    Ok(order.poll_certificate(&POLLING).await?)
}

/// Returns the error of a step, unless the order has moved on: the last request of an earlier leader can arrive late.
async fn unless_overtaken(order: &mut instant_acme::Order, error: Error) -> Result<(), Error> {
    let before = order.state().status;
    let has_moved = error.retry_after.is_none()
        && (order.refresh().await).is_ok_and(|state| state.status != before);
    if has_moved { Ok(()) } else { Err(error) }
}

async fn accept_challenges(order: &mut instant_acme::Order) -> Result<(), Error> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status != AuthorizationStatus::Pending {
            continue;
        }

        let Some(mut challenge) = authorization.challenge(ChallengeType::Http01) else {
            let message = "the authority does not offer the challenge HTTP-01 for this host";
            return Err(Error::new(message).losing(Loss::Order));
        };
        if challenge.status == ChallengeStatus::Pending {
            challenge.set_ready().await?;
        }
    }
    Ok(())
}
