//! Users and tokens: who sends a request.
//!
//! | what | module |
//! |---|---|
//! | pauses after wrong passwords; without I/O | `attempts` |
//! | what a browser shows after its user has signed in; without I/O | `ticket` |

mod attempts;
mod ticket;

use crate::oidc::{Attempt, Client, Options, Provider};
use crate::{Identity, Problem};
use argon2::{Argon2, PasswordVerifier};
use attempts::Attempts;
use axum::http::header::{AUTHORIZATION, COOKIE};
use axum::http::{HeaderMap, StatusCode};
pub use cairn_admin::passwords::{PASSWORD_LEN_MIN, hash_password, make_token, random_password};
use cairn_admin::passwords::{TOKEN_PREFIX, hash_token};
use cairn_mon_api::notices::Secret;
use cairn_mon_api::provider::ProviderMap;
use cairn_mon_api::users::UserMap;
use cairn_types::{Fsid, Timestamp};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Instant;
use ticket::Ticket;
use tokio::sync::Semaphore;

/// Passwords that are checked at once. Each takes 19 MiB and some 50 ms of a processor.
const CHECKS_MAX: usize = 2;
/// Those that may wait for it. Others are told to try again.
const WAITING_MAX: usize = 16;
/// Time that somebody has to sign in at the provider of identities.
const ATTEMPT_VALID_S: u64 = 600;

/// The users and tokens of a cluster, as far as this process knows them.
pub struct Accounts {
    /// Cookies do not know ports. With the cluster in its name, one does not replace that of another cluster.
    cookie: String,
    map: RwLock<Arc<UserMap>>,
    /// Version of the provider of identities, and its client.
    provider: RwLock<(u64, Option<Arc<Client>>)>,
    attempts: Mutex<Attempts>,
    started: Instant,
    checks: Semaphore,
    waiting: Semaphore,
    /// Checked for users that do not exist, so that an answer takes as long.
    nobody: Secret,
}

impl Accounts {
    /// Creates accounts without any user.
    pub fn new(fsid: &Fsid) -> Result<Accounts, String> {
        Ok(Accounts {
            cookie: format!("__Host-cairn-{}", &fsid.to_string()[..8]),
            map: RwLock::default(),
            provider: RwLock::default(),
            attempts: Mutex::default(),
            started: Instant::now(),
            checks: Semaphore::new(CHECKS_MAX),
            waiting: Semaphore::new(CHECKS_MAX + WAITING_MAX),
            nobody: hash_password("nobody knows")?,
        })
    }

    /// Takes over users from the monitors, unless newer ones are known.
    pub fn set(&self, map: UserMap) {
        let mut known = self.map.write().unwrap_or_else(PoisonError::into_inner);
        if map.version >= known.version {
            *known = Arc::new(map);
        }
    }

