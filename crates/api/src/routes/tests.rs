//! Each route refuses those who lack its right. The monitors are not there, and are not asked.

use crate::{Identity, routes};
use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::{Method, Request, StatusCode};
use cairn_client::ClientOptions;
use cairn_mon_api::rights::{Grant, Role};
use cairn_mon_client::MonClient;
use cairn_net::{ClusterCa, Config, Endpoint, Validity};
use cairn_types::Fsid;
use futures_util::future::join_all;
use serde_json::Value;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::SystemTime;
use tokio::sync::mpsc;
use tower::ServiceExt;

/// An API whose monitors do not exist.
async fn api() -> Router {
    let ca = ClusterCa::create(Fsid([3; 16]), SystemTime::now()).unwrap();
    let name = "client.admin".parse().unwrap();
    let credentials = ca.issue(&name, Validity::from_now(SystemTime::now())).unwrap();
    let identity: cairn_net::Identity = (&credentials).try_into().unwrap();
    let endpoint = Endpoint::bind(Config::new(identity.clone(), None)).await.unwrap();
    let nobody: Vec<SocketAddr> = vec!["127.0.0.1:1".parse().unwrap()];
    let options = ClientOptions { identity, monitors: nobody.clone().into() };
    crate::router(
        &MonClient::start(Arc::new(endpoint), nobody, mpsc::channel(1).0),
        options,
        None,
        Default::default(),
    )
}

/// Routes that need no right: everybody who is known may use them.
const OWN: [&str; 3] = ["/api/v1/operations", "/api/v1/me", "/api/v1/me/password"];

/// All routes, with `x` for each name.
fn all() -> Vec<(Method, String)> {
    let mut found = Vec::new();
    for (path, item) in routes::all().1.paths.paths {
        let parts: Vec<&str> =
            path.split('/').map(|part| if part.starts_with('{') { "x" } else { part }).collect();
        for (method, operation) in [
            (Method::GET, &item.get),
            (Method::PUT, &item.put),
            (Method::POST, &item.post),
            (Method::DELETE, &item.delete),
            (Method::PATCH, &item.patch),
        ] {
            found.extend(operation.as_ref().map(|_| (method, parts.join("/"))));
        }
    }
    found
}

async fn ask(api: &Router, method: &Method, path: &str, caller: Option<Identity>) -> (StatusCode, Value) {
    let mut request = Request::builder().method(method).uri(path).header("sec-fetch-site", "same-origin");
    if let Some(caller) = caller {
        request = request.extension(caller);
    }
    let response = api.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
    let status = response.status();
    let body = to_bytes(response.into_body(), 1 << 20).await.unwrap();
    (status, serde_json::from_slice(&body).unwrap())
}

fn with_roles(grants: &[(&str, Role)]) -> Option<Identity> {
    let grant = |(path, role): &(&str, Role)| Grant { path: path.parse().unwrap(), role: *role };
    let grants = grants.iter().map(grant).collect();
    Some(Identity { name: "ben".to_owned(), grants, is_program: false })
}

#[tokio::test]
async fn every_route_is_refused_to_those_without_its_right() {
    let api = api().await;
    // They need no right.
    let free = ["/api/v1/login", "/api/v1/login/provider", "/api/v1/login/answer", "/api/v1/logout"];
    let mut routes = all();
    routes.retain(|(_, path)| !free.contains(&path.as_str()));
    assert!(routes.len() >= 12, "{routes:?}");
    for (method, path) in &routes {
        let (status, problem) = ask(&api, method, path, None).await;
        assert_eq!(status, StatusCode::UNAUTHORIZED, "{method} {path}: {problem}");
        if OWN.contains(&&path[..]) {
            continue;
        }
        let (status, problem) = ask(&api, method, path, with_roles(&[])).await;
        assert_eq!(status, StatusCode::FORBIDDEN, "{method} {path}: {problem}");
        if *method != Method::GET {
            let (status, problem) = ask(&api, method, path, with_roles(&[("/", Role::Viewer)])).await;
            assert_eq!(status, StatusCode::FORBIDDEN, "{method} {path}: {problem}");
            assert!(problem["detail"].as_str().unwrap().starts_with("ben may not change /"), "{problem}");
        }
    }
}

