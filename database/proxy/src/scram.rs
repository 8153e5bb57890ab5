//! SCRAM-SHA-256 (RFC 5802 and RFC 7677) where the server has another certificate.
//!
//! A client's proof signs the whole exchange, including the channel binding, so the server cannot
//! verify it. With the role's verifier, the proxy recovers `ClientKey` from the proof, and signs
//! the exchange that the server has seen. The server still decides whether that key is right.

use std::fmt;
use std::num::NonZeroU32;

use aws_lc_rs::{constant_time, digest, hmac, pbkdf2};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use crate::protocol::{Message, Refusal, SASL, SASL_FINAL, length_field};

pub(crate) const MECHANISM: &[u8] = b"SCRAM-SHA-256";
const BOUND_MECHANISM: &[u8] = b"SCRAM-SHA-256-PLUS";

/// The GS2 headers of a client that uses channel binding, and of one that does not support it.
const BOUND_HEADER: &[u8] = b"p=tls-server-end-point,,";
const UNBOUND_HEADER: &[u8] = b"n,,";

/// That of a client that supports it, and has not been offered it.
const UNOFFERED_HEADER: &[u8] = b"y,,";

type Key = [u8; 32];

fn sign(key: &Key, parts: &[&[u8]]) -> Key {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), &parts.concat());
    tag.as_ref().try_into().unwrap_or_default()
}

fn hash(key: &Key) -> Key {
    digest::digest(&digest::SHA256, key).as_ref().try_into().unwrap_or_default()
}

fn xor(mut left: Key, right: Key) -> Key {
    left.iter_mut().zip(right).for_each(|(left, right)| *left ^= right);
    left
}

fn decode_key(text: &str) -> Option<Key> {
    BASE64.decode(text).ok()?.try_into().ok()
}

fn malformed() -> Refusal {
    Refusal::new("08P01", "malformed SCRAM message")
}

/// Returns the request that offers SCRAM, and also channel binding if the endpoint `can_bind`.
pub(crate) fn offer(can_bind: bool) -> Message {
    let bound = if can_bind { [BOUND_MECHANISM, b"\0"].concat() } else { Vec::new() };
    Message::authentication(SASL, &[&bound, MECHANISM, b"\0\0"].concat())
}

/// What a server stores of a password.
#[derive(Clone)]
pub(crate) struct Verifier {
    stored_key: Key,
    server_key: Key,
}

impl fmt::Debug for Verifier {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Verifier")
    }
}

impl Verifier {
    /// Parses `pg_authid.rolpassword`: `SCRAM-SHA-256$iterations:salt$StoredKey:ServerKey`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (_, keys) = text.strip_prefix("SCRAM-SHA-256$")?.split_once('$')?;
        let (stored, server) = keys.split_once(':')?;
        Some(Self { stored_key: decode_key(stored)?, server_key: decode_key(server)? })
    }
}

/// A client's `SASLInitialResponse`.
#[derive(Debug)]
pub(crate) struct InitialResponse {
    mechanism: Vec<u8>,
    /// The client-first-message. Without one, the client waits for an empty challenge.
    pub(crate) data: Option<Vec<u8>>,
}

impl InitialResponse {
    pub(crate) fn parse(message: &Message) -> Result<Self, Refusal> {
        let mut parts = message.body.splitn(2, |byte| *byte == 0);
        let mechanism = parts.next().unwrap_or_default().to_vec();
        let rest = parts.next().filter(|_| message.kind == b'p');
        match rest.and_then(<[u8]>::split_first_chunk).ok_or_else(malformed)? {
            ([0xff, 0xff, 0xff, 0xff], []) => Ok(Self { mechanism, data: None }),
            (length, data) if *length == length_field(data.len()) => {
                Ok(Self { mechanism, data: Some(data.to_vec()) })
            }
            _ => Err(malformed()),
        }
    }
}

/// An exchange after the client's first message.
#[derive(Debug)]
pub(crate) struct Exchange {
    /// The client-first-message-bare.
    client_first: Vec<u8>,
    /// What the client must repeat in its final message, if its first one was changed.
    binding: Option<String>,
}

