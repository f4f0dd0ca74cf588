//! The client's side of SCRAM-SHA-256 (RFC 5802).

use super::{EncodedFields, RawClient, take_bytes, take_string};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Buf;
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::sync::Mutex;

/// By password and salt. A derivation is slow in an unoptimised build.
static SALTED_PASSWORDS: Mutex<BTreeMap<(String, String), Vec<u8>>> = Mutex::new(BTreeMap::new());

impl RawClient {
    /// Logs in, and checks the broker's signature. The error is the broker's message; `None` if it closes the connection.
    pub async fn log_in_with_scram(&mut self, user: &str, password: &str) -> Option<Result<(), String>> {
        let handshake = EncodedFields::default().string("SCRAM-SHA-256");
        assert_eq!(self.try_call(17, 1, handshake).await?.get_i16(), 0);
        let first = format!("n={user},r=nonce");
        let challenge = self.exchange(&format!("n,,{first}")).await?.expect("any user gets a challenge");
        let attributes = Vec::from_iter(challenge.split(',').map(|attribute| &attribute[2..]));
        let [nonce, salt, iterations] = attributes[..] else { panic!("no challenge: {challenge}") };
        let salted = salted_password(password, salt, iterations.parse().expect("a number"));
        let last = format!("c=biws,r={nonce}");
        let (signed, client_key) = (format!("{first},{challenge},{last}"), sign(&salted, b"Client Key"));
        let proof = xor(&client_key, &sign(&Sha256::digest(&client_key), signed.as_bytes()));
        let signature = BASE64_STANDARD.encode(sign(&sign(&salted, b"Server Key"), signed.as_bytes()));
        let reply = self.exchange(&format!("{last},p={}", BASE64_STANDARD.encode(proof))).await?;
        Some(reply.map(|reply| assert_eq!(reply, format!("v={signature}"))))
    }

    async fn exchange(&mut self, message: &str) -> Option<Result<String, String>> {
        let mut response = self.try_call(36, 0, EncodedFields::default().bytes(message.as_bytes())).await?;
        let (error_code, refusal) = (response.get_i16(), take_string(&mut response));
        let reply = String::from_utf8(take_bytes(&mut response).into()).expect("text");
        Some(if error_code == 0 { Ok(reply) } else { Err(refusal) })
    }
}

fn salted_password(password: &str, salt: &str, iterations: u32) -> Vec<u8> {
    let derive = || {
        let mut block = [BASE64_STANDARD.decode(salt).expect("base64"), vec![0, 0, 0, 1]].concat();
        (0..iterations).fold(vec![0; 32], |sum, _| {
            block = sign(password.as_bytes(), &block);
            xor(&sum, &block)
        })
    };
    let mut known = SALTED_PASSWORDS.lock().expect("no derivation panics");
    known.entry((password.to_owned(), salt.to_owned())).or_insert_with(derive).clone()
}

fn sign(key: &[u8], message: &[u8]) -> Vec<u8> {
    let mac = Hmac::<Sha256>::new_from_slice(key).expect("any key fits");
    mac.chain_update(message).finalize().into_bytes().to_vec()
}

fn xor(left: &[u8], right: &[u8]) -> Vec<u8> {
    left.iter().zip(right).map(|(left, right)| left ^ right).collect()
}
