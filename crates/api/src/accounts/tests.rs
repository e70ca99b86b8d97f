use super::*;
use cairn_mon_api::rights::{Grant, Role};
use cairn_mon_api::users::{Token, User};
use std::net::Ipv4Addr;

const HERE: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const NOW: Timestamp = Timestamp(1_800_000_000_000);

fn grants(role: Role) -> Vec<Grant> {
    vec![Grant { path: "/".parse().unwrap(), role }]
}

/// Accounts with the user anna, and her password.
fn accounts() -> (Accounts, &'static str) {
    let accounts = Accounts::new(&Fsid([0xab; 16])).unwrap();
    let password = hash_password("correct horse").unwrap();
    let (grants, groups) = (grants(Role::Operator), Vec::new());
    let user = User { password, grants, groups, generation: 3, created: NOW, signed_out: Vec::new() };
    let users = [("anna".to_owned(), user)].into_iter().collect();
    accounts.set(UserMap { ticket_key: Some(Secret("ab".repeat(32))), users, ..UserMap::default() });
    (accounts, "correct horse")
}

fn cookies(set: &str) -> HeaderMap {
    let pair = set.split(';').next().unwrap();
    [(COOKIE, format!("other=1; {pair}").parse().unwrap())].into_iter().collect()
}

#[tokio::test]
async fn a_browser_stays_signed_in_until_the_user_changes() {
    let (accounts, password) = accounts();
    let cookie = accounts.sign_in("anna", password.to_owned(), HERE, NOW).await.unwrap();
    assert!(cookie.starts_with("__Host-cairn-abababab=anna:3:"), "{cookie}");
    assert!(cookie.ends_with("; Path=/; Max-Age=43200; Secure; HttpOnly; SameSite=Lax"), "{cookie}");
    let headers = cookies(&cookie);
    let identity = accounts.identify(&headers, NOW).unwrap();
    assert_eq!((&identity.name[..], &identity.grants), ("anna", &grants(Role::Operator)));
    assert!(accounts.identify(&cookies(&accounts.sign_out()), NOW).is_none());

    // New roles count at once. A new password ends the session.
    let mut map = (*accounts.map()).clone();
    let mut user = map.users["anna"].clone();
    user.grants = grants(Role::Viewer);
    map.users.insert("anna".to_owned(), user.clone());
    accounts.set(map.clone());
    assert_eq!(accounts.identify(&headers, NOW).unwrap().grants, grants(Role::Viewer));
    map.users.insert("anna".to_owned(), User { generation: 4, ..user });
    accounts.set(map);
    assert!(accounts.identify(&headers, NOW).is_none());
}

#[tokio::test]
async fn an_unknown_user_is_told_the_same_as_a_wrong_password() {
    let (mut accounts, _) = accounts();
    // Its clock stands still until then, so no pause ends while a slow machine hashes.
    accounts.started += std::time::Duration::from_secs(86_400);
    for _ in 0..5 {
        let mut told = Vec::new();
        for (name, address) in [("anna", [10, 0, 0, 1]), ("ben", [10, 0, 0, 2])] {
            let refused = accounts.sign_in(name, "wrong".to_owned(), address.into(), NOW).await;
            told.push(format!("{:?}", refused.unwrap_err()));
        }
        assert!(told[0].contains("wrong name or password") && told[0] == told[1], "{told:?}");
    }
    for name in ["anna", "ben"] {
        let refused = accounts.sign_in(name, "correct horse".to_owned(), HERE, NOW).await.unwrap_err();
        assert!(format!("{refused:?}").contains("too many wrong passwords"), "{refused:?}");
    }
}

#[test]
fn a_token_is_valid_until_it_expires() {
    let (accounts, _) = accounts();
    let (text, hash) = make_token("back_up", [1, 2, 3, 4]);
    let expires = Some(NOW.plus_ms(1_000));
    let token = Token { hash, grants: grants(Role::Viewer), expires, created: NOW };
    let tokens = [("back_up".to_owned(), token)].into_iter().collect();
    accounts.set(UserMap { tokens, ..UserMap::default() });
    let ask = |text: &str, now| {
        let headers = [(AUTHORIZATION, format!("Bearer {text}").parse().unwrap())].into_iter().collect();
        accounts.identify(&headers, now).map(|identity| identity.name)
    };
    assert_eq!(ask(&text, NOW).as_deref(), Some("token back_up"));
    assert_eq!(ask(&text, NOW.plus_ms(1_000)), None);
    assert_eq!(ask(&text[..text.len() - 1], NOW), None);
    assert_eq!(ask(&text.replace("back_up", "other"), NOW), None);
}

#[test]
fn random_passwords_are_long_enough() {
    let password = random_password();
    assert_eq!(password.0.len(), 19);
    assert!(hash_password(&password.0).is_ok());
    assert_ne!(random_password(), password);
}

#[test]
fn short_passwords_are_refused() {
    assert!(hash_password("seven77").unwrap_err().contains("at least 8"));
    assert!(hash_password("eight888").unwrap().0.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"));
}