impl Exchange {
    /// Checks the client's choice as PostgreSQL does. `binding` is the binding data, if the client
    /// was offered channel binding. Also returns the message for the server.
    pub(crate) fn begin(
        response: InitialResponse,
        binding: Option<&[u8]>,
    ) -> Result<(Self, Message), Refusal> {
        let mut data = response.data.unwrap_or_default();
        let binding = match (response.mechanism.as_slice(), binding) {
            (BOUND_MECHANISM, Some(binding)) => {
                let bare = data.strip_prefix(BOUND_HEADER).ok_or_else(malformed)?;
                data = [UNBOUND_HEADER, bare].concat();
                Some(format!("c={}", BASE64.encode([BOUND_HEADER, binding].concat())))
            }
            // The server has made the offer, and would take its absence for an attack.
            (MECHANISM, None) if let Some(bare) = data.strip_prefix(UNOFFERED_HEADER) => {
                data = [UNBOUND_HEADER, bare].concat();
                Some(format!("c={}", BASE64.encode(UNOFFERED_HEADER)))
            }
            // The client supports channel binding and did not see the offer: it was removed.
            (MECHANISM, Some(_)) if data.starts_with(b"y") => {
                return Err(Refusal::new("28000", "SCRAM channel binding negotiation error"));
            }
            (MECHANISM, _) => None,
            _ => {
                let message = "client selected an invalid SASL authentication mechanism";
                return Err(Refusal::new("08P01", message));
            }
        };
        let client_first = data.get(UNBOUND_HEADER.len()..).unwrap_or_default().to_vec();
        let message = Message::new(b'p', &[MECHANISM, b"\0", &length_field(data.len()), &data]);
        Ok((Self { client_first, binding }, message))
    }

    /// Parses the client's final message, and checks its channel binding.
    pub(crate) fn finish(self, server_first: &[u8], response: &Message) -> Result<Proof, Refusal> {
        let text = str::from_utf8(&response.body).ok().filter(|_| response.kind == b'p');
        let (signed, proof) = text.and_then(|it| it.rsplit_once(",p=")).ok_or_else(malformed)?;
        let (binding, nonce) = signed.split_once(',').ok_or_else(malformed)?;
        if self.binding.as_ref().is_some_and(|expected| expected != binding) {
            return Err(Refusal::new("28000", "SCRAM channel binding check failed"));
        }
        Ok(Proof {
            is_translated: self.binding.is_some(),
            client_first: self.client_first,
            server_first: server_first.to_vec(),
            client_final: signed.into(),
            unbound_final: format!("c={},{nonce}", BASE64.encode(UNBOUND_HEADER)),
            proof: decode_key(proof).ok_or_else(malformed)?,
        })
    }
}

/// A client's proof, with the messages that it signs.
pub(crate) struct Proof {
    /// Whether the server has seen another first message than the client has sent.
    pub(crate) is_translated: bool,
    client_first: Vec<u8>,
    server_first: Vec<u8>,
    /// The client-final-message-without-proof, and the same without channel binding.
    client_final: String,
    unbound_final: String,
    proof: Key,
}

impl Proof {
    fn signature(&self, key: &Key, last: &str) -> Key {
        sign(key, &[&self.client_first, b",", &self.server_first, b",", last.as_bytes()])
    }

    fn client_key(&self, verifier: &Verifier) -> Key {
        xor(self.proof, self.signature(&verifier.stored_key, &self.client_final))
    }

    /// Returns whether the client knows the password of `verifier`.
    pub(crate) fn matches(&self, verifier: &Verifier) -> bool {
        let stored_key = hash(&self.client_key(verifier));
        constant_time::verify_slices_are_equal(&stored_key, &verifier.stored_key).is_ok()
    }

    /// Returns the final message for the server. Without a verifier, its proof is wrong.
    pub(crate) fn translate(&self, verifier: Option<&Verifier>) -> Message {
        let proof = verifier.map_or_else(Key::default, |verifier| {
            let signature = self.signature(&verifier.stored_key, &self.unbound_final);
            xor(self.client_key(verifier), signature)
        });
        let text = format!("{},p={}", self.unbound_final, BASE64.encode(proof));
        Message::new(b'p', &[text.as_bytes()])
    }

