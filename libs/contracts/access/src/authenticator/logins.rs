//! Identifies callers who do not send their token: by a SCRAM proof, or by a chosen login.
//!
//! An id may have several secrets, as during a rotation. The proof decides among them. The newest comes first, so that a
//! connection outlives the old secret if the login was chosen again for the new one.

use super::{Authenticator, SigningKeyState, TokenMode, tokens_not_loaded_error};
use crate::caller::Caller;
use crate::login::LoginProtocol;
use crate::scram::{ScramHash, scram_salt};
use crate::token::Token;
use common::hex;
use proto::{Code, Error};
use std::sync::PoisonError;
use subtle::ConstantTimeEq;

/// Neither message repeats the user name, because users put secrets there by mistake.
const WRONG_LOGIN: &str = "the user name or password is wrong, or its token was revoked or has expired: use a token's name \
                           and the token, or a login chosen with `flotilla token create --kafka-login-from`";
const OTHER_SIGNING_KEY: &str = "this login was restored without its signing key: restore that with --recovery-key, or choose \
                                 the login again with `flotilla token rotate`";

/// A caller, and the S3 secret or SCRAM verifiers that identify it; `None` if this cluster lacks them.
type LoginCandidate = (Caller, Option<Vec<u8>>);

impl Authenticator {
    /// Identifies the caller whose SCRAM ClientProof of `auth_message` is `proof`. Also returns the ServerSignature.
    ///
    /// # Errors
    /// As [`identify`](Self::identify).
    pub fn identify_by_scram(
        &self,
        hash: ScramHash,
        user: &str,
        auth_message: &str,
        proof: &[u8],
    ) -> Result<(Caller, Vec<u8>), Error> {
        let verify = |(caller, verifiers): &LoginCandidate| {
            Some((caller.clone(), hash.verify(verifiers.as_ref()?, auth_message, proof)?))
        };
        let tokens = self.token_candidates(user)?;
        if let Some(identified) = tokens.iter().find_map(verify) {
            return Ok(identified);
        }
        let chosen = self.chosen_candidates(LoginProtocol::Kafka, user)?;
        if chosen.is_empty() && tokens.iter().any(|(_, verifiers)| verifiers.is_none()) {
            let why = format!(
                "the token {user} has a secret from before format level 4, which SCRAM cannot check: use PLAIN, or finish \
                 the upgrade and run `flotilla token rotate {user}`"
            );
            return Err(Error::new(Code::Unauthorized, why));
        }
        chosen.iter().find_map(verify).ok_or_else(|| login_error(&chosen))
    }

    /// Identifies the caller whose `password` is a token, or belongs to the chosen Kafka login of `user`.
    ///
    /// # Errors
    /// As [`identify`](Self::identify).
    pub fn identify_by_password(&self, user: &str, password: &str) -> Result<Caller, Error> {
        if self.mode == TokenMode::Off || password.parse::<Token>().is_ok() {
            return self.identify(Some(password));
        }
        // The slow derivation comes before the lookup, so that the time of a refusal does not tell whether the user exists.
        let hash = ScramHash::Sha256;
        self.identify_by_verifier(hash, user, &hash.derive_verifier(&scram_salt(user), password))
    }

    fn identify_by_verifier(&self, hash: ScramHash, user: &str, presented: &[u8]) -> Result<Caller, Error> {
        let chosen = self.chosen_candidates(LoginProtocol::Kafka, user)?;
        let verify = |(caller, verifiers): &LoginCandidate| {
            bool::from(hash.select_verifier(verifiers.as_ref()?)?.ct_eq(presented)).then(|| caller.clone())
        };
        chosen.iter().find_map(verify).ok_or_else(|| login_error(&chosen))
    }

    /// The valid secrets of the token `name`, with their own SCRAM verifiers.
    fn token_candidates(&self, name: &str) -> Result<Vec<LoginCandidate>, Error> {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        let secrets = known.as_ref().ok_or_else(tokens_not_loaded_error)?.valid_secrets(name);
        let candidates = secrets.map(|secret| {
            let verifiers = secret.logins.as_ref().and_then(|logins| hex::decode(&logins.scram));
            (Caller::Holder(secret.holder.clone()), verifiers)
        });
        Ok(candidates.collect())
    }

