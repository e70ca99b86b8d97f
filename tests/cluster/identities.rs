//! People whom a provider of identities signs in. curl is the browser.
//!
//! Needs: curl

use crate::harness::{Cluster, soon};
use crate::users::{addresses, ask};
use cairn_api::oidc::kit::{CLIENT_ID, CLIENT_SECRET, TestProvider};
use serde_json::json;

#[test]
fn people_sign_in_by_openid_connect_if_they_have_a_role() {
    let cluster = Cluster::new();
    cluster.run(&["up", "--detach", "--osds", "1", "--osd-size", "1GiB"]);
    let address = &addresses(&cluster)[0];
    let server = TestProvider::start(
        json!({"email": "anna@example.org", "email_verified": true, "groups": ["storage", "all"]}),
    );
    let secret = cluster.path("secret");
    std::fs::write(&secret, CLIENT_SECRET).unwrap();
    let secret = secret.to_str().unwrap();
    let provider = &server.issuer[..];
    cluster.ok(&["user", "provider", "set", provider, "--client-id", CLIENT_ID, "--secret-file", secret]);
    soon("the provider is known", || {
        ask(address, "/api/v1/login", &[], None) == (200, json!({"provider": "127.0.0.1"}))
    });

    let jar = cluster.path("cookies");
    let browser = ["--cookie-jar", jar.to_str().unwrap(), "--cookie", jar.to_str().unwrap()];
    let sign_in = || {
        let (status, problem) =
            ask(address, "/api/v1/login/provider", &[&browser[..], &["--location"]].concat(), None);
        (status, problem["detail"].as_str().unwrap_or_default().to_owned())
    };
    let (status, why) = sign_in();
    assert_eq!(status, 403, "{why}");
    assert!(why.starts_with("anna@example.org has no role here"), "{why}");

    cluster.ok(&["group", "set", "storage", "--role", "operator@/pools"]);
    soon("she has signed in", || sign_in().0 == 200);
    let (status, me) = ask(address, "/api/v1/me", &browser, None);
    assert_eq!((status, &me["name"], &me["changes"]), (200, &json!("anna@example.org"), &json!(["/pools"])));
    let user = &cluster.json(&["user", "ls"])[0];
    assert_eq!((&user["roles"], &user["groups"]), (&json!([]), &json!(["storage"])));

    // Entra verifies in its own way, and Authentik not at all.
    let claims = |name: &str, value| json!({"email": "anna@example.org", "groups": ["storage"], name: value});
    server.next.lock().unwrap().claims = claims("xms_edov", true);
    assert_eq!(sign_in().0, 200);
    server.next.lock().unwrap().claims = claims("email_verified", false);
    assert!(sign_in().1.contains("--trust-email"));
    for option in ["--trust-email=true", "--scopes=groups"] {
        cluster.ok(&["user", "provider", "set", provider, "--client-id", CLIENT_ID, option]);
    }
    assert_eq!(cluster.json(&["user", "provider", "show"])["trust_email"], true);
    soon("her address is trusted", || sign_in().0 == 200);

    // What the provider says at the next time counts.
    server.next.lock().unwrap().claims["groups"] = json!([]);
    assert_eq!(sign_in().0, 403);
    assert_eq!(ask(address, "/api/v1/pools", &browser, None).0, 403, "her other sessions have the role");
    server.next.lock().unwrap().signature = "wrong";
    let (status, why) = sign_in();
    assert!(status == 403 && why.contains("InvalidSignature"), "{status}: {why}");

    cluster.ok(&["user", "provider", "rm"]);
    soon("it is forgotten", || ask(address, "/api/v1/login/provider", &[], None).0 == 404);
}
