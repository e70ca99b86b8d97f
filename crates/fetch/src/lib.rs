//! Internal to cairn's daemons and commands; not a library for other programs.
//!
//! HTTP requests to servers outside the cluster: webhooks, identity providers and downloads.
//!
//! Requests use the proxies of the environment (`https_proxy`, `http_proxy`, `all_proxy`, `no_proxy`), except
//! for loopback. A login in the URL is sent as basic authentication. Certificates must be signed by an authority
//! that the machine trusts. Errors do not name the URL, which may be a secret.

mod redirect;
#[cfg(test)]
mod tests;
mod tls;

use bytes::Bytes;
use hyper::{Request, Response, StatusCode};
use reqwest::redirect::Policy;
use reqwest::{Client, Method, Url};
use std::error::Error;
use std::net::IpAddr;
use std::time::Duration;

/// Longest time for which a server may send nothing.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Status and body of an answer.
pub type Answer = Response<Bytes>;

/// Sends a request to the URL in it, and reads at most `len_max` bytes of the answer's body. With 0 it is not
/// read at all. Follows redirects; a request with a body stays on its host. The caller limits the time.
pub async fn send(request: Request<Bytes>, len_max: usize) -> Result<Answer, String> {
    read(redirect::follow(convert(request)?).await?, len_max).await
}

/// Like [`send`], but returns a redirect as the answer.
pub async fn send_once(request: Request<Bytes>, len_max: usize) -> Result<Answer, String> {
    read(execute(convert(request)?).await?, len_max).await
}

/// Gets a URL without a proxy, and fails for a status of 400 or more. The caller limits the time.
pub async fn probe(url: &str) -> Result<(), String> {
    let client =
        Client::builder().tls_backend_preconfigured(tls::config(false)?).redirect(Policy::none()).no_proxy();
    let status = client.build().map_err(explain)?.get(url).send().await.map_err(explain)?.status();
    if status.as_u16() < 400 { Ok(()) } else { Err(format!("the server answered {status}")) }
}

fn convert(request: Request<Bytes>) -> Result<reqwest::Request, String> {
    let (parts, body) = request.into_parts();
    let mut request = reqwest::Request::new(parts.method, parse(&parts.uri.to_string())?);
    (*request.headers_mut(), *request.body_mut()) = (parts.headers, Some(body.into()));
    Ok(request)
}

fn parse(url: &str) -> Result<Url, String> {
    Url::parse(url).map_err(|error| format!("invalid URL: {error}"))
}

async fn read(mut response: reqwest::Response, len_max: usize) -> Result<Answer, String> {
    let mut body = Vec::new();
    while len_max > 0
        && let Some(chunk) = response.chunk().await.map_err(explain)?
    {
        if body.len() + chunk.len() > len_max {
            return Err(format!("the answer is longer than {len_max} bytes"));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(Response::from(response).map(|_| body.into()))
}

/// Whether an answer says that the request has succeeded.
pub fn check(answer: &Answer) -> Result<(), String> {
    let status: StatusCode = answer.status();
    // The text of the answer may repeat the request, and with it secrets.
    if status.is_success() { Ok(()) } else { Err(format!("the server answered {status}")) }
}

/// A file that is being received.
pub struct Download(reqwest::Response);

impl Download {
    /// Requests a file, and follows redirects.
    pub async fn begin(url: &str) -> Result<Download, String> {
        let response = redirect::follow(reqwest::Request::new(Method::GET, parse(url)?)).await?;
        match response.status() {
            StatusCode::OK => Ok(Download(response)),
            status => Err(format!("the server answered {status}")),
        }
    }

    /// Bytes that are still to come, if the server has announced them.
    pub fn remaining(&self) -> Option<u64> {
        self.0.content_length()
    }

    /// The next bytes, or `None` at the end. Fails if the file ends earlier than announced.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, String> {
        self.0.chunk().await.map_err(explain)
    }
}

async fn execute(mut request: reqwest::Request) -> Result<reqwest::Response, String> {
    let url = request.url().clone();
    let mut client = Client::builder()
        .user_agent(concat!("cairn/", env!("CARGO_PKG_VERSION")))
        .tls_backend_preconfigured(tls::config(url.scheme() == "https")?)
        .read_timeout(STALL_TIMEOUT)
        .redirect(Policy::none());
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    if host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback()) {
        client = client.no_proxy();
    }
    // Only the builder turns a login in the URL into a header.
    let builder = client.build().map_err(explain)?.request(request.method().clone(), url);
    let body = request.body_mut().take().unwrap_or_default();
    builder.headers(request.headers().clone()).body(body).send().await.map_err(explain)
}

fn explain(error: reqwest::Error) -> String {
    let server =
        error.url().and_then(|url| Some(format!("{}:{}", url.host_str()?, url.port_or_known_default()?)));
    let server = server.unwrap_or_else(|| "the server".to_owned());
    let error = error.without_url();
    let mut cause: &dyn Error = &error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    if error.is_connect() {
        format!("cannot connect to {server}: {cause}")
    } else if error.is_timeout() {
        format!("{server} sent nothing for {} s", STALL_TIMEOUT.as_secs())
    } else if error.is_builder() {
        cause.to_string()
    } else {
        format!("the connection failed: {cause}")
    }
}
