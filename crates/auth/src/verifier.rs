//! Checks a JSON Web Token's signature and claims.

use jsonwebtoken::{Algorithm, Validation, errors::ErrorKind};
use serde::Deserialize;
use serde_json::Value;

use crate::{Caller, Denied, Error, keys::Keys, options::Tokens};

const MAX_TOKEN_BYTES: usize = 8192;
/// The clocks of the issuer and this service may differ by this much.
const LEEWAY_S: u64 = 30;

#[derive(Deserialize)]
struct Claims {
    sub: String,
    #[serde(default)]
    scope: Value,
    /// Okta and Microsoft Entra put the scopes in `scp` instead of `scope`.
    #[serde(default)]
    scp: Value,
}

impl Claims {
    fn has_scope(&self, wanted: &str) -> bool {
        [&self.scope, &self.scp].into_iter().any(|claim| match claim {
            Value::String(scopes) => scopes.split(' ').any(|scope| scope == wanted),
            Value::Array(scopes) => scopes.iter().any(|scope| scope == wanted),
            _ => false,
        })
    }
}

pub(crate) struct Verifier {
    options: Tokens,
    keys: Keys,
}

impl Verifier {
    /// Validates the `[auth]` settings and loads the issuer's keys. Returns `None` if authentication is off.
    pub(crate) async fn new(options: &Tokens) -> Result<Option<Self>, Error> {
        if !options.is_set() {
            return Ok(None);
        }
        let required = [
            ("auth.jwks", &options.jwks),
            ("auth.issuer", &options.issuer),
            ("auth.audience", &options.audience),
            ("auth.operator_scope", &options.operator_scope),
        ];
        if let Some((setting, _)) = required.into_iter().find(|(_, value)| value.trim().is_empty()) {
            return Err(Error::new(setting, "authentication needs it, and it is empty"));
        }
        let is_shared_secret =
            |one: &Algorithm| matches!(one, Algorithm::HS256 | Algorithm::HS384 | Algorithm::HS512);
        if options.algorithms.is_empty() || options.algorithms.iter().any(is_shared_secret) {
            return Err(Error::new("auth.algorithms", "list only public-key algorithms, such as RS256"));
        }
        let keys =
            Keys::new(options.jwks.trim()).await.map_err(|problem| Error::new("auth.jwks", problem))?;
        Ok(Some(Self { options: options.clone(), keys }))
    }

    pub(crate) async fn verify(&self, token: &str) -> Result<Caller, Denied> {
        if token.len() > MAX_TOKEN_BYTES {
            return Err(Denied::BadToken("is larger than 8 KiB"));
        }
        let header =
            jsonwebtoken::decode_header(token).map_err(|_| Denied::BadToken("is not a signed JWT"))?;
        if !self.options.algorithms.contains(&header.alg) {
            return Err(Denied::BadToken("is signed with an algorithm that is not accepted"));
        }
        let key = self.keys.find(&header.kid.ok_or(Denied::BadToken("has no `kid` header"))?).await?;

        let mut rules = Validation::new(header.alg);
        rules.set_issuer(&[&self.options.issuer]);
        rules.set_audience(&[&self.options.audience]);
        rules.set_required_spec_claims(&["iss", "aud", "exp", "sub"]);
        rules.validate_nbf = true;
        rules.leeway = LEEWAY_S;
        let claims: Claims =
            jsonwebtoken::decode(token, &key, &rules).map_err(|error| refusal(error.kind()))?.claims;
        // Refuse an empty subject, because the `ListOrders` RPC would treat it as "all customers".
        if claims.sub.trim().is_empty() {
            return Err(Denied::BadToken("has an empty subject"));
        }
        Ok(Caller { is_operator: claims.has_scope(&self.options.operator_scope), subject: claims.sub })
    }
}

fn refusal(error: &ErrorKind) -> Denied {
    Denied::BadToken(match error {
        ErrorKind::ExpiredSignature => "has expired",
        ErrorKind::ImmatureSignature => "is not valid yet",
        ErrorKind::InvalidAudience => "is for another audience",
        ErrorKind::InvalidIssuer => "is from another issuer",
        ErrorKind::InvalidSignature => "has an invalid signature",
        _ => "is malformed, or lacks one of the claims iss, aud, exp and sub",
    })
}
