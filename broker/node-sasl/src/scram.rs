//! SCRAM (RFC 5802): its keys, and the server's side. As in Kafka, names and passwords are not normalized.

use std::num::NonZeroU32;

use aws_lc_rs::{digest, hmac, pbkdf2};
use base64::prelude::{BASE64_STANDARD, Engine};
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::security::users::messages::{ClientFinal, ClientFirst};
use chronik_logic_data::security::users::{Credential, ITERATIONS, ScramMechanism};
use tokio::sync::Semaphore;
use uuid::Uuid;

use super::{Account, AuthError, constant_time_eq, password_result};

pub(super) const CLIENT_KEY: &str = "Client Key";

fn algorithms(mechanism: ScramMechanism) -> (&'static digest::Algorithm, hmac::Algorithm, pbkdf2::Algorithm) {
    match mechanism {
        ScramMechanism::Sha256 => (&digest::SHA256, hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256),
        ScramMechanism::Sha512 => (&digest::SHA512, hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512),
    }
}

fn hash(mechanism: ScramMechanism, data: &[u8]) -> Vec<u8> {
    digest::digest(algorithms(mechanism).0, data).as_ref().to_vec()
}

pub(super) fn sign(mechanism: ScramMechanism, key: &[u8], text: &str) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(algorithms(mechanism).1, key), text.as_bytes()).as_ref().to_vec()
}

pub(super) fn xor(a: &[u8], b: &[u8]) -> Vec<u8> {
    a.iter().zip(b).map(|(a, b)| a ^ b).collect()
}

/// 122 random bits from the operating system.
pub(super) fn nonce() -> String {
    Uuid::new_v4().simple().to_string()
}

pub fn new_salt() -> Vec<u8> {
    salt_from(&hash(ScramMechanism::Sha256, nonce().as_bytes()))
}

/// 130 bits in base 36, which is how the salts of Kafka's tools look. The invented salt of an unknown user must not
/// stand out among them.
fn salt_from(random: &[u8]) -> Vec<u8> {
    // The number has 26 places in base 32. Each long division by 36 gives one digit, the last one first.
    let mut number: Vec<u32> = random.iter().take(26).map(|byte| u32::from(byte % 32)).collect();
    let mut digits = Vec::new();
    while number.iter().any(|place| *place != 0) {
        let mut rest = 0;
        for place in &mut number {
            let value = rest * 32 + *place;
            *place = value / 36;
            rest = value % 36;
        }
        digits.extend(char::from_digit(rest, 36));
    }
    digits.iter().rev().collect::<String>().into_bytes()
}

/// The salted password, with which a client can authenticate. It is as secret as the password.
pub fn salted_password(mechanism: ScramMechanism, password: &str, salt: &[u8], iterations: u32) -> Vec<u8> {
    let (digest, _, algorithm) = algorithms(mechanism);
    let mut salted = vec![0; digest.output_len()];
    let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
    pbkdf2::derive(algorithm, iterations, salt, password.as_bytes(), &mut salted);
    salted
}

/// The credential that a server stores. An empty salted password gives no keys, and is thus refused by the controller.
pub fn credential(mechanism: ScramMechanism, salted: &[u8], salt: &[u8], iterations: u32) -> Credential {
    let (stored_key, server_key) = match salted {
        [] => Default::default(),
        _ => (hash(mechanism, &sign(mechanism, salted, CLIENT_KEY)), sign(mechanism, salted, "Server Key")),
    };
    Credential { salt: salt.to_vec(), iterations, stored_key, server_key }
}

/// The last message, by which the server proves that it has the credential.
pub(super) fn server_final(mechanism: ScramMechanism, credential: &Credential, transcript: &str) -> String {
    format!("v={}", BASE64_STANDARD.encode(sign(mechanism, &credential.server_key, transcript)))
}

