//! The messages of SCRAM (RFC 5802, section 7), without channel binding. The authenticator checks the proof.
//!
//! ```text
//! client first   n,,n=USER,r=CLIENT_NONCE
//! server first   r=NONCE,s=SALT,i=ITERATIONS      the same for known and unknown users
//! client final   c=biws,r=NONCE,p=PROOF
//! server final   v=SIGNATURE
//! ```

use access::{Authenticator, Caller, SCRAM_ITERATIONS, ScramHash, scram_salt};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proto::{Code, Error};

const MESSAGE_BYTES_MAX: usize = 4 << 10;

/// An exchange that awaits the client's final message.
pub(crate) struct ScramExchange {
    user: String,
    /// The Base64 of the first message's header, which the final message repeats.
    binding: String,
    client_nonce: String,
    /// The client's nonce followed by the server's.
    nonce: String,
    /// Both first messages, as the proof covers them.
    transcript: String,
}

impl ScramExchange {
    /// Reads the client's first message, and returns the server's. `server_nonce` must be unpredictable.
    pub(crate) fn start(message: &[u8], server_nonce: u128) -> Result<(Self, String), Error> {
        let parts: Vec<&str> = message_text(message)?.splitn(3, ',').collect();
        let [flag, identity, bare] = parts[..] else { return Err(malformed()) };
        if !matches!(flag, "n" | "y") {
            return Err(refusal("SCRAM with channel binding is not supported"));
        }
        let mut attributes = bare.split(',');
        let user = next_attribute(&mut attributes, "n=")?;
        let client_nonce = next_attribute(&mut attributes, "r=")?.to_owned();
        if !identity.is_empty() && identity.strip_prefix("a=") != Some(user) {
            return Err(refusal("the authorization identity must be the user name"));
        }
        // The RFC has servers ignore other extensions.
        if attributes.any(|extension| extension == "tokenauth=true") {
            return Err(refusal("delegation tokens are not supported: leave out tokenauth"));
        }
        // A bare equals sign stays, for clients that do not escape names.
        let user = user.replace("=2C", ",").replace("=3D", "=");
        let nonce = format!("{client_nonce}{server_nonce:032x}");
        let reply = format!("r={nonce},s={},i={SCRAM_ITERATIONS}", STANDARD.encode(scram_salt(&user)));
        let binding = STANDARD.encode(format!("{flag},{identity},"));
        Ok((Self { user, binding, client_nonce, nonce, transcript: format!("{bare},{reply}") }, reply))
    }

    /// Checks the client's final message, and returns its caller and the server's final message.
    pub(super) fn finish(
        &self,
        hash: ScramHash,
        authenticator: &Authenticator,
        message: &[u8],
    ) -> Result<(Caller, String), Error> {
        let (auth_message, proof) = self.parse_final(message)?;
        let (caller, signature) = authenticator.identify_by_scram(hash, &self.user, &auth_message, &proof)?;
        Ok((caller, format!("v={}", STANDARD.encode(signature))))
    }

    /// The AuthMessage and the ClientProof.
    pub(crate) fn parse_final(&self, message: &[u8]) -> Result<(String, Vec<u8>), Error> {
        let (signed, proof) = message_text(message)?.rsplit_once(",p=").ok_or_else(malformed)?;
        let mut attributes = signed.split(',');
        let binding = next_attribute(&mut attributes, "c=")?;
        let before_nonce = next_attribute(&mut attributes, "r=")?.strip_suffix(self.nonce.as_str());
        // Older versions of librdkafka send their own nonce twice, and Kafka accepts that.
        let has_nonce = before_nonce.is_some_and(|before| before.is_empty() || before == self.client_nonce);
        if binding != self.binding || !has_nonce {
            return Err(refusal("the final SCRAM message belongs to another exchange"));
        }
        Ok((format!("{},{signed}", self.transcript), STANDARD.decode(proof).map_err(|_| malformed())?))
    }
}

fn message_text(message: &[u8]) -> Result<&str, Error> {
    if message.len() > MESSAGE_BYTES_MAX {
        return Err(refusal("a SCRAM message has at most 4 KiB"));
    }
    str::from_utf8(message).map_err(|_| malformed())
}

fn next_attribute<'a>(attributes: &mut impl Iterator<Item = &'a str>, name: &str) -> Result<&'a str, Error> {
    let value = attributes.next().and_then(|attribute| attribute.strip_prefix(name));
    value.filter(|value| !value.is_empty()).ok_or_else(malformed)
}

fn malformed() -> Error {
    refusal("the SCRAM message is malformed")
}

fn refusal(why: &'static str) -> Error {
    Error::new(Code::Unauthorized, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Names are unescaped once. Channel binding, foreign identities, mandatory extensions and long messages are refused.
    #[test]
    fn first_messages() {
        let user = |message: &str| {
            ScramExchange::start(message.as_bytes(), 1).ok().map(|(exchange, _)| exchange.user)
        };
        assert_eq!(user("n,,n=a=2Cb=3D2C,r=x,other=1").unwrap(), "a,b=2C");
        assert_eq!(user("y,a=me,n=me,r=x").unwrap(), "me");
        let long = format!("n,,n=me,r={}", "x".repeat(MESSAGE_BYTES_MAX));
        for bad in [
            "",
            "n,,n=,r=x",
            "n,,n=me",
            "p=tls-unique,,n=me,r=x",
            "n,a=you,n=me,r=x",
            "n,,m=1,n=me,r=x",
            "n,,n=me,r=x,tokenauth=true",
            long.as_str(),
        ] {
            assert_eq!(user(bad), None, "{bad}");
        }
    }

    /// The final message repeats the header and this exchange's nonce, so it cannot be replayed.
    #[test]
    fn final_messages() {
        let (exchange, reply) = ScramExchange::start(b"n,,n=me,r=x", 1).unwrap();
        let parse = |signed: &str| exchange.parse_final(format!("{signed},p=AQ==").as_bytes()).ok();
        let nonce = &exchange.nonce;
        for good in [format!("c=biws,r={nonce}"), format!("c=biws,r=x{nonce}")] {
            assert_eq!(parse(&good), Some((format!("n=me,r=x,{reply},{good}"), vec![1])));
        }
        for bad in
            [format!("c=eSws,r={nonce}"), format!("c=biws,r=y{nonce}"), format!("c=biws,r=x{:032x}", 2)]
        {
            assert_eq!(parse(&bad), None, "{bad}");
        }
    }
}
