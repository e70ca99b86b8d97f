//! Which redirects a request follows. reqwest removes `Authorization` when host, port or scheme change.

use reqwest::redirect::Policy;
use reqwest::{Method, StatusCode, Url};

const REDIRECTS_MAX: usize = 10;

pub(crate) fn policy(method: &Method) -> Policy {
    let has_body = !method.is_safe();
    Policy::custom(move |attempt| {
        match check(has_body, attempt.status(), attempt.previous(), attempt.url()) {
            Ok(()) => attempt.follow(),
            Err(why) => attempt.error(why),
        }
    })
}

pub(crate) fn check(has_body: bool, status: StatusCode, before: &[Url], next: &Url) -> Result<(), String> {
    let to = next.origin().ascii_serialization();
    let is_upgrade =
        |url: &Url| url.host() == next.host() && url.scheme() == "http" && next.scheme() == "https";
    let is_same_server = before.iter().all(|url| url.origin() == next.origin() || is_upgrade(url));
    let keeps_body = matches!(status, StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT);
    if before.len() > REDIRECTS_MAX {
        Err(format!("the server redirects more than {REDIRECTS_MAX} times"))
    } else if next.scheme() != "https" && before.iter().any(|url| url.scheme() == "https") {
        Err(format!(
            "the server redirects to {to}, which is not encrypted; use a URL there if you accept that"
        ))
    } else if has_body && !(keeps_body && is_same_server) {
        // The body may hold a secret. And a GET in its place would succeed without delivering it.
        Err(format!("the server answered {status} and points to {to}; use the new URL"))
    } else {
        Ok(())
    }
}
