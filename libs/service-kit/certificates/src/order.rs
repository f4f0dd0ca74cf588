//! One attempt to get a certificate (RFC 8555, section 7.4). Each step can be repeated by another node.

use crate::authority::AcmeHttpClient;
use crate::claim::ClaimedRenewal;
use crate::pem::ValidatedPem;
use crate::record::{AcmeAuthority, IssuedCertificate, PendingAcmeOrder};
use crate::sealing::SealingKey;
use crate::store::ACCOUNTS;
use aws_lc_rs::digest::{SHA256, digest};
use client::Value;
use instant_acme::{
    Account, AuthorizationStatus, ChallengeStatus, ChallengeType, Error, ExternalAccountKey, Identifier,
    NewAccount, NewOrder, Order, OrderStatus, RetryPolicy,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use service_host::Failure;
use service_recipes::{from_json, to_json};
use std::time::Duration;

const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(120));

const PROBLEM_PREFIX: &str = "urn:ietf:params:acme:error:";

pub(crate) struct AcmeOrderAttempt<'a> {
    pub(crate) claim: &'a ClaimedRenewal,
    pub(crate) http: &'a AcmeHttpClient,
    pub(crate) key: &'a SealingKey,
}

impl AcmeOrderAttempt<'_> {
    pub(crate) async fn run(&self) -> Result<IssuedCertificate, Error> {
        let (mut order, key_pem) = match self.open_order(false).await {
            Err(error) if is_account_gone(&error) => self.open_order(true).await?,
            opened => opened?,
        };
        if order.state().status == OrderStatus::Pending {
            self.start_validation(&mut order).await?;
            if order.poll_ready(&POLLING).await? == OrderStatus::Invalid {
                return Err(validation_error(&mut order).await?);
            }
        }
        if order.state().status == OrderStatus::Ready {
            let request = signing_request(&self.claim.renewal.domains, &key_pem).map_err(other)?;
            self.claim.update(&|_| {}).await.map_err(other)?;
            order.finalize_csr(&request).await?;
        }
        let chain = order.poll_certificate(&POLLING).await?;
        let now_ms = self.claim.host.cluster_time().await.map_err(other)?.agreed_unix_ms();
        match ValidatedPem::parse(&format!("{chain}{key_pem}"), now_ms) {
            Ok(pem) => Ok(pem.seal(self.key)),
            Err(why) => {
                self.store_order(None).await?;
                Err(other(format!("the authority's certificate is unusable: {why}")))
            }
        }
    }

    /// The pending order if it can still succeed, or else a new one; and its private key.
    async fn open_order(&self, replaces_account: bool) -> Result<(Order, String), Error> {
        let (account, renewal) = (self.account(replaces_account).await?, &self.claim.renewal);
        if let Some(pending) = &renewal.order
            && let Some(key_pem) = self.key.open(&pending.key)
        {
            match account.order(pending.url.clone()).await {
                Ok(mut order) => {
                    if order.state().status != OrderStatus::Invalid {
                        return Ok((order, String::from_utf8_lossy(&key_pem).into_owned()));
                    }
                }
                Err(error) if self.http.is_temporary_failure() => return Err(error),
                // The authority has forgotten the order, or it is another account's.
                Err(_) => {}
            }
        }
        // Every authority and browser takes this curve, and it signs handshakes faster than rcgen's default.
        let key_pem = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(other)?.serialize_pem();
        let identifiers = Vec::from_iter(renewal.domains.iter().cloned().map(Identifier::Dns));
        let order = account.new_order(&NewOrder::new(&identifiers)).await?;
        self.store_order(Some(PendingAcmeOrder {
            url: order.url().to_owned(),
            key: self.key.seal(key_pem.as_bytes()),
        }))
        .await?;
        Ok((order, key_pem))
    }

    async fn store_order(&self, order: Option<PendingAcmeOrder>) -> Result<(), Error> {
        self.claim
            .update(&|record| record.renewal.get_or_insert_default().order.clone_from(&order))
            .await
            .map_err(other)
    }

    /// The cluster's account for this directory and contact, which is registered on first use.
    async fn account(&self, replaces_stored: bool) -> Result<Account, Error> {
        let (authority, client) = (&self.claim.renewal.authority, &self.claim.store.client);
        let builder = Account::builder_with_http(Box::new(self.http.clone()));
        let stored = client.get(account_key(authority)).await.map_err(other)?;
        let opened = stored.as_ref().and_then(|value| self.key.open(&from_json(&value.bytes)?));
        if let Some(credentials) = opened.filter(|_| !replaces_stored) {
            return builder.from_credentials(serde_json::from_slice(&credentials)?).await;
        }
        let binding = authority
            .external_account
            .as_ref()
            .and_then(|(id, key)| Some(ExternalAccountKey::new(id.clone(), &self.key.open(key)?)));
        let contact = authority.email.as_ref().map(|email| format!("mailto:{email}"));
        let contact = contact.as_deref();
        // No order is stored without the admin's agreement.
        let request = NewAccount {
            contact: contact.as_slice(),
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let (account, credentials) =
            builder.create(&request, authority.directory.clone(), binding.as_ref()).await?;
        let sealed = to_json(&self.key.seal(to_json(&credentials).as_bytes()));
        match client.put_if(account_key(authority), sealed, Value::unchanged(stored.as_ref())).await {
            // If another order has stored its account first, this one serves only once.
            Ok(_) | Err(client::Error::VersionMismatch { .. }) => Ok(account),
            Err(error) => Err(other(error)),
        }
    }

    /// Publishes each answer before the authority is told to fetch it.
    async fn start_validation(&self, order: &mut Order) -> Result<(), Error> {
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }
            let Some(mut challenge) = authorization.challenge(ChallengeType::Http01) else {
                return Err(other("the authority offers no HTTP-01 challenge"));
            };
            let answer = challenge.key_authorization();
            self.claim.store.publish_challenge(&challenge.token, answer.as_str()).await.map_err(other)?;
            if challenge.status == ChallengeStatus::Pending {
                challenge.set_ready().await?;
            }
        }
        Ok(())
    }
}

