//! Who calls. A flotilla token is the password and also what `Authenticate` returns, so it is valid at every node.

use crate::endpoint::{Call, EtcdEndpoint};
use crate::messages::{AuthStatusResponse, AuthenticateRequest, AuthenticateResponse, Empty};
use crate::status::Status;
use access::{Caller, TokenMode};
use axum::http::HeaderMap;
use proto::ErrorClass;
use service_host::{Refusal, RefusalKind};

/// What a client is known to have before its request is read.
#[derive(Clone, Copy)]
pub(crate) struct ConnectionTrust {
    pub(crate) has_certificate: bool,
    /// Whether the listener admits clients without a token.
    pub(crate) allows_anonymous: bool,
}

const NO_CERTIFICATE: Refusal<'_> = Refusal {
    kind: RefusalKind::Certificate,
    source: "etcd",
    reason: "a client presents neither a certificate nor a token",
    remedy: "give it a certificate from a CA in services.etcd.client_authority",
};

impl ConnectionTrust {
    pub(crate) fn needs_token(self, endpoint: &EtcdEndpoint) -> bool {
        !self.has_certificate && (!self.allows_anonymous || endpoint.client_authority.is_some())
    }

    /// A token counts before a certificate, as in etcd.
    pub(crate) fn identify(self, endpoint: &EtcdEndpoint, headers: &HeaderMap) -> Result<Caller, Status> {
        match headers
            .get("token")
            .or_else(|| headers.get("authorization"))
            .filter(|_| checks_tokens(endpoint))
        {
            Some(token) => {
                let token = token.to_str().map_err(|_| Status::INVALID_TOKEN)?;
                Ok(endpoint.host.identify(token.strip_prefix("Bearer ").unwrap_or(token))?)
            }
            None if self.needs_token(endpoint) => {
                if endpoint.client_authority.is_some() {
                    endpoint.host.refusals().record(NO_CERTIFICATE, &"it gets `user name is empty`");
                }
                Err(Status::USER_EMPTY)
            }
            None => Ok(Caller::Anybody),
        }
    }
}

/// The token names its holder, so any user name will do.
pub(crate) async fn authenticate(
    call: &Call<'_>,
    request: AuthenticateRequest,
) -> Result<AuthenticateResponse, Status> {
    match call.host.identify(&request.password) {
        _ if !checks_tokens(call) => Err(Status::AUTH_NOT_ENABLED),
        Ok(_) => Ok(AuthenticateResponse { header: call.header(0), token: request.password }),
        Err(error) if error.code.class() == ErrorClass::Unauthenticated => Err(Status::AUTH_FAILED),
        Err(error) => Err(error.into()),
    }
}

pub(crate) async fn status(call: &Call<'_>, _: Empty) -> Result<AuthStatusResponse, Status> {
    Ok(AuthStatusResponse { header: call.header(0), enabled: checks_tokens(call) })
}

fn checks_tokens(endpoint: &EtcdEndpoint) -> bool {
    endpoint.host.authenticator().mode() != TokenMode::Off
}
