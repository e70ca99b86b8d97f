//! Who has signed in, by the claims of a token or of the userinfo endpoint.

use crate::oidc::{Options, Person, Provider};
use serde_json::{Map, Value};

pub type Claims = Map<String, Value>;

/// Claims that vouch for the address. Entra has only the second: the owner of the address's domain is verified.
const VERIFIED: [&str; 2] = ["email_verified", "xms_edov"];

fn email(claims: &Claims) -> Option<&str> {
    claims.get("email")?.as_str().filter(|email| !email.is_empty())
}

/// `None` if the claims do not say. Some providers send texts.
fn is_verified(claims: &Claims) -> Option<bool> {
    let value = VERIFIED.iter().find_map(|name| claims.get(*name).filter(|value| !value.is_null()))?;
    Some(value == true || value == "true" || value == "1")
}

/// Whether a token leaves open what the userinfo endpoint may know.
pub fn is_incomplete(token: &Claims, options: &Options) -> bool {
    email(token).is_none() || is_verified(token).is_none() && !options.trusts_email
}

pub fn of(
    token: &Claims,
    info: Option<&Claims>,
    provider: &Provider,
    options: &Options,
) -> Result<Person, String> {
    if info.is_some_and(|info| info.get("sub") != token.get("sub")) {
        return Err("its userinfo is about another person than its token".to_owned());
    }
    // An address and its verification count only from the same document.
    let source = info.filter(|info| email(info).is_some()).unwrap_or(token);
    let email = email(source)
        .ok_or("it sends no e-mail address: give the person one there, and allow the scope `email`")?;
    // Whoever can enter any address could be anybody.
    if is_verified(source) != Some(true) && !options.trusts_email {
        return Err(
            "it does not say that it has verified the e-mail address: have it send `email_verified` \
                    (Entra: `xms_edov`), or see `--trust-email` of `cairn user provider set`"
                .to_owned(),
        );
    }
    let claim = &provider.groups_claim;
    let groups = (!claim.is_empty()).then(|| {
        // Providers leave the claim out when somebody has left their last group.
        let groups = token.get(claim).or_else(|| info?.get(claim)).unwrap_or(&Value::Null);
        // Some send a single group without a list around it.
        let groups = groups.as_array().map_or(std::slice::from_ref(groups), Vec::as_slice);
        // Keycloak sends paths.
        let names = groups.iter().filter_map(Value::as_str);
        names.map(|name| name.trim_start_matches('/').to_owned()).collect()
    });
    Ok(Person { email: email.to_owned(), groups })
}
