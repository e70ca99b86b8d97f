//! Redirects. reqwest can follow them, but it sends `Authorization` to a second host if that redirects to itself.

use hyper::header::{AUTHORIZATION, LOCATION};
use reqwest::{Request, Response, StatusCode, Url};

const REDIRECTS_MAX: usize = 10;

pub(crate) async fn follow(mut request: Request) -> Result<Response, String> {
    let mut before = Vec::new();
    loop {
        let response = crate::execute(request.try_clone().expect("the body is not a stream")).await?;
        let (status, url) = (response.status(), request.url().clone());
        let location = response.headers().get(LOCATION).filter(|_| status.is_redirection());
        let Some(location) = location else { return Ok(response) };
        let next = url.join(&String::from_utf8_lossy(location.as_bytes()));
        let mut next = next.map_err(|error| format!("the server redirects to an invalid URL: {error}"))?;
        if next.origin() == url.origin() {
            // Both fail only without a host.
            let _ = (next.set_username(url.username()), next.set_password(url.password()));
        } else {
            request.headers_mut().remove(AUTHORIZATION);
        }
        before.push(url);
        check(!request.method().is_safe(), status, &before, &next)?;
        *request.url_mut() = next;
    }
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
