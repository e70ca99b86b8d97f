//! Checks of the token that says who has signed in.

use crate::oidc::{Provider, person};
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, Validation, decode, decode_header};
use serde::Deserialize;
use std::fmt;

/// Signatures that every provider can make.
const ALGORITHMS: [Algorithm; 2] = [Algorithm::RS256, Algorithm::ES256];

/// Why a token says nothing.
#[derive(PartialEq, Eq, Debug)]
pub enum Invalid {
    /// None of the keys has signed it.
    UnknownKey,
    /// Another reason.
    Because(String),
}

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Invalid::UnknownKey => f.write_str("its token is signed with an unknown key"),
            Invalid::Because(why) => f.write_str(why),
        }
    }
}

#[derive(Deserialize)]
struct Claims {
    nonce: Option<String>,
    azp: Option<String>,
    #[serde(flatten)]
    others: person::Claims,
}

/// Checks signature, issuer, audience, time and nonce of a token. Returns its claims.
pub fn verify(
    token: &str,
    keys: &[Jwk],
    provider: &Provider,
    nonce: &str,
) -> Result<person::Claims, Invalid> {
    let because = |why: &str| Invalid::Because(why.to_owned());
    let header =
        decode_header(token).map_err(|error| Invalid::Because(format!("its token is invalid: {error}")))?;
    if !ALGORITHMS.contains(&header.alg) {
        return Err(because("its token must be signed by RS256 or ES256"));
    }
    // Without an id, the only key of this kind is meant.
    let is_meant = |key: &&Jwk| {
        let has_id = header.kid.is_none() || key.common.key_id == header.kid;
        let kind = matches!(key.algorithm, jsonwebtoken::jwk::AlgorithmParameters::RSA(_));
        has_id
            && kind == (header.alg == Algorithm::RS256)
            && !matches!(key.common.public_key_use, Some(PublicKeyUse::Encryption))
    };
    let key = keys.iter().find(is_meant).ok_or(Invalid::UnknownKey)?;
    let key = DecodingKey::from_jwk(key).map_err(|_| Invalid::UnknownKey)?;
    let mut validation = Validation::new(header.alg);
    validation.set_issuer(&[&provider.issuer]);
    validation.set_audience(&[&provider.client_id]);
    validation.set_required_spec_claims(&["exp", "iss", "aud", "sub"]);
    validation.validate_nbf = true;
    let decoded = decode::<Claims>(token, &key, &validation);
    let claims = decoded.map_err(|error| Invalid::Because(format!("its token is invalid: {error}")))?.claims;
    if claims.nonce.as_deref() != Some(nonce) {
        return Err(because("its token was made for another attempt to sign in"));
    }
    if claims.azp.is_some_and(|party| party != provider.client_id) {
        return Err(because("its token was issued for another audience"));
    }
    Ok(claims.others)
}
