//! Errors of commands and actions.

/// Why an action did not begin. Each has a sentence for people. Other errors mean a conflict with the cluster's state.
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    /// The request is wrong in itself.
    #[error("{0}")]
    Invalid(String),
    /// It names something that does not exist.
    #[error("{0}")]
    Missing(String),
    /// It would create something that exists.
    #[error("{0}")]
    Exists(String),
    /// Somebody else uses what it would change.
    #[error("{0}")]
    InUse(String),
    /// The caller lacks a right.
    #[error("{0}")]
    Forbidden(String),
    /// It may work in a moment.
    #[error("{0}")]
    Later(String),
}

/// Marks an error as the failure of a device, a file or another machine. Nothing in the request is to blame.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Fault(pub String);

/// Tells a fault from a conflict with the cluster's state, among errors that have no type of their own.
pub fn is_fault(error: &anyhow::Error) -> bool {
    error.is::<Fault>()
        || error
            .chain()
            .any(|cause| cause.is::<std::io::Error>() || cause.is::<tokio::time::error::Elapsed>())
}

pub fn invalid(why: impl ToString) -> anyhow::Error {
    Refused::Invalid(why.to_string()).into()
}

pub fn missing(why: String) -> anyhow::Error {
    Refused::Missing(why).into()
}

pub fn in_use(why: String) -> anyhow::Error {
    Refused::InUse(why).into()
}

pub fn exists(why: String) -> anyhow::Error {
    Refused::Exists(why).into()
}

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
    fn a_fault_stays_one_under_any_context() {
        let errors = [
            anyhow!("no marker").context(Fault("no NAS".into())),
            std::io::Error::other("").into(),
            anyhow!("exists"),
        ];
        assert_eq!(errors.map(|error| is_fault(&error.context("cannot back up"))), [true, true, false]);
    }

    #[test]
    fn a_cause_is_printed_once() {
        let refused = || anyhow!("address in use");
        let error = Err::<(), _>(refused()).context("cannot listen").unwrap_err();
        assert_eq!(sentence(&error), "cannot listen: address in use");
        let error = Err::<(), _>(refused()).context("cannot listen: address in use; stop it").unwrap_err();
        assert_eq!(sentence(&error), "cannot listen: address in use; stop it");
    }
}
