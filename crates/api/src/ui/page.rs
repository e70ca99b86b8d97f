//! The files of the page. They are part of the program, and are sent as they are.

use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const JAVASCRIPT: &str = "text/javascript; charset=utf-8";

/// Paths of the screens. `main.js` shows the one that the address names.
const SCREENS: [&str; 9] =
    ["/", "/machines", "/storage", "/image", "/vms", "/screen", "/figures", "/activity", "/users"];

/// Path of the screen for signing in. The others lead there if nobody has.
pub const SIGN_IN: &str = "/login";

/// Whether a path is that of a screen for those who have signed in.
pub fn is_screen(path: &str) -> bool {
    screen(path).is_some()
}

/// The screen at a path.
pub fn screen(path: &str) -> Option<&'static str> {
    SCREENS.into_iter().find(|screen| *screen == path)
}

/// Answers a request for a file.
pub async fn answer(method: Method, uri: Uri) -> Response {
    match file(uri.path()) {
        _ if ![Method::GET, Method::HEAD].contains(&method) => {
            (StatusCode::METHOD_NOT_ALLOWED, "Changes are made at /api/v1.\n").into_response()
        }
        Some((kind, text)) => ([(CONTENT_TYPE, kind)], text).into_response(),
        None => (StatusCode::NOT_FOUND, "There is no such page.\n").into_response(),
    }
}

/// Type and text of the file at a path.
fn file(path: &str) -> Option<(&'static str, &'static str)> {
    Some(match path {
        _ if screen(path).is_some() => (HTML, include_str!("page/index.html")),
        SIGN_IN => (HTML, include_str!("page/login.html")),
        "/page/login.js" => (JAVASCRIPT, include_str!("page/login.js")),
        "/page/icon.svg" => ("image/svg+xml", include_str!("page/icon.svg")),
        "/page/app.css" => (CSS, include_str!("page/app.css")),
        "/page/api.js" => (JAVASCRIPT, include_str!("page/api.js")),
        "/page/dialog.js" => (JAVASCRIPT, include_str!("page/dialog.js")),
        "/page/draw.js" => (JAVASCRIPT, include_str!("page/draw.js")),
        "/page/keys.js" => (JAVASCRIPT, include_str!("page/keys.js")),
        "/page/main.js" => (JAVASCRIPT, include_str!("page/main.js")),
        "/page/own.js" => (JAVASCRIPT, include_str!("page/own.js")),
        "/page/parts.js" => (JAVASCRIPT, include_str!("page/parts.js")),
        "/page/rfb.js" => (JAVASCRIPT, include_str!("page/rfb.js")),
        "/page/screens.js" => (JAVASCRIPT, include_str!("page/screens.js")),
        "/page/screens/activity.js" => (JAVASCRIPT, include_str!("page/screens/activity.js")),
        "/page/screens/figures.js" => (JAVASCRIPT, include_str!("page/screens/figures.js")),
        "/page/screens/image.js" => (JAVASCRIPT, include_str!("page/screens/image.js")),
        "/page/screens/machines.js" => (JAVASCRIPT, include_str!("page/screens/machines.js")),
        "/page/screens/overview.js" => (JAVASCRIPT, include_str!("page/screens/overview.js")),
        "/page/screens/screen.js" => (JAVASCRIPT, include_str!("page/screens/screen.js")),
        "/page/screens/storage.js" => (JAVASCRIPT, include_str!("page/screens/storage.js")),
        "/page/screens/users.js" => (JAVASCRIPT, include_str!("page/screens/users.js")),
        "/page/screens/vms.js" => (JAVASCRIPT, include_str!("page/screens/vms.js")),
        _ => return None,
    })
}
