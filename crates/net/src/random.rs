//! Random numbers.

use aws_lc_rs::rand::SecureRandom;

/// Returns an unpredictable number that is practically never repeated, such as an incarnation.
pub fn random_u64() -> u64 {
    let mut bytes = [0; 8];
    aws_lc_rs::rand::SystemRandom::new().fill(&mut bytes).expect("the system has entropy");
    u64::from_le_bytes(bytes)
}
