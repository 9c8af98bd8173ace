//! The client's side of PLAIN and SCRAM, for the tools and for links.

use std::fmt;
use std::sync::{Arc, OnceLock};

use base64::prelude::{BASE64_STANDARD, Engine};
use chronik_client::{Beginning, Login};
use chronik_logic_data::security::users::messages::{ServerFirst, escape};
use chronik_logic_data::security::users::{ITERATIONS, ScramMechanism};

use super::{PLAIN, constant_time_eq, scram};

/// Authenticates with a password.
#[derive(Clone)]
pub struct PasswordLogin {
    scram: Option<ScramMechanism>,
    user: String,
    password: String,
    /// The salted password, shared by all connections, since hashing takes longer than the rest of connecting.
    first_hash: Arc<OnceLock<Hashed>>,
    nonce: String,
    /// The final message that is expected from the server.
    server_final: Option<String>,
}

struct Hashed {
    salt: Vec<u8>,
    iterations: u32,
    salted: Vec<u8>,
}

impl fmt::Debug for PasswordLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} as {}", self.mechanism(), self.user)
    }
}

impl PasswordLogin {
    /// `None` if the mechanism is not one for passwords.
    pub fn new(mechanism: &str, user: &str, password: &str) -> Option<PasswordLogin> {
        let scram = if mechanism == PLAIN { None } else { Some(ScramMechanism::named(mechanism)?) };
        let user = user.to_owned();
        let password = password.to_owned();
        Some(PasswordLogin {
            scram,
            user,
            password,
            first_hash: Arc::default(),
            nonce: String::new(),
            server_final: None,
        })
    }

    fn bare(&self) -> String {
        format!("n={},r={}", escape(&self.user), self.nonce)
    }

    /// The client's final message for the server's challenge; `None` if that is not acceptable. Notes what the server
    /// must answer.
    fn prove(&mut self, mechanism: ScramMechanism, answer: &str) -> Option<String> {
        // With too few iterations, a fake server could guess the password faster.
        let first = ServerFirst::parse(answer)
            .filter(|first| first.nonce.starts_with(&self.nonce) && ITERATIONS.contains(&first.iterations))?;
        let salt = BASE64_STANDARD.decode(first.salt).ok()?;

        let hash = || scram::salted_password(mechanism, &self.password, &salt, first.iterations);
        let known = self.first_hash.get_or_init(|| Hashed {
            salt: salt.clone(),
            iterations: first.iterations,
            salted: hash(),
        });
        let salted = if known.salt == salt && known.iterations == first.iterations {
            known.salted.clone()
        } else {
            hash()
        };

        // `biws` is the header of the first message, `n,,`, in Base64.
        let credential = scram::credential(mechanism, &salted, &salt, first.iterations);
        let without_proof = format!("c=biws,r={}", first.nonce);
        let transcript = format!("{},{answer},{without_proof}", self.bare());
        let signature = scram::sign(mechanism, &credential.stored_key, &transcript);
        let proof = scram::xor(&scram::sign(mechanism, &salted, scram::CLIENT_KEY), &signature);

        self.server_final = Some(scram::server_final(mechanism, &credential, &transcript));
        Some(format!("{without_proof},p={}", BASE64_STANDARD.encode(proof)))
    }
}

impl Login for PasswordLogin {
    fn mechanism(&self) -> &'static str {
        self.scram.map_or(PLAIN, ScramMechanism::name)
    }

    fn begin(&mut self) -> Beginning<'_> {
        self.nonce = scram::nonce();
        self.server_final = None;
        let message = match self.scram {
            Some(_) => format!("n,,{}", self.bare()),
            None => format!("\0{}\0{}", self.user, self.password),
        };
        Box::pin(async { Ok(message) })
    }

    fn step(&mut self, answer: &str) -> Result<Option<String>, &'static str> {
        match (self.scram, &self.server_final) {
            (None, _) => Ok(None),
            (Some(mechanism), None) => self
                .prove(mechanism, answer)
                .map(Some)
                .ok_or("the SCRAM challenge is malformed, or has a wrong nonce or iteration count"),
            (_, Some(expected)) if constant_time_eq(answer.as_bytes(), expected.as_bytes()) => Ok(None),
            _ => Err("the server's SCRAM signature is wrong"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_of_rfc_7677() {
        let mut login = PasswordLogin::new("SCRAM-SHA-256", "user", "pencil").unwrap();
        login.nonce = "rOprNGfwEbeRWgbNEkqO".to_owned();
        let nonce = "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let first = format!("{nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096");
        assert!(
            login.step(&first.replace("4096", "1")).is_err()
                && login.step(&first.replace("rO", "x")).is_err()
        );
        let last = format!("c=biws,{nonce},p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=");
        assert_eq!(login.step(&first), Ok(Some(last)));
        assert!(login.step("v=").is_err());
        assert_eq!(login.step("v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="), Ok(None));
    }
}
