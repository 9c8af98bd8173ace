//! All that a client needs to connect, as files in a directory: `e2e/clients/README.md`.

use std::fs;
use std::path::{Path, PathBuf};

use crate::process::Run;
use anyhow::Result;

use super::replace;

/// How a client proves who it is, always over TLS.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mechanism {
    Certificate,
    Plain,
    Scram256,
    Scram512,
    Token,
}

impl Mechanism {
    pub const ALL: [Self; 5] = [Self::Certificate, Self::Plain, Self::Scram256, Self::Scram512, Self::Token];

    pub fn name(self) -> &'static str {
        match self {
            Self::Certificate => "certificate",
            Self::Plain => "PLAIN",
            Self::Scram256 => "SCRAM-SHA-256",
            Self::Scram512 => "SCRAM-SHA-512",
            Self::Token => "OAUTHBEARER",
        }
    }
}

/// Java's package of login modules.
const MODULES: &str = "org.apache.kafka.common.security";

#[derive(Clone)]
pub struct Identity {
    pub dir: PathBuf,
    pub user: String,
    pub mechanism: Mechanism,
}

impl Identity {
    /// Writes `parent/user`. `secret`: the password, the token, or key and certificate. `trusted`: authorities, in PEM.
    pub fn new(
        parent: &Path,
        user: &str,
        mechanism: Mechanism,
        secret: &str,
        trusted: &str,
    ) -> Result<Identity> {
        let identity = Identity { dir: parent.join(user), user: user.to_owned(), mechanism };
        fs::create_dir_all(&identity.dir)?;
        for (name, text) in [("user", user), ("mechanism", mechanism.name()), ("ca.crt", trusted)] {
            fs::write(identity.dir.join(name), text)?;
        }
        identity.set_secret(secret)?;
        Ok(identity)
    }

    /// Changes only the client's files.
    pub fn set_secret(&self, secret: &str) -> Result<()> {
        let (dir, user) = (self.dir.display(), &self.user);
        let password = |module: &str| {
            [
                format!(
                    "sasl.jaas.config={MODULES}.{module} required username={user:?} password={secret:?};\n"
                ),
                format!("sasl.username={user}\nsasl.password={secret}\n"),
            ]
        };
        let [java, librdkafka] = match self.mechanism {
            Mechanism::Certificate => [
                format!("ssl.keystore.type=PEM\nssl.keystore.location={dir}/secret\n"),
                format!("ssl.certificate.location={dir}/secret\nssl.key.location={dir}/secret\n"),
            ],
            Mechanism::Plain => password("plain.PlainLoginModule"),
            Mechanism::Scram256 | Mechanism::Scram512 => password("scram.ScramLoginModule"),
            Mechanism::Token => [
                format!(
                    "sasl.jaas.config={MODULES}.oauthbearer.OAuthBearerLoginModule required;\n\
                     sasl.login.callback.handler.class={MODULES}.oauthbearer.OAuthBearerLoginCallbackHandler\n\
                     sasl.oauthbearer.token.endpoint.url=file:{dir}/secret\n"
                ),
                String::new(),
            ],
        };
        let both = match self.mechanism {
            Mechanism::Certificate => "security.protocol=SSL".to_owned(),
            sasl => format!("security.protocol=SASL_SSL\nsasl.mechanism={}", sasl.name()),
        };
        let java = format!("{both}\nssl.truststore.type=PEM\nssl.truststore.location={dir}/ca.crt\n{java}");
        replace(&self.properties(), &java)?;
        replace(&self.of_librdkafka(), &format!("{both}\nssl.ca.location={dir}/ca.crt\n{librdkafka}"))?;
        replace(&self.dir.join("secret"), secret)
    }

    /// For Java, and for Chronik's tools.
    pub fn properties(&self) -> PathBuf {
        self.dir.join("client.properties")
    }

    fn of_librdkafka(&self) -> PathBuf {
        self.dir.join("librdkafka.properties")
    }

    /// Lets a client's program, kcat or `chronik` connect as this user.
    pub fn apply(&self, run: Run) -> Run {
        let dir = self.dir.to_string_lossy();
        run.env("CLIENT_SECURITY", &dir)
            .env("KCAT_CONFIG", &self.of_librdkafka().to_string_lossy())
            .env("CHRONIK_COMMAND_CONFIG", &self.properties().to_string_lossy())
            .env(
                "JDK_JAVA_OPTIONS",
                &format!("'-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls=file:{dir}/secret'"),
            )
    }

    /// Stores the password of SCRAM in the server to which `chronik` connects.
    pub fn register(&self, chronik: Run) -> Result<()> {
        let set = chronik.args(["users", "set", &self.user, "--mechanism", self.mechanism.name()]);
        set.args(["--password-file"]).args([self.dir.join("secret")]).output().map(drop)
    }
}
