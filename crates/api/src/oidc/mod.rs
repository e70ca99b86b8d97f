//! Sign-in by OpenID Connect: the authorization code flow with PKCE.
//!
//! A browser is sent to the provider with [`Client::begin`], and comes back with a code. [`Client::finish`]
//! exchanges it for a signed token, and returns who has signed in.
//!
//! | what | module |
//! |---|---|
//! | checks of the signed token; without I/O | `token` |
//! | address and groups from the claims; without I/O | `person` |
//! | a provider for tests | `kit` |

#[cfg(any(test, feature = "kit"))]
pub mod kit;
mod person;
mod token;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use bytes::Bytes;
use form_urlencoded::{Serializer, byte_serialize, parse};
use hyper::Request;
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use jsonwebtoken::jwk::Jwk;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::timeout;

/// Longest wait for the provider.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest answer in bytes.
const ANSWER_LEN_MAX: usize = 256 << 10;
/// Time after which the addresses and keys of a provider are read again.
const FRESH: Duration = Duration::from_secs(3600);
/// The same if a token has a key that is not known.
const RETRY: Duration = Duration::from_secs(60);
/// People who come back from the provider at the same time.
const FINISHING_MAX: usize = 8;
/// Characters that are shown of an error of the provider.
const ERROR_LEN_MAX: usize = 200;

/// A provider, and how this program is known there.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Provider {
    /// URL below which `/.well-known/openid-configuration` is.
    pub issuer: String,
    /// Id of this program.
    pub client_id: String,
    /// Secret of this program, if it has one.
    pub client_secret: Option<String>,
    /// Name of the claim with the groups of a person. Empty if the provider tells none.
    pub groups_claim: String,
}

/// What only some providers need.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Options {
    /// Whether an e-mail address counts although the provider does not report it as verified.
    pub trusts_email: bool,
    /// Scopes besides `openid email profile`, with spaces between them.
    pub scopes: String,
}

/// Secrets of one sign-in. The browser keeps them until it comes back.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Attempt {
    /// Comes back in the address. It shows that the browser has begun this sign-in.
    pub state: String,
    /// Comes back in the token. It shows that the token was made for this sign-in.
    pub nonce: String,
    /// Shows the provider that the code was not stolen.
    pub verifier: String,
}

/// Who has signed in.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Person {
    /// E-mail address, which the provider has verified or is trusted for.
    pub email: String,
    /// Their groups. `None` if the provider does not tell.
    pub groups: Option<Vec<String>>,
}

/// A client of one provider.
pub struct Client {
    provider: Provider,
    options: Options,
    found: Mutex<Option<Found>>,
    finishing: Semaphore,
}

/// What the provider says about itself.
#[derive(Clone)]
struct Found {
    addresses: Arc<Addresses>,
    keys: Arc<Vec<Jwk>>,
    at: Instant,
}

#[derive(Deserialize)]
struct Addresses {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    jwks_uri: String,
    userinfo_endpoint: Option<String>,
    #[serde(default = "basic")]
    token_endpoint_auth_methods_supported: Vec<String>,
}

#[derive(Deserialize)]
struct Tokens {
    id_token: String,
    access_token: Option<String>,
}

/// An error of the token endpoint (RFC 6749, 5.2).
#[derive(Deserialize)]
struct Refusal {
    error: String,
    error_description: Option<String>,
}

/// What a provider supports that does not tell.
fn basic() -> Vec<String> {
    vec!["client_secret_basic".to_owned()]
}

impl Client {
    /// Creates a client. The provider is asked when somebody signs in.
    pub fn new(provider: Provider) -> Client {
        Client {
            provider,
            options: Options::default(),
            found: Mutex::default(),
            finishing: Semaphore::new(FINISHING_MAX),
        }
    }

    /// Replaces the default options.
    #[must_use]
    pub fn with_options(self, options: Options) -> Client {
        Client { options, ..self }
    }

    /// The provider of this client.
    pub fn provider(&self) -> &Provider {
        &self.provider
    }

    /// Returns the address to which a browser goes to sign in. It comes back to `redirect`.
    pub async fn begin(&self, redirect: &str, attempt: &Attempt) -> Result<String, String> {
        let Found { addresses, .. } = self.find(FRESH).await?;
        let challenge = BASE64_URL_SAFE_NO_PAD.encode(digest(&SHA256, attempt.verifier.as_bytes()));
        let query = Serializer::new(String::new())
            .append_pair("response_type", "code")
            .append_pair("client_id", &self.provider.client_id)
            .append_pair("redirect_uri", redirect)
            .append_pair("scope", format!("openid email profile {}", self.options.scopes).trim_end())
            .append_pair("state", &attempt.state)
            .append_pair("nonce", &attempt.nonce)
            .append_pair("code_challenge", &challenge)
            .append_pair("code_challenge_method", "S256")
            .finish();
        let address = &addresses.authorization_endpoint;
        Ok(format!("{address}{}{query}", if address.contains('?') { '&' } else { '?' }))
    }