/// The credential of a user, and whether it exists. If not, one is invented, the same on all brokers and at all times.
fn look_up(mechanism: ScramMechanism, user: &str, image: &MetadataImage) -> (Credential, Account) {
    let key = sign(mechanism, image.cluster_id().as_bytes(), user);
    let iterations = image.users().iter().next().map_or(*ITERATIONS.start(), |(.., first)| first.iterations);
    let invented = Credential { salt: salt_from(&key), iterations, stored_key: key.clone(), server_key: key };

    let known = image.users().get(user, mechanism);
    (known.unwrap_or(&invented).clone(), Account::of(known))
}

/// Checks a plain-text password, as PLAIN sends it, against the user's credential.
pub(super) async fn verify_password(
    user: &str,
    password: &str,
    image: &MetadataImage,
) -> Result<(), AuthError> {
    // Hashing is slow on purpose. Clients that are not authenticated must not get more than one processor with it.
    static HASHING: Semaphore = Semaphore::const_new(1);

    let stored =
        ScramMechanism::ALL.into_iter().find(|mechanism| image.users().get(user, *mechanism).is_some());
    let mechanism = stored.unwrap_or(ScramMechanism::Sha256);
    let (known, account) = look_up(mechanism, user, image);

    // The thread holds the permit, since it continues if the client disconnects.
    let turn = HASHING.acquire().await;
    let password = password.to_owned();
    let checking = tokio::task::spawn_blocking(move || {
        let salted = salted_password(mechanism, &password, &known.salt, known.iterations);
        drop(turn);
        let given = credential(mechanism, &salted, &known.salt, known.iterations);
        constant_time_eq(&given.stored_key, &known.stored_key)
    });
    password_result(user, account, checking.await.unwrap_or(false))
}

/// What the server remembers between the client's two messages.
pub(super) struct Challenge {
    mechanism: ScramMechanism,
    pub user: String,
    header: String,
    client_nonce: String,
    nonce: String,
    transcript: String,
}

impl Challenge {
    /// Answers the client's first message.
    pub fn new(
        mechanism: ScramMechanism,
        message: &str,
        image: &MetadataImage,
    ) -> Result<(Challenge, String), AuthError> {
        let first = ClientFirst::parse(message).ok_or(AuthError::Malformed)?;

        // An unknown user gets a challenge, too, and is rejected only after its proof.
        let (Credential { salt, iterations, .. }, _) = look_up(mechanism, &first.user, image);
        let nonce = format!("{}{}", first.nonce, nonce());
        let answer = format!("r={nonce},s={},i={iterations}", BASE64_STANDARD.encode(salt));

        let challenge = Challenge {
            mechanism,
            user: first.user,
            header: BASE64_STANDARD.encode(first.header),
            client_nonce: first.nonce.to_owned(),
            nonce,
            transcript: format!("{},{answer}", first.bare),
        };
        Ok((challenge, answer))
    }

    /// Answers the client's final message. The user is looked up again, so that a client cannot keep an old password by waiting.
    pub fn verify(&self, message: &str, image: &MetadataImage) -> Result<String, AuthError> {
        let last = ClientFinal::parse(message)
            .filter(|last| last.header == self.header)
            .ok_or(AuthError::Malformed)?;

        // Older versions of librdkafka repeat their own nonce in front.
        let front = last.nonce.strip_suffix(&self.nonce).ok_or(AuthError::WrongNonce)?;
        if !front.is_empty() && front != self.client_nonce {
            return Err(AuthError::WrongNonce);
        }

        // The proof is the client's key XOR a signature of the transcript, and the stored key is the hash of the client's key.
        let (credential, account) = look_up(self.mechanism, &self.user, image);
        let transcript = format!("{},{}", self.transcript, last.without_proof);
        let signature = sign(self.mechanism, &credential.stored_key, &transcript);
        let proof = BASE64_STANDARD.decode(last.proof).ok().filter(|proof| proof.len() == signature.len());
        let client_key = xor(&proof.ok_or(AuthError::Malformed)?, &signature);
        let is_right = constant_time_eq(&hash(self.mechanism, &client_key), &credential.stored_key);
        password_result(&self.user, account, is_right)?;

        Ok(server_final(self.mechanism, &credential, &transcript))
    }
}
