//! Reads a call's credentials, and refuses what it can before the request is read. Handlers check the keys.

use crate::endpoint::EtcdEndpoint;
use crate::status::Status;
use access::Caller;
use access::etcd::{EtcdCallCredentials, EtcdUserClaim};
use axum::http::HeaderMap;
use service_host::{Refusal, RefusalKind};
use tls::ClientIdentity;

const NO_CERTIFICATE: Refusal<'_> = Refusal {
    kind: RefusalKind::Certificate,
    source: "etcd",
    reason: "a client presents neither a certificate nor a token",
    remedy: "give it a certificate from a CA in services.etcd.client_authority",
};

/// What a method demands of its caller before its handler runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MethodAdmission {
    /// Nothing. The call does not authenticate its connection either.
    Open,
    /// `Admitted`, unless the list of members is public.
    MemberList,
    /// Access to the port, which is checked without a quorum. The method needs no user, or its handler checks that.
    Admitted,
    /// A login token, if there is one, must be valid. The handler checks the user.
    ValidLogin,
    /// Any user, while authentication is enabled.
    KnownUser,
    /// The role `root`, while authentication is enabled.
    Root,
}

/// Who a connection's client is in a call without a token.
pub(crate) struct ConnectionCredentials(EtcdCallCredentials);

impl ConnectionCredentials {
    /// `allows_anonymous` says whether the listener admits clients without a token.
    pub(crate) fn new(
        endpoint: &EtcdEndpoint,
        certificate: Option<&ClientIdentity>,
        allows_anonymous: bool,
    ) -> Self {
        let is_admitted = certificate.is_some() || (allows_anonymous && endpoint.client_authority.is_none());
        let name = certificate.and_then(|it| it.common_name.as_deref());
        Self(EtcdCallCredentials {
            caller: if is_admitted { Caller::Anybody } else { Caller::Nobody },
            claim: name.map_or(EtcdUserClaim::Anonymous, |name| EtcdUserClaim::Certificate(name.into())),
        })
    }

    pub(crate) fn needs_token(&self) -> bool {
        self.0.caller == Caller::Nobody
    }

    /// The client of a call, if it meets the demand of its method.
    pub(crate) async fn admit(
        &self,
        endpoint: &EtcdEndpoint,
        admission: MethodAdmission,
        headers: &HeaderMap,
    ) -> Result<EtcdCallCredentials, Status> {
        let client = self.identify(endpoint, headers)?;
        match (admission, &client.caller, &client.claim) {
            (MethodAdmission::Open, ..) => {}
            (MethodAdmission::MemberList, ..) if endpoint.has_public_member_list => {}
            (_, Caller::Nobody, EtcdUserClaim::Anonymous) => {
                if endpoint.client_authority.is_some() {
                    endpoint.host.refusals().record(NO_CERTIFICATE, &"it gets `user name is empty`");
                }
                return Err(Status::USER_EMPTY);
            }
            (MethodAdmission::Admitted | MethodAdmission::MemberList, caller, _) => {
                if *caller == Caller::Nobody {
                    endpoint.rights_of(&client, true).await?;
                }
            }
            (MethodAdmission::Root, ..) => endpoint.rights_of(&client, false).await?.check_root()?,
            (MethodAdmission::ValidLogin, ..) => {
                endpoint.rights_of(&client, false).await?;
            }
            (MethodAdmission::KnownUser, ..) => endpoint.rights_of(&client, false).await?.check_known()?,
        }
        Ok(client)
    }

    /// A token counts before a certificate, as in etcd. A stream outlasts its token's expiry.
    fn identify(&self, endpoint: &EtcdEndpoint, headers: &HeaderMap) -> Result<EtcdCallCredentials, Status> {
        let mut client = self.0.clone();
        if let Some(token) = headers.get("token").or_else(|| headers.get("authorization")) {
            let token = token.to_str().unwrap_or_default();
            let token = token.strip_prefix("Bearer ").unwrap_or(token);
            match EtcdUserClaim::from_token(token) {
                Some(EtcdUserClaim::LoginToken(login))
                    if endpoint.logins.lock().has_expired(&login, endpoint.host.majority_time_ms()) =>
                {
                    client.claim = EtcdUserClaim::InvalidToken;
                }
                Some(claim) => client.claim = claim,
                None if endpoint.checks_tokens() => client.caller = endpoint.host.identify(token)?,
                None if self.needs_token() => {}
                None => client.claim = EtcdUserClaim::InvalidToken,
            }
        }
        Ok(client)
    }
}
