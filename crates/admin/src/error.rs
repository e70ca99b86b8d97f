//! Errors of actions.

/// An error with its causes. Many of our errors include their cause in the message; it is not repeated.
pub fn sentence(error: &anyhow::Error) -> String {
    let mut text = error.to_string();
    for cause in error.chain().skip(1).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::{Context as _, anyhow};

    #[test]
    fn a_cause_is_printed_once() {
        let refused = || anyhow!("address in use");
        let error = Err::<(), _>(refused()).context("cannot listen").unwrap_err();
        assert_eq!(sentence(&error), "cannot listen: address in use");
        let error = Err::<(), _>(refused()).context("cannot listen: address in use; stop it").unwrap_err();
        assert_eq!(sentence(&error), "cannot listen: address in use; stop it");
    }
}