    /// Returns the server's final message for the exchange that the client has seen.
    pub(crate) fn server_final(&self, verifier: &Verifier) -> Message {
        let signature = BASE64.encode(self.signature(&verifier.server_key, &self.client_final));
        Message::authentication(SASL_FINAL, format!("v={signature}").as_bytes())
    }

    /// Returns the verifier of `password` for the salt of this exchange.
    pub(crate) fn verifier_of(&self, password: &str) -> Option<Verifier> {
        let attributes = str::from_utf8(&self.server_first).ok()?.split(',');
        let attribute = |name| attributes.clone().find_map(|it| it.strip_prefix(name));
        let salt = BASE64.decode(attribute("s=")?).ok()?;
        let iterations: NonZeroU32 = attribute("i=")?.parse().ok()?;
        // As in libpq, a password that cannot be normalized is used as it is.
        let password = stringprep::saslprep(password).unwrap_or(password.into());
        let (function, mut salted) = (pbkdf2::PBKDF2_HMAC_SHA256, Key::default());
        pbkdf2::derive(function, iterations, &salt, password.as_bytes(), &mut salted);
        let stored_key = hash(&sign(&salted, &[b"Client Key"]));
        Some(Verifier { stored_key, server_key: sign(&salted, &[b"Server Key"]) })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// The example of RFC 7677, section 3, whose password is `pencil`.
    const CLIENT_FIRST: &[u8] = b"n=user,r=rOprNGfwEbeRWgbNEkqO";
    const NONCE: &str = "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    const SALT: &str = "s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
    const PROOF: &str = "p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";

    fn begin(mechanism: &[u8], header: &[u8], binding: Option<&[u8]>) -> Result<Exchange, Refusal> {
        let data = Some([header, CLIENT_FIRST].concat());
        Exchange::begin(InitialResponse { mechanism: mechanism.into(), data }, binding)
            .map(|it| it.0)
    }

    fn finish(exchange: Exchange, client_final: &str) -> Result<Proof, Refusal> {
        let response = Message::new(b'p', &[client_final.as_bytes()]);
        exchange.finish(format!("{NONCE},{SALT}").as_bytes(), &response)
    }

    #[test]
    fn a_bound_proof_is_translated_into_the_unbound_one() {
        let unbound = format!("c=biws,{NONCE},{PROOF}");
        let example = finish(begin(MECHANISM, b"n,,", None).unwrap(), &unbound).unwrap();
        let verifier = example.verifier_of("pencil").unwrap();
        assert!(example.matches(&verifier) && !example.matches(&example.verifier_of("x").unwrap()));
        let signature = b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=";
        assert_eq!(example.server_final(&verifier), Message::authentication(SASL_FINAL, signature));

        let signed = format!("c={},{NONCE}", BASE64.encode([BOUND_HEADER, b"ours"].concat()));
        let key = example.client_key(&verifier);
        let proof = BASE64.encode(xor(key, example.signature(&verifier.stored_key, &signed)));
        let bound = |binding: &[u8]| {
            let exchange = begin(BOUND_MECHANISM, BOUND_HEADER, Some(binding)).unwrap();
            finish(exchange, &format!("{signed},p={proof}"))
        };
        assert_eq!(bound(b"ours").unwrap().translate(Some(&verifier)).body, unbound.as_bytes());
        assert_eq!(bound(b"another certificate").err().unwrap().sqlstate, "28000");
    }

    #[test]
    fn a_downgrade_is_refused() {
        let refusal = |mechanism, header, binding| {
            begin(mechanism, header, binding).err().map(|refusal| refusal.sqlstate)
        };
        let offered = Some(&b"hash"[..]);
        assert_eq!(refusal(MECHANISM, b"y,,", offered), Some("28000"));
        assert_eq!(refusal(MECHANISM, b"y,,", None), None);
        assert_eq!(refusal(MECHANISM, b"n,,", offered), None);
        assert_eq!(refusal(BOUND_MECHANISM, b"n,,", offered), Some("08P01"));
        assert_eq!(refusal(BOUND_MECHANISM, b"p=tls-unique,,", offered), Some("08P01"));
        assert_eq!(refusal(BOUND_MECHANISM, BOUND_HEADER, None), Some("08P01"));
    }
}
