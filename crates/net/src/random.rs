//! Random numbers.

use aws_lc_rs::rand::SecureRandom;

/// Returns an unpredictable number that is practically never repeated, such as an incarnation.
pub fn random_u64() -> u64 {
    u64::from_le_bytes(random_bytes())
}

/// Returns unpredictable bytes, such as a key.
pub fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    aws_lc_rs::rand::SystemRandom::new().fill(&mut bytes).expect("the system has entropy");
    bytes
}
