//! The flow with a provider that is asked by HTTP. The tests are the browser.

use super::kit::{CLIENT_ID, CLIENT_SECRET, TestProvider};
use super::*;
use serde_json::{Value, json};

const REDIRECT: &str = "https://n1:7180/api/v1/login/answer";

fn anna() -> Value {
    json!({"email": "anna@example.org", "email_verified": true, "groups": ["/ops", "all"]})
}

fn attempt(random: &str) -> Attempt {
    Attempt {
        state: format!("s{random}"),
        nonce: format!("n{random}"),
        verifier: format!("v{random}").repeat(20),
    }
}

fn client(server: &TestProvider) -> Client {
    Client::new(Provider {
        issuer: server.issuer.clone(),
        client_id: CLIENT_ID.to_owned(),
        client_secret: Some(CLIENT_SECRET.to_owned()),
        groups_claim: "groups".to_owned(),
    })
}

/// Goes to the provider and comes back with this query.
async fn go(client: &Client, attempt: &Attempt) -> String {
    let location = client.begin(REDIRECT, attempt).await.unwrap();
    let answer = cairn_fetch::send_once(Request::get(location).body(Bytes::new()).unwrap(), 0).await.unwrap();
    let back = answer.headers()["location"].to_str().unwrap();
    back.strip_prefix(REDIRECT).and_then(|rest| rest.strip_prefix('?')).unwrap().to_owned()
}

async fn sign_in(client: &Client) -> Result<Person, String> {
    let attempt = attempt("1");
    let query = go(client, &attempt).await;
    client.finish(REDIRECT, &attempt, &query).await
}

/// Providers leave a claim out that would be empty.
#[tokio::test]
async fn a_person_without_the_claim_has_no_groups() {
    let server = TestProvider::start(json!({"email": "anna@example.org", "email_verified": true}));
    assert_eq!(sign_in(&client(&server)).await.unwrap().groups, Some(Vec::new()));
}

#[tokio::test]
async fn a_single_group_needs_no_list() {
    let server =
        TestProvider::start(json!({"email": "anna@example.org", "email_verified": true, "groups": "/ops"}));
    assert_eq!(sign_in(&client(&server)).await.unwrap().groups.unwrap(), ["ops"]);
}

#[tokio::test]
async fn a_person_signs_in() {
    let server = TestProvider::start(anna());
    let client = client(&server);
    for signature in ["RS256", "ES256"] {
        server.next.lock().unwrap().signature = signature;
        let Person { email, groups } = sign_in(&client).await.unwrap();
        assert_eq!(
            (&email[..], groups.unwrap()),
            ("anna@example.org", vec!["ops".to_owned(), "all".to_owned()])
        );
    }
}

#[tokio::test]
async fn a_token_that_proves_nothing_is_refused() {
    let server = TestProvider::start(anna());
    let client = client(&server);
    for (wrong, signature, says) in [
        (json!({}), "none", "token is invalid"),
        (json!({}), "HS256", "must be signed by RS256 or ES256"),
        (json!({}), "wrong", "InvalidSignature"),
        (json!({"nonce": "n2"}), "RS256", "another attempt"),
        (json!({"nonce": null}), "RS256", "another attempt"),
        (json!({"aud": "other"}), "RS256", "InvalidAudience"),
        (json!({"aud": ["cairn", "other"], "azp": "other"}), "RS256", "another audience"),
        (json!({"iss": "https://elsewhere"}), "RS256", "InvalidIssuer"),
        (json!({"exp": 1_700_000_000}), "RS256", "ExpiredSignature"),
        (json!({"exp": null}), "RS256", "exp"),
        (json!({"email_verified": false}), "RS256", "verified the e-mail address"),
        (json!({"email": null}), "RS256", "sends no e-mail address"),
    ] {
        let mut claims = anna();
        claims.as_object_mut().unwrap().extend(wrong.as_object().unwrap().clone());
        server.next.lock().unwrap().claims = claims;
        server.next.lock().unwrap().signature = signature;
        let why = sign_in(&client).await.unwrap_err();
        assert!(why.contains(says), "{wrong} {signature}: {why}");
    }
}

#[tokio::test]
async fn an_answer_counts_only_for_the_browser_that_has_asked() {
    let server = TestProvider::start(anna());
    let client = client(&server);
    let query = go(&client, &attempt("1")).await;
    let why = client.finish(REDIRECT, &attempt("2"), &query).await.unwrap_err();
    assert!(why.contains("another attempt"), "{why}");
    // A stolen code is worth nothing without the secret of the browser.
    let stolen = Attempt { verifier: "v2".repeat(30), ..attempt("1") };
    let why = client.finish(REDIRECT, &stolen, &query).await.unwrap_err();
    assert!(why.ends_with("400 Bad Request: invalid_grant wrong verifier of Basic (secret)"), "{why}");
    let refused = "state=s1&error=access_denied&error_description=not+today";
    assert_eq!(client.finish(REDIRECT, &attempt("1"), refused).await.unwrap_err(), "not today");
}

#[tokio::test]
async fn a_provider_with_another_name_is_refused() {
    let server = TestProvider::start(anna());
    let other = TestProvider { issuer: format!("{}/", server.issuer), next: server.next.clone() };
    let why = client(&other).begin(REDIRECT, &attempt("1")).await.unwrap_err();
    assert!(why.starts_with("it calls itself http://127.0.0.1:"), "{why}");
}

#[tokio::test]
async fn an_address_counts_if_it_is_verified_or_the_provider_is_trusted() {
    let server = TestProvider::start(anna());
    let strict = client(&server);
    let trusting = client(&server).with_options(Options { trusts_email: true, ..Options::default() });
    let (email, none) = ("anna@example.org", json!({"sub": "1"}));
    let full = |sub| json!({"sub": sub, "email": email, "email_verified": true});
    for (claims, userinfo, expected) in [
        // Entra, with and without its optional claim.
        (json!({"email": email, "xms_edov": true}), none.clone(), [true, true]),
        (json!({"email": email, "xms_edov": false}), none.clone(), [false, true]),
        (json!({"email": email}), json!({"sub": "1", "email": email}), [false, true]),
        // Authentik.
        (json!({"email": email, "email_verified": false}), none.clone(), [false, true]),
        (json!({"email": ""}), none, [false, false]),
        (json!({}), full("1"), [true, true]),
        (json!({}), full("2"), [false, false]),
        (json!({"email": email}), json!({"sub": "1", "email_verified": true}), [false, true]),
        (json!({"email_verified": true}), json!({"sub": "1", "email": email}), [false, true]),
    ] {
        let next = kit::Next { claims, userinfo, signature: "RS256" };
        *server.next.lock().unwrap() = next.clone();
        let found = [sign_in(&strict).await, sign_in(&trusting).await].map(|person| Some(person.ok()?.email));
        assert_eq!(found, expected.map(|is_in| is_in.then(|| email.to_owned())), "{next:?}");
    }
}

#[tokio::test]
async fn groups_may_need_a_scope_and_come_from_userinfo() {
    let server = TestProvider::start(json!({}));
    let mut userinfo = anna();
    userinfo["sub"] = json!("1");
    server.next.lock().unwrap().userinfo = userinfo;
    let client = client(&server).with_options(Options { scopes: "groups".to_owned(), ..Options::default() });
    assert!(
        client.begin(REDIRECT, &attempt("1")).await.unwrap().contains("scope=openid+email+profile+groups&")
    );
    assert_eq!(sign_in(&client).await.unwrap().groups.unwrap(), ["ops", "all"]);
}
