//! What admits a client to the port. Each proof stands for a token, and can be checked again after the tokens have changed.

use proto::Error;
use service_host::ConnectionAuth;
use std::net::IpAddr;
use subtle::ConstantTimeEq;

pub(crate) enum LoginProof {
    Token(String),
    /// From `digest` or SASL.
    Password {
        user: String,
        password: Vec<u8>,
    },
    /// What the connection itself shows. The certificate's subject comes first.
    Origin {
        subject: Option<String>,
        address: IpAddr,
    },
}

impl LoginProof {
    /// Gives `auth` the rights of its token; false if it stands for none that covers this port.
    ///
    /// # Errors
    /// If this node cannot check tokens yet.
    pub(crate) fn admit(&self, auth: &ConnectionAuth) -> Result<bool, Error> {
        let authenticator = auth.authenticator();
        let caller = match self {
            Self::Token(token) => match authenticator.identify(Some(token)) {
                Err(error) if error.code.class().is_access_denied() => None,
                caller => Some(caller?),
            },
            Self::Password { user, password } => authenticator
                .identify_zookeeper_user(user, &|own| own.ct_eq(&password[..]).into())?
                .map(|(caller, _)| caller),
            Self::Origin { subject, address } => {
                match authenticator.identify_zookeeper_subject(subject.as_deref().unwrap_or_default())? {
                    None => authenticator.identify_zookeeper_address(*address)?,
                    caller => caller,
                }
            }
        };
        Ok(caller.is_some_and(|caller| auth.admit(caller).is_ok()))
    }
}