#[tokio::test]
async fn users_are_for_admins() {
    let api = api().await;
    let routes = all().into_iter().filter(|(_, path)| {
        ["/users", "/groups", "/tokens"].iter().any(|kind| path.starts_with(&format!("/api/v1{kind}")))
    });
    let mut count = 0;
    for (method, path) in routes {
        for caller in [("/", Role::Operator), ("/pools", Role::Admin), ("/users", Role::Operator)] {
            let (status, problem) = ask(&api, &method, &path, with_roles(&[caller])).await;
            assert_eq!(status, StatusCode::FORBIDDEN, "{method} {path}: {problem}");
        }
        count += 1;
    }
    assert_eq!(count, 11);
}

#[tokio::test]
async fn a_list_is_open_to_those_who_may_see_some_of_it() {
    let api = api().await;
    let lists = [
        ("vms", "/vms/web-1"),
        ("pools", "/pools/fast"),
        ("images", "/pools/fast"),
        ("nodes", "/nodes/n1"),
        ("disks", "/nodes/n1"),
        ("interfaces", "/nodes/n1"),
        ("rules", "/vms/web-1"),
        ("safe-to-stop", "/nodes/n1"),
    ];
    join_all(lists.map(async |(path, part)| {
        let path = format!("/api/v1/{path}");
        let elsewhere = with_roles(&[("/osds", Role::Admin)]);
        assert_eq!(ask(&api, &Method::GET, &path, elsewhere).await.0, StatusCode::FORBIDDEN, "{path}");
        // It asks the monitors, who do not exist.
        let (status, problem) = ask(&api, &Method::GET, &path, with_roles(&[(part, Role::Viewer)])).await;
        assert!(status.is_server_error(), "{path}: {problem}");
    }))
    .await;
    let figures = "/api/v1/figures?last=hour&of=";
    for (of, is_visible) in [
        ("pool%20fast", true),
        ("pool%20slow", false),
        ("image%20fast/a", true),
        ("image%20slow/a", false),
        ("cluster", false),
        ("n1", false),
    ] {
        let caller = with_roles(&[("/pools/fast", Role::Viewer)]);
        let (status, problem) = ask(&api, &Method::GET, &format!("{figures}{of}"), caller).await;
        assert_eq!(status != StatusCode::FORBIDDEN, is_visible, "{of}: {problem}");
    }
}

#[tokio::test]
async fn those_with_the_right_get_further() {
    let api = api().await;
    // The description needs no right, and the other request lacks its body.
    let (status, description) = ask(&api, &Method::GET, "/api/openapi.json", with_roles(&[])).await;
    assert_eq!((status, &description["info"]["title"]), (StatusCode::OK, &"cairn".into()));
    let operator = || with_roles(&[("/pools", Role::Operator)]);
    let (status, problem) = ask(&api, &Method::POST, "/api/v1/pools", operator()).await;
    assert_eq!(status, StatusCode::UNSUPPORTED_MEDIA_TYPE, "{problem}");
    assert_eq!(ask(&api, &Method::POST, "/api/v1/vms/x/start", operator()).await.0, StatusCode::FORBIDDEN);
    let (status, problem) = ask(&api, &Method::GET, "/api/v1/none", operator()).await;
    assert_eq!((status, &problem["status"]), (StatusCode::NOT_FOUND, &404.into()));
}

#[tokio::test]
async fn a_screen_is_for_those_who_may_change_the_vm_and_for_pages_of_this_server() {
    let api = api().await;
    let path = "/api/v1/vms/x/screen";
    let (status, problem) = ask(&api, &Method::GET, path, with_roles(&[("/", Role::Viewer)])).await;
    assert_eq!(status, StatusCode::FORBIDDEN, "{problem}");
    let operator = with_roles(&[("/vms/x", Role::VmOperator)]).unwrap();
    for (origin, expected) in [
        ("https://evil.example", StatusCode::FORBIDDEN),
        ("https://n1:7181", StatusCode::FORBIDDEN),
        // Only a real connection can become a WebSocket.
        ("https://n1:7180", StatusCode::UPGRADE_REQUIRED),
    ] {
        let headers = [
            ("host", "n1:7180"),
            ("origin", origin),
            ("connection", "upgrade"),
            ("upgrade", "websocket"),
            ("sec-websocket-version", "13"),
            ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
        ];
        let request =
            headers.iter().fold(Request::get(path), |request, (name, value)| request.header(*name, *value));
        let request = request.extension(operator.clone()).body(Body::empty()).unwrap();
        assert_eq!(api.clone().oneshot(request).await.unwrap().status(), expected, "{origin}");
    }
}

