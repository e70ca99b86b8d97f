//! The files of the page. They are part of the program, and need no build step.

use axum::http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE};
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use flate2::{Compression, read::GzEncoder};
use std::io::Read;

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const JAVASCRIPT: &str = "text/javascript; charset=utf-8";

/// Paths of the screens. `main.js` shows the one that the address names.
const SCREENS: [&str; 14] = [
    "/",
    "/machines",
    "/storage",
    "/image",
    "/iscsi",
    "/vms",
    "/vm",
    "/machine",
    "/backups",
    "/rules",
    "/screen",
    "/figures",
    "/activity",
    "/users",
];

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
pub async fn answer(method: Method, uri: Uri, headers: HeaderMap) -> Response {
    match file(uri.path()) {
        _ if ![Method::GET, Method::HEAD].contains(&method) => {
            (StatusCode::METHOD_NOT_ALLOWED, "Changes are made at /api/v1.\n").into_response()
        }
        Some((kind, text)) => match gzip(text, &headers) {
            Some(packed) => ([(CONTENT_TYPE, kind), (CONTENT_ENCODING, "gzip")], packed).into_response(),
            None => ([(CONTENT_TYPE, kind)], text).into_response(),
        },
        None => (StatusCode::NOT_FOUND, "There is no such page.\n").into_response(),
    }
}

/// Compresses a file if the browser accepts that. None has a secret, and none is larger than some KiB.
fn gzip(text: &str, request: &HeaderMap) -> Option<Vec<u8>> {
    request.get(ACCEPT_ENCODING)?.to_str().ok()?.split(',').find(|coding| coding.trim() == "gzip")?;
    let mut packed = Vec::new();
    GzEncoder::new(text.as_bytes(), Compression::fast()).read_to_end(&mut packed).ok().map(|_| packed)
}

/// Type and text of the file at a path.
fn file(path: &str) -> Option<(&'static str, &'static str)> {
    Some(match path {
        _ if screen(path).is_some() => (HTML, include_str!("page/index.html")),
        SIGN_IN => (HTML, include_str!("page/login.html")),
        "/page/icon.svg" => ("image/svg+xml", include_str!("page/icon.svg")),
        "/page/app.css" => (CSS, include_str!("page/app.css")),
        _ => (JAVASCRIPT, script(path.strip_prefix("/page/")?.strip_suffix(".js")?)?),
    })
}

fn script(name: &str) -> Option<&'static str> {
    macro_rules! scripts {
        ($($name:literal)*) => {
            match name {
                $($name => Some(include_str!(concat!("page/", $name, ".js"))),)*
                _ => None,
            }
        };
    }
    scripts! {
        "action" "api" "chart" "dialog" "draw" "events" "history" "keys" "layout" "load" "log" "login" "main" "own"
        "parts" "rfb" "screens" "status" "tree" "watch" "screens/activity" "screens/backups"
        "screens/figures" "screens/image" "screens/machine" "screens/machines" "screens/network"
        "screens/clients" "screens/iscsi" "screens/host" "screens/pool" "problems" "tasks" "terminal"
        "screens/overview" "screens/rules" "screens/screen" "screens/storage" "screens/users" "screens/vm"
        "screens/vms" "vm/bulk" "vm/create" "vm/disks" "vm/fields" "vm/hardware" "vm/list" "vm/power" "vm/schedules"
        "vm/snapshots" "vm/summary" "vm/outcome" "vm/firewall"
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    #[test]
    fn every_health_code_has_a_plain_sentence() {
        for code in cairn_types::HealthCode::ALL {
            assert!(super::script("problems").unwrap().contains(&format!("  {code}: [")), "{code}");
        }
    }

    #[test]
    fn every_script_and_screen_is_served() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/ui");
        let mut paths = vec![root.join("page")];
        while let Some(path) = paths.pop() {
            if path.is_dir() {
                paths.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
            } else if path.extension().is_some_and(|extension| extension == "js") {
                let address = format!("/{}", path.strip_prefix(&root).unwrap().display());
                assert!(super::file(&address).is_some(), "{address}");
            }
        }
        let screens: Vec<_> = super::script("screens").unwrap().split("{ path: '").skip(1).collect();
        assert!(screens.len() > 10);
        for screen in screens {
            assert!(super::is_screen(screen.split('\'').next().unwrap()), "{screen}");
        }
    }
}
