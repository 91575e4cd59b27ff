//! Checks a JSON Web Token's signature and claims.

use jsonwebtoken::{Algorithm, Validation, errors::ErrorKind};
use serde_json::Value;

use crate::{Caller, Denied, Error, TokenOptions, keys::Keys};

/// The size limit of a token. It fits a token from Microsoft Entra ID that lists 200 groups, the most that it includes.
pub const MAX_TOKEN_BYTES: usize = 16 * 1024;
/// The clocks of the issuer and this service may differ by this much.
const LEEWAY_S: u64 = 30;

pub(crate) struct Verifier {
    options: TokenOptions,
    keys: Keys,
}

impl Verifier {
    /// Validates the `[auth]` settings and loads the issuer's keys. Returns `None` if authentication is off.
    pub(crate) async fn new(options: &TokenOptions) -> Result<Option<Self>, Error> {
        if !options.is_set() {
            return Ok(None);
        }
        let required = [
            ("auth.jwks", &options.jwks),
            ("auth.issuer", &options.issuer),
            ("auth.audience", &options.audience),
            ("auth.audience_claim", &options.audience_claim),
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
            return Err(Denied::BadToken("is larger than 16 KiB"));
        }
        let header =
            jsonwebtoken::decode_header(token).map_err(|_| Denied::BadToken("is not a signed JWT"))?;
        if !self.options.algorithms.contains(&header.alg) {
            return Err(Denied::BadToken("is signed with an algorithm that is not accepted"));
        }
        let key = self.keys.find(&header.kid.ok_or(Denied::BadToken("has no `kid` header"))?).await?;

        let mut rules = Validation::new(header.alg);
        rules.set_issuer(&[&self.options.issuer]);
        rules.set_required_spec_claims(&["iss", "exp", "sub"]);
        rules.validate_aud = false;
        rules.validate_nbf = true;
        rules.leeway = LEEWAY_S;
        let claims: Value =
            jsonwebtoken::decode(token, &key, &rules).map_err(|error| refusal(error.kind()))?.claims;
        if !has_value(&claims, &self.options.audience_claim, &self.options.audience) {
            return Err(Denied::BadToken("is for another audience"));
        }
        // Refuse an empty subject, because the `ListOrders` RPC would treat it as "all customers".
        let subject = claims["sub"].as_str().filter(|subject| !subject.trim().is_empty());
        let subject = subject.ok_or(Denied::BadToken("has an empty subject"))?.to_owned();
        Ok(Caller { subject, is_operator: self.is_operator(&claims) })
    }

    /// Whether the issuer's keys have been loaded at least once.
    pub(crate) fn has_keys(&self) -> bool {
        self.keys.has_any()
    }

    fn is_operator(&self, claims: &Value) -> bool {
        let TokenOptions { operator_claim, operator_scope: wanted, .. } = &self.options;
        if !operator_claim.is_empty() {
            return has_value(claims, operator_claim, wanted);
        }
        // Okta and Microsoft Entra put the scopes in `scp`. Either claim is a list, or a string with spaces.
        ["scope", "scp"].into_iter().any(|name| match claims[name].as_str() {
            Some(scopes) => scopes.split(' ').any(|scope| scope == wanted),
            None => has_value(claims, name, wanted),
        })
    }
}

/// Whether a claim is `wanted`, or is a list that contains it. `claim` is a JSON pointer if it starts with a slash. A
/// dot cannot mark nesting, because Auth0 names its custom claims with URLs.
fn has_value(claims: &Value, claim: &str, wanted: &str) -> bool {
    match if claim.starts_with('/') { claims.pointer(claim) } else { claims.get(claim) } {
        Some(Value::Array(values)) => values.iter().any(|value| value == wanted),
        value => value.is_some_and(|value| value == wanted),
    }
}

fn refusal(error: &ErrorKind) -> Denied {
    Denied::BadToken(match error {
        ErrorKind::ExpiredSignature => "has expired",
        ErrorKind::ImmatureSignature => "is not valid yet",
        ErrorKind::InvalidIssuer => "is from another issuer",
        ErrorKind::InvalidSignature => "has an invalid signature",
        _ => "is malformed, or lacks one of the claims iss, exp and sub",
    })
}
