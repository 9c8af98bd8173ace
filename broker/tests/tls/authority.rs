//! Certificates for tests.

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd};
use tempfile::TempDir;

pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    dir: TempDir,
    /// The file with its own certificate.
    pub trust: String,
}

pub fn named(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

impl Authority {
    pub fn new(name: &str) -> Authority {
        let mut params = named(name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let mut authority = Authority { issuer, dir: tempfile::tempdir().unwrap(), trust: String::new() };
        authority.trust = authority.file("ca.pem", &authority.issuer.pem());
        authority
    }

    /// A certificate for 127.0.0.1 that expires when this year begins, and its key.
    pub fn issue(&self, name: &str, year: i32) -> [String; 2] {
        let (mut params, key) = (named(name), KeyPair::generate().unwrap());
        params.not_after = date_time_ymd(year, 1, 1);
        [params.signed_by(&key, &self.issuer).unwrap().pem(), key.serialize_pem()]
    }

    /// A file with a valid certificate and its key.
    pub fn keystore(&self, name: &str) -> String {
        self.file(name, &self.issue(name, 2200).concat())
    }

    /// Replaces a file at once, and returns its path.
    pub fn file(&self, name: &str, text: &str) -> String {
        let (new, path) = (self.dir.path().join("new"), self.dir.path().join(name));
        std::fs::write(&new, text).unwrap();
        std::fs::rename(new, &path).unwrap();
        path.display().to_string()
    }

    /// The properties of a client that trusts this authority.
    pub fn client(&self, more: &str) -> String {
        let text = format!(
            "security.protocol=SSL\nssl.truststore.type=PEM\nssl.truststore.location={}\n{more}",
            self.trust
        );
        self.file("client.properties", &text)
    }
}