    /// Returns who has signed in. `query` is that of the address to which the browser has come back.
    pub async fn finish(&self, redirect: &str, attempt: &Attempt, query: &str) -> Result<Person, String> {
        let _place = self.finishing.try_acquire().map_err(|_| "too many sign-ins are in progress")?;
        let query: HashMap<_, _> = parse(query.as_bytes()).into_owned().collect();
        let given = |name: &str| query.get(name).map(String::as_str);
        if given("state") != Some(&attempt.state) {
            return Err("the answer belongs to another attempt to sign in".to_owned());
        }
        if let Some(error) = given("error") {
            let error = given("error_description").unwrap_or(error);
            return Err(error.escape_debug().take(ERROR_LEN_MAX).collect());
        }
        let code = given("code").ok_or("the answer has no code")?;
        let found = self.find(FRESH).await?;
        let Tokens { id_token: token, access_token } =
            self.exchange(&found.addresses, redirect, attempt, code).await?;
        let verify = |found: &Found| token::verify(&token, &found.keys, &self.provider, &attempt.nonce);
        let claims = match verify(&found) {
            // The provider may have begun to use another key.
            Err(token::Invalid::UnknownKey) => verify(&self.find(RETRY).await?),
            verified => verified,
        }
        .map_err(|invalid| invalid.to_string())?;
        let info: Option<person::Claims> = match (&found.addresses.userinfo_endpoint, access_token) {
            (Some(url), Some(token)) if person::is_incomplete(&claims, &self.options) => {
                let request = Request::get(url).header(AUTHORIZATION, format!("Bearer {token}"));
                let request = request.body(Bytes::new()).map_err(|error| error.to_string())?;
                let failed =
                    |why| format!("its token has no verified e-mail address, and its userinfo fails: {why}");
                Some(read(request).await.map_err(failed)?)
            }
            _ => None,
        };
        person::of(&claims, info.as_ref(), &self.provider, &self.options)
    }

    /// Exchanges a code for the signed token.
    async fn exchange(
        &self,
        addresses: &Addresses,
        redirect: &str,
        attempt: &Attempt,
        code: &str,
    ) -> Result<Tokens, String> {
        let Provider { client_id, client_secret, .. } = &self.provider;
        let mut request = Request::post(&addresses.token_endpoint)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .header(ACCEPT, "application/json");
        let methods = &addresses.token_endpoint_auth_methods_supported;
        let is_basic = methods.iter().any(|method| method == "client_secret_basic");
        let encode = |text: &str| byte_serialize(text.as_bytes()).collect::<String>();
        let login =
            |secret: &str| BASE64_STANDARD.encode(format!("{}:{}", encode(client_id), encode(secret)));
        if let Some(secret) = client_secret.as_ref().filter(|_| is_basic) {
            request = request.header(AUTHORIZATION, format!("Basic {}", login(secret)));
        }
        let body = Serializer::new(String::new())
            .append_pair("grant_type", "authorization_code")
            .append_pair("code", code)
            .append_pair("redirect_uri", redirect)
            .append_pair("client_id", client_id)
            .append_pair("code_verifier", &attempt.verifier)
            .extend_pairs(client_secret.iter().filter(|_| !is_basic).map(|secret| ("client_secret", secret)))
            .finish();
        let request = request.body(Bytes::from(body)).map_err(|error| error.to_string())?;
        let answer = fetch(request).await?;
        document(&answer).map_err(|why| {
            let Ok(Refusal { error, error_description }) = serde_json::from_slice(answer.body()) else {
                return why;
            };
            let mut said = format!("{error} {}", error_description.unwrap_or_default());
            // Anybody can see this text, and it may repeat the request.
            if let Some(secret) = client_secret {
                for form in [login(secret), encode(secret), secret.clone()] {
                    said = said.replace(&form, "(secret)");
                }
            }
            format!("{why}: {}", said.trim_end().escape_debug().take(ERROR_LEN_MAX).collect::<String>())
        })
    }

    /// Reads the addresses and keys of the provider, unless those that are known are younger than `age_max`.
    async fn find(&self, age_max: Duration) -> Result<Found, String> {
        #[derive(Deserialize)]
        struct Keys {
            keys: Vec<serde_json::Value>,
        }
        let mut known = self.found.lock().await;
        if let Some(found) = known.as_ref().filter(|found| found.at.elapsed() < age_max) {
            return Ok(found.clone());
        }
        let issuer = &self.provider.issuer;
        let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        let addresses: Addresses = get(&url).await?;
        if addresses.issuer != *issuer {
            return Err(format!("it calls itself {}, and not {issuer}", addresses.issuer.escape_debug()));
        }
        let Keys { keys } = get(&addresses.jwks_uri).await?;
        // Keys of unknown kinds are for others.
        let keys = keys.into_iter().filter_map(|key| serde_json::from_value(key).ok()).collect();
        let found = Found { addresses: Arc::new(addresses), keys: Arc::new(keys), at: Instant::now() };
        *known = Some(found.clone());
        Ok(found)
    }
}

async fn get<T: DeserializeOwned>(url: &str) -> Result<T, String> {
    read(Request::get(url).body(Bytes::new()).map_err(|error| format!("invalid address {url:?}: {error}"))?)
        .await
}

async fn read<T: DeserializeOwned>(request: Request<Bytes>) -> Result<T, String> {
    document(&fetch(request).await?)
}

async fn fetch(request: Request<Bytes>) -> Result<cairn_fetch::Answer, String> {
    let answer = timeout(ANSWER_TIMEOUT, cairn_fetch::send(request, ANSWER_LEN_MAX)).await;
    let late = |_| Err(format!("no answer within {} s", ANSWER_TIMEOUT.as_secs()));
    answer.unwrap_or_else(late)
}

fn document<T: DeserializeOwned>(answer: &cairn_fetch::Answer) -> Result<T, String> {
    cairn_fetch::check(answer)?;
    serde_json::from_slice(answer.body()).map_err(|error| format!("it sent an invalid document: {error}"))
}

#[cfg(test)]
mod tests;