    /// The valid chosen logins of `id`, opened.
    pub(super) fn chosen_candidates(
        &self,
        protocol: LoginProtocol,
        id: &str,
    ) -> Result<Vec<LoginCandidate>, Error> {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        let known = known.as_ref().ok_or_else(tokens_not_loaded_error)?;
        let names = known.names_by_login_id.get(id).into_iter().flatten();
        let mut candidates = Vec::new();
        for secret in names.flat_map(|name| known.valid_secrets(name)) {
            let Some(login) = secret.chosen_logins().find(|login| login.is_for(protocol, id)) else {
                continue;
            };
            let opened = match &*self.signing_key.read().unwrap_or_else(PoisonError::into_inner) {
                SigningKeyState::NotLoaded => return Err(tokens_not_loaded_error()),
                SigningKeyState::Absent => None,
                SigningKeyState::Loaded(key) => login.open(key),
            };
            candidates.push((Caller::Holder(secret.holder.clone()), opened));
        }
        candidates.reverse();
        Ok(candidates)
    }
}

fn login_error(chosen: &[LoginCandidate]) -> Error {
    let is_sealed = matches!(chosen.first(), Some((_, None)));
    Error::new(Code::Unauthorized, if is_sealed { OTHER_SIGNING_KEY } else { WRONG_LOGIN })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Grant, Role, SealedLogin, SigningKey, StoredSecret, StoredToken, TokenRecord};

    fn expiring_at_10(token: &Token) -> StoredToken {
        let secrets = vec![StoredSecret { sha256: token.digest(), until_ms: Some(10) }];
        TokenRecord { grant: Grant::everything(Role::Write), secrets, created_ms: 0 }.into()
    }

    /// A chosen login needs the signing key, is valid only in its protocol, and expires with its secret.
    #[test]
    fn chosen_logins_follow_their_secret() {
        let (token, key) = (Token::new("app", [1; 32]), SigningKey::new([2; 32]));
        let chosen = [(LoginProtocol::S3, "s3-secret"), (LoginProtocol::Kafka, "password")]
            .map(|(protocol, secret)| SealedLogin::seal(&key, protocol, "shop", secret).unwrap());
        let mut stored = expiring_at_10(&token);
        stored.add_logins(&token, &chosen);
        let authenticator = Authenticator::new(TokenMode::Required, None);
        authenticator.learn_stored([("app".to_owned(), stored)], 0);
        let log_in = |password: &str| authenticator.identify_by_password("shop", password);
        assert_eq!(log_in("password").unwrap_err().code, Code::Unavailable);
        authenticator.learn_signing_key(None);
        assert_eq!(log_in("password").unwrap_err().message, OTHER_SIGNING_KEY);
        authenticator.learn_signing_key(Some(key));
        assert_eq!(log_in("password").unwrap(), log_in(&token.reveal()).unwrap());
        assert_eq!(log_in("s3-secret").unwrap_err().message, WRONG_LOGIN);
        let keys = authenticator.s3_keys("shop").unwrap();
        assert_eq!((keys.len(), keys[0].1.secret_access_key.as_str()), (1, "s3-secret"));
        authenticator.expire(10);
        assert!(log_in("password").is_err() && authenticator.s3_keys("shop").unwrap().is_empty());
    }

    /// An unknown user's password is derived too. No machine does its 8,192 SHA-256 blocks in 50 µs, and a slow one only takes longer.
    #[test]
    #[expect(clippy::disallowed_methods, reason = "the real time is what must not differ")]
    fn an_unknown_user_is_not_refused_sooner() {
        let authenticator = Authenticator::new(TokenMode::Required, None);
        authenticator.learn_stored([], 0);
        for _ in 0..10 {
            let began = std::time::Instant::now();
            assert_eq!(
                authenticator.identify_by_password("nobody", "password").unwrap_err().message,
                WRONG_LOGIN
            );
            assert!(began.elapsed().as_micros() >= 50);
        }
    }

    /// A token without verifiers is told how to get them.
    #[test]
    fn older_tokens_need_a_rotation_for_scram() {
        let authenticator = Authenticator::new(TokenMode::Required, None);
        authenticator.learn_stored([("app".to_owned(), expiring_at_10(&Token::new("app", [1; 32])))], 0);
        let refusal = |user: &str| {
            authenticator.identify_by_scram(ScramHash::Sha256, user, "", &[0; 32]).unwrap_err().message
        };
        assert!(refusal("app").contains("flotilla token rotate app"));
        assert_eq!(refusal("other"), WRONG_LOGIN);
    }
}