#[tokio::test]
async fn a_shell_is_only_for_people_who_are_admin_of_everything() {
    let api = api().await;
    let parts = ["/nodes", "/nodes/x", "/users", "/settings", "/vms", "/pools", "/osds", "/tasks"];
    for (role, paths) in Role::ALL.into_iter().flat_map(|role| [(role, &["/"][..]), (role, &parts)]) {
        for is_program in [false, true] {
            let caller = with_roles(&paths.iter().map(|path| (*path, role)).collect::<Vec<_>>())
                .map(|it| Identity { is_program, ..it });
            let (status, _) = ask(&api, &Method::GET, "/api/v1/nodes/x/shell", caller).await;
            // The request is no WebSocket.
            let expected = if (role, paths.len(), is_program) == (Role::Admin, 1, false) {
                StatusCode::BAD_REQUEST
            } else {
                StatusCode::FORBIDDEN
            };
            assert_eq!(status, expected, "{role} on {paths:?}, {is_program}");
        }
    }
}

/// A request of a program, with a body.
fn with_body(method: Method, path: &str, caller: Option<Identity>, body: Body) -> Request<Body> {
    let request = Request::builder().method(method).uri(path).extension(caller.expect("a caller"));
    request
        .header("sec-fetch-site", "same-origin")
        .header("content-type", "application/json")
        .body(body)
        .unwrap()
}

#[tokio::test]
async fn an_action_needs_rights_on_all_that_it_names() {
    let api = api().await;
    for (action, body) in [
        ("image/rm", r#"{"name": "secret/db"}"#),
        ("image/cp", r#"{"from": "secret/db", "name": "vms/db"}"#),
        ("image/clone", r#"{"from": "secret/db@1", "name": "vms/db"}"#),
        ("image/snap/create", r#"{"names": ["vms/a@1", "secret/db@1"]}"#),
        ("pool/set", r#"{"name": "vms", "key": "quota_bytes", "value": 0}"#),
        ("vm/set", r#"{"name": "web", "attach": "secret/db"}"#),
        ("vm/stop", r#"{"name": "db"}"#),
        ("vm/snap/rollback", r#"{"name": "db", "snapshot": "1"}"#),
        ("vm/clone", r#"{"name": "web", "new": "db"}"#),
        ("backup/create", r#"{"name": "db"}"#),
        ("backup/verify", "{}"),
        ("backup/restore", r#"{"name": "web"}"#),
        ("backup/target/add", r#"{"name": "nas"}"#),
        ("image/download", r#"{"url": "http://localhost:1/", "name": "vms/a"}"#),
        ("auth/revoke", r#"{"name": "hv1"}"#),
    ] {
        let caller = with_roles(&[("/vms/web", Role::VmOperator), ("/pools/vms", Role::Operator)]);
        let request = with_body(Method::POST, &format!("/api/v1/actions/{action}"), caller, body.into());
        assert_eq!(api.clone().oneshot(request).await.unwrap().status(), StatusCode::FORBIDDEN, "{action}");
    }
}

/// Its guest would show what is on them, as a download does.
#[tokio::test]
async fn a_new_vm_needs_the_right_to_change_the_pools_of_its_images() {
    let api = api().await;
    for more in [
        r#""pool": "secret""#,
        r#""pool": "vms", "from": "secret/db@1""#,
        r#""pool": "vms", "iso": "secret/db""#,
    ] {
        let caller = with_roles(&[("/", Role::VmOperator), ("/pools/vms", Role::Operator)]);
        let body = format!(r#"{{"name": "web", "memory": 1073741824, "cpus": 1, {more}}}"#);
        let answer = api.clone().oneshot(with_body(Method::POST, "/api/v1/vms", caller, body.into())).await;
        assert_eq!(answer.unwrap().status(), StatusCode::FORBIDDEN, "{more}");
    }
}

#[tokio::test]
async fn only_some_pieces_of_uploads_are_received_at_a_time() {
    let api = api().await;
    let pieces = (0..20).map(|_| {
        let endless = Body::from_stream(futures_util::stream::pending::<Result<Vec<u8>, std::io::Error>>());
        let (path, caller) =
            ("/api/v1/images/vms/a/data?upload=1&offset=0", with_roles(&[("/", Role::Operator)]));
        let answer = api.clone().oneshot(with_body(Method::PUT, path, caller, endless));
        tokio::time::timeout(std::time::Duration::from_secs(1), answer)
    });
    let refused: Vec<_> =
        join_all(pieces).await.into_iter().flatten().map(|answer| answer.unwrap().status()).collect();
    assert_eq!(refused, [StatusCode::SERVICE_UNAVAILABLE; 12]);
}