    /// The newest users that are known here.
    pub fn map(&self) -> Arc<UserMap> {
        self.map.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Takes over the provider of identities from the monitors.
    pub fn set_provider(&self, map: ProviderMap) {
        let mut known = self.provider.write().unwrap_or_else(PoisonError::into_inner);
        if map.version != known.0 {
            let client =
                map.provider.map(|provider| {
                    let client = Client::new(Provider {
                        issuer: provider.issuer,
                        client_id: provider.client_id,
                        client_secret: provider.client_secret.map(|secret| secret.0),
                        groups_claim: provider.groups_claim,
                    });
                    Arc::new(client.with_options(Options {
                        trusts_email: provider.trusts_email,
                        scopes: provider.scopes,
                    }))
                });
            *known = (map.version, client);
        }
    }

    /// Whether people can sign in by a provider of identities.
    pub fn has_provider(&self) -> bool {
        self.provider().is_some()
    }

    /// The client of the provider of identities, if there is one.
    pub(crate) fn provider(&self) -> Option<Arc<Client>> {
        self.provider.read().unwrap_or_else(PoisonError::into_inner).1.clone()
    }

    /// The header that makes a browser keep the secrets of an attempt to sign in elsewhere, or forget them.
    pub(crate) fn keep_attempt(&self, attempt: Option<&Attempt>) -> String {
        let value = attempt.map(|Attempt { state, nonce, verifier }| format!("{state}.{nonce}.{verifier}"));
        let seconds = if value.is_some() { ATTEMPT_VALID_S } else { 0 };
        set_cookie(&format!("{}-attempt", self.cookie), &value.unwrap_or_default(), seconds)
    }

    /// The attempt whose secrets a browser has kept.
    pub(crate) fn attempt(&self, headers: &HeaderMap) -> Option<Attempt> {
        let value = cookie(headers, &format!("{}-attempt", self.cookie))?;
        let mut parts = value.split('.').map(str::to_owned);
        Some(Attempt { state: parts.next()?, nonce: parts.next()?, verifier: parts.next()? })
    }

    /// Checks a password. Returns the cookie for the browser.
    pub(crate) async fn sign_in(
        &self,
        name: &str,
        password: String,
        address: IpAddr,
        now: Timestamp,
    ) -> Result<String, Problem> {
        self.check(name, password, address).await?;
        self.cookie(name, now).ok_or_else(wrong_password)
    }

    /// Checks a password. Those who guess have to wait longer and longer.
    pub(crate) async fn check(&self, name: &str, password: String, address: IpAddr) -> Result<(), Problem> {
        let busy = || {
            let why = "too many sign-ins are in progress: try again in a few seconds";
            Problem::new(StatusCode::SERVICE_UNAVAILABLE, why.to_owned())
        };
        let _waiting = self.waiting.try_acquire().map_err(|_| busy())?;
        let begun = self.attempts(|attempts| attempts.begin(self.started.elapsed(), name, address));
        if let Err(wait) = begun {
            let why = format!("too many wrong passwords: try again in {} s", wait.as_secs() + 1);
            return Err(Problem::new(StatusCode::TOO_MANY_REQUESTS, why));
        }
        let map = self.map();
        let user = map.users.get(name);
        let hash = user.map_or(&self.nobody, |user| &user.password).clone();
        let _check = self.checks.acquire().await.map_err(|_| busy())?;
        let verify = move || Argon2::default().verify_password(password.as_bytes(), &hash.0[..]).is_ok();
        let is_right = tokio::task::spawn_blocking(verify).await.unwrap_or(false);
        if user.is_none() || !is_right {
            return Err(wrong_password());
        }
        self.attempts(|attempts| attempts.succeeded(name, address));
        Ok(())
    }

    /// The header that leaves a ticket of a user in their browser.
    pub(crate) fn cookie(&self, name: &str, now: Timestamp) -> Option<String> {
        let map = self.map();
        let ticket =
            Ticket { user: name.to_owned(), generation: map.users.get(name)?.generation, since: now };
        Some(set_cookie(&self.cookie, &ticket.sign(&map.ticket_key.as_ref()?.0), ticket::VALID_MS / 1_000))
    }

    /// The header that makes a browser forget its ticket.
    pub(crate) fn sign_out(&self) -> String {
        set_cookie(&self.cookie, "", 0)
    }

    fn attempts<T>(&self, run: impl FnOnce(&mut Attempts) -> T) -> T {
        run(&mut self.attempts.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Finds out who sends a request with these headers.
    pub fn identify(&self, headers: &HeaderMap, now: Timestamp) -> Option<Identity> {
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let map = self.map();
        if let Some(given) = text(AUTHORIZATION) {
            return by_token(&map, given.strip_prefix("Bearer ")?, now);
        }
        let ticket = self.ticket(&map, headers, now)?;
        Some(Identity {
            grants: map.grants(map.users.get(&ticket.user)?),
            name: ticket.user,
            is_program: false,
        })
    }

    /// The user who has signed in in the browser that sends these headers, and the time at which they did.
    pub(crate) fn sign_in_of(&self, headers: &HeaderMap, now: Timestamp) -> Option<(String, Timestamp)> {
        self.ticket(&self.map(), headers, now).map(|ticket| (ticket.user, ticket.since))
    }

    /// The ticket in these headers, if it is still valid.
    fn ticket(&self, map: &UserMap, headers: &HeaderMap, now: Timestamp) -> Option<Ticket> {
        let ticket = Ticket::read(cookie(headers, &self.cookie)?, &map.ticket_key.as_ref()?.0, now)?;
        let user = map.users.get(&ticket.user)?;
        (user.generation == ticket.generation && !user.signed_out.contains(&ticket.since)).then_some(ticket)
    }
}

fn set_cookie(name: &str, value: &str, seconds: u64) -> String {
    format!("{name}={value}; Path=/; Max-Age={seconds}; Secure; HttpOnly; SameSite=Lax")
}

fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let cookies = headers.get_all(COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut pairs = cookies.flat_map(|text| text.split("; ")).filter_map(|pair| pair.split_once('='));
    pairs.find(|(found, _)| *found == name).map(|(_, value)| value)
}

fn wrong_password() -> Problem {
    Problem::new(StatusCode::UNAUTHORIZED, "wrong name or password".to_owned())
}

fn by_token(map: &UserMap, given: &str, now: Timestamp) -> Option<Identity> {
    let (name, secret) = given.strip_prefix(TOKEN_PREFIX)?.rsplit_once('_')?;
    let token = map.tokens.get(name)?;
    // The hash of a guess tells nothing about the secret, so the time of this comparison does not either.
    let is_valid = token.hash == hash_token(secret) && token.expires.is_none_or(|expires| now < expires);
    let grants = token.grants.clone();
    is_valid.then(|| Identity { name: format!("token {name}"), grants, is_program: true })
}

#[cfg(test)]
mod tests;