/// The authority's own words, and what to check.
pub(crate) fn describe_error(error: &Error) -> String {
    let advice = match problem_type(error) {
        _ if is_account_gone(error) => "",
        Some("connection" | "dns" | "incorrectResponse" | "unauthorized") => {
            "; port 80 of each domain must lead to an HTTP listener of this cluster"
        }
        Some("externalAccountRequired") => "; order with --eab-key-id and --eab-key-file",
        _ => "",
    };
    match error {
        Error::Api(problem) => {
            problem.to_string().replacen("API error", "the authority refused", 1).replace(PROBLEM_PREFIX, "")
                + advice
        }
        Error::Json(error) => {
            format!("the server's answer is not ACME, so check the directory's URL: {error}")
        }
        error => error.to_string(),
    }
}

/// Whether the account is unknown or deactivated. RFC 8555, section 7.3.6, gives the latter status 401, but Let's Encrypt sends 403,
/// as for refusals that a new account would not cure.
fn is_account_gone(error: &Error) -> bool {
    let Error::Api(problem) = error else { return false };
    let is_deactivated = problem.status == Some(401)
        || problem.detail.as_ref().is_some_and(|text| text.contains("deactivated"));
    matches!(
        (problem_type(error), is_deactivated),
        (Some("accountDoesNotExist"), _) | (Some("unauthorized"), true)
    )
}

fn problem_type(error: &Error) -> Option<&str> {
    let Error::Api(problem) = error else { return None };
    problem.r#type.as_deref()?.strip_prefix(PROBLEM_PREFIX)
}

/// Most authorities give the reason for an invalid order only in its challenge.
async fn validation_error(order: &mut Order) -> Result<Error, Error> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        if let Some(problem) = authorization?.challenges.iter().find_map(|challenge| challenge.error.clone())
        {
            return Ok(Error::Api(problem));
        }
    }
    Ok(other("the authority has declared the order invalid, without a reason"))
}

fn signing_request(domains: &[String], key_pem: &str) -> Result<Vec<u8>, rcgen::Error> {
    let mut params = CertificateParams::new(domains.to_vec())?;
    params.distinguished_name = DistinguishedName::new();
    Ok(params.serialize_request(&KeyPair::from_pem(key_pem)?)?.der().to_vec())
}

fn account_key(AcmeAuthority { directory, email, external_account, .. }: &AcmeAuthority) -> String {
    let identity = to_json(&(directory, email, external_account.as_ref().map(|(id, _)| id)));
    format!("{ACCOUNTS}{}", common::hex::encode(digest(&SHA256, identity.as_bytes()).as_ref()))
}

fn other(error: impl Into<Failure>) -> Error {
    Error::Other(error.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lost_account_is_replaced() {
        for (kind, status, detail, is_gone) in [
            ("accountDoesNotExist", 400, "", true),
            ("unauthorized", 401, "account is not active", true),
            ("unauthorized", 403, "Account has been deactivated", true),
            ("unauthorized", 403, "Invalid response", false),
        ] {
            let problem = serde_json::json!({"type": format!("{PROBLEM_PREFIX}{kind}"), "status": status, "detail": detail});
            let error = Error::Api(serde_json::from_value(problem).unwrap());
            assert_eq!(
                (is_account_gone(&error), describe_error(&error).contains("port 80")),
                (is_gone, !is_gone)
            );
        }
    }
}
