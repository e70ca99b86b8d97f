//! Makes passwords and tokens, and the hashes that the monitors keep of them.

use argon2::{Argon2, PasswordHasher};
use aws_lc_rs::digest;
use cairn_mon_api::notices::Secret;
use cairn_mon_api::users::TokenHash;
use data_encoding::HEXLOWER;

/// Longest password in bytes.
const PASSWORD_LEN_MAX: usize = 1024;
/// Shortest password in characters.
pub const PASSWORD_LEN_MIN: usize = 8;
/// Characters of generated passwords. None looks like another one.
const ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
/// Start of a token.
pub const TOKEN_PREFIX: &str = "cairn_";

/// Hashes a new password. Takes some 50 ms.
pub fn hash_password(password: &str) -> Result<Secret, String> {
    if password.chars().count() < PASSWORD_LEN_MIN || password.len() > PASSWORD_LEN_MAX {
        return Err(format!("a password must have at least {PASSWORD_LEN_MIN} characters"));
    }
    // The default is argon2id with 19 MiB and two passes, as OWASP advises.
    let hash = Argon2::default().hash_password(password.as_bytes());
    hash.map(|hash| Secret(hash.to_string())).map_err(|error| format!("cannot hash the password: {error}"))
}

/// Hashes the password of a guest's user with SHA-512 crypt, which every Linux reads.
pub(crate) fn hash_for_guest(password: &str) -> Result<Secret, String> {
    if !(1..=PASSWORD_LEN_MAX).contains(&password.len()) {
        return Err(format!("a password must have 1 to {PASSWORD_LEN_MAX} bytes"));
    }
    // Twelve bytes become the 16 characters that a salt may have.
    sha512_crypt(password, &cairn_net::random_bytes::<12>()).map(Secret)
}

fn sha512_crypt(password: &str, salt: &[u8]) -> Result<String, String> {
    let hash = sha_crypt::ShaCrypt::SHA512.hash_password_with_salt(password.as_bytes(), salt);
    hash.map(|hash| hash.to_string()).map_err(|error| format!("cannot hash the password: {error}"))
}

/// Makes a key that signs web sessions.
pub fn random_ticket_key() -> Secret {
    Secret(HEXLOWER.encode(&cairn_net::random_bytes::<32>()))
}

/// Makes a password of 80 random bits.
pub fn random_password() -> Secret {
    let random = u128::from(cairn_net::random_u64()) << 64 | u128::from(cairn_net::random_u64());
    // 5 bits for each of 16 characters.
    let character = |n: u32| char::from(ALPHABET[(random >> (5 * n)) as usize % ALPHABET.len()]);
    let groups = [0, 4, 8, 12].map(|n| (n..n + 4).map(character).collect::<String>());
    Secret(groups.join("-"))
}

/// Makes the text of a token from its name and random numbers, and the hash that the monitors keep.
pub fn make_token(name: &str, random: [u64; 4]) -> (String, TokenHash) {
    let secret: String = random.iter().map(|part| format!("{part:016x}")).collect();
    (format!("{TOKEN_PREFIX}{name}_{secret}"), hash_token(&secret))
}

/// Hashes the secret part of a token.
pub fn hash_token(secret: &str) -> TokenHash {
    let mut hash = TokenHash::default();
    hash.0.copy_from_slice(digest::digest(&digest::SHA256, secret.as_bytes()).as_ref());
    hash
}

#[test]
fn a_hash_for_a_guest_equals_that_of_openssl() {
    let expected = "$6$rounds=5000$................$s4PhasMEbRosyjTHnnRkGEDx0UsKyQs9bVr5s3vJaLPl4dzTUyni9ukaV96a9YSKIa52MvDE1N3vZ/Uqz4biw/";
    assert_eq!(sha512_crypt("secret", &[0; 12]).unwrap(), expected);
}
