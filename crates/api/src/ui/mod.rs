//! The web UI.
//!
//! | what | module |
//! |---|---|
//! | who may ask; without I/O | `access_key` |
//! | the page: HTML, CSS and JavaScript, as they are sent | `page` |

mod access;
mod page;

pub use page::{SIGN_IN, answer, is_screen};

use crate::{Identity, Problem};
use access::Access;
pub use access::AccessKey;
use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, COOKIE, HOST, HeaderName, HeaderValue, LOCATION, REFERRER_POLICY,
    SET_COOKIE, X_CONTENT_TYPE_OPTIONS,
};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use std::sync::Arc;

/// The page loads nothing from elsewhere, and no other page can show it or send forms to it.
const SECURITY: [(HeaderName, &str); 4] = [
    (
        CONTENT_SECURITY_POLICY,
        "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
    ),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (REFERRER_POLICY, "no-referrer"),
    (CACHE_CONTROL, "no-store"),
];

/// The API and the web UI for whoever has the link with the key. They act as `owner`.
pub fn behind(access_key: AccessKey, owner: Identity, api: Router) -> Router {
    secured(api.fallback(answer).layer(from_fn_with_state(Arc::new((access_key, owner)), enter)))
}

/// Adds headers to all answers that keep other pages away.
pub fn secured(site: Router) -> Router {
    site.layer(from_fn(secure))
}

/// Admits a request that has the key.
async fn enter(State(site): State<Arc<(AccessKey, Identity)>>, mut request: Request, next: Next) -> Response {
    let (access_key, owner) = &*site;
    let path = request.uri().path();
    let passage = {
        let header = |name| request.headers().get(name).and_then(|value| value.to_str().ok());
        access_key.check(header(HOST), request.uri().query(), header(COOKIE))
    };
    match passage {
        Access::Enter { cookie } => {
            let screen = HeaderValue::from_static(page::screen(path).unwrap_or("/"));
            (StatusCode::SEE_OTHER, [(LOCATION, screen), (SET_COOKIE, cookie)]).into_response()
        }
        Access::Denied(status, why) if path.starts_with("/api/") => {
            Problem::new(status, why.to_owned()).into_response()
        }
        Access::Denied(status, why) => (status, format!("{why}\n")).into_response(),
        Access::Open => {
            request.extensions_mut().insert(owner.clone());
            next.run(request).await
        }
    }
}

async fn secure(request: Request, next: Next) -> Response {
    let mut response = next.run(request).await;
    for (name, value) in SECURITY {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
