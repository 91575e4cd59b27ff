//! A JWT issuer and a TLS certificate for tests, with their files in a temporary folder.

use jsonwebtoken::{Algorithm, EncodingKey, Header, jwk::Jwk};
use serde_json::{Value, json};
use tempfile::TempDir;

/// Signs tokens with a newly generated key.
pub struct Issuer {
    folder: TempDir,
    key_id: String,
    key: EncodingKey,
}

impl Issuer {
    /// Creates an issuer. Writes its public key to `jwks.json`, and a self-signed TLS certificate for 127.0.0.1 to
    /// `cert.pem` and `key.pem`.
    pub fn new(key_id: &str) -> Self {
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let key = EncodingKey::from_ec_der(&pair.serialize_der());
        let mut public = Jwk::from_encoding_key(&key, Algorithm::ES256).unwrap();
        public.common.key_id = Some(key_id.to_owned());
        let issuer = Self { folder: TempDir::new().unwrap(), key_id: key_id.to_owned(), key };
        std::fs::write(issuer.file("jwks.json"), json!({"keys": [public]}).to_string()).unwrap();
        let tls = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        std::fs::write(issuer.file("cert.pem"), tls.cert.pem()).unwrap();
        std::fs::write(issuer.file("key.pem"), tls.signing_key.serialize_pem()).unwrap();
        issuer
    }

    /// The path of the file `name` in the issuer's folder.
    pub fn file(&self, name: &str) -> String {
        self.folder.path().join(name).to_str().unwrap().to_owned()
    }

    /// The environment variables that turn authentication and TLS on.
    pub fn settings(&self) -> [(&'static str, String); 5] {
        [
            ("BREW__AUTH__JWKS", self.file("jwks.json")),
            ("BREW__AUTH__ISSUER", "test-issuer".to_owned()),
            ("BREW__AUTH__AUDIENCE", "brew".to_owned()),
            ("BREW__TLS__CERT_FILE", self.file("cert.pem")),
            ("BREW__TLS__KEY_FILE", self.file("key.pem")),
        ]
    }

    /// Returns a signed token. By default, it is valid and belongs to the customer named `owner`. The JSON object
    /// `changes` adds or replaces JWT claims, and a null value removes a claim.
    pub fn token(&self, changes: Value) -> String {
        let expiry = jsonwebtoken::get_current_timestamp() + 3600;
        let mut claims = json!({"iss": "test-issuer", "aud": "brew", "sub": "owner", "exp": expiry});
        let claims = claims.as_object_mut().unwrap();
        claims.extend(changes.as_object().unwrap().clone());
        claims.retain(|_, value| !value.is_null());
        let header = Header { kid: Some(self.key_id.clone()), ..Header::new(Algorithm::ES256) };
        jsonwebtoken::encode(&header, claims, &self.key).unwrap()
    }
}
