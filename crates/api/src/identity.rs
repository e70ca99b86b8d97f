//! Who asks.

use crate::Problem;
use axum::extract::FromRequestParts;
use axum::http::StatusCode;
use axum::http::request::Parts;
use cairn_mon_api::rights::{Grant, Path, Right};

/// Who sends a request, and their roles. It is in the request's extensions.
#[derive(Clone, Debug)]
pub struct Identity {
    /// Name of the user.
    pub name: String,
    /// What they may do.
    pub grants: Vec<Grant>,
    /// Whether a program sends its own secret. Other pages cannot make a browser do that.
    pub is_program: bool,
}

impl Identity {
    /// Somebody who may do everything.
    pub fn admin(name: String) -> Identity {
        Identity { name, grants: vec![Grant::everything()], is_program: false }
    }

    /// Whether they have a right on a path.
    pub fn may(&self, right: Right, path: &Path) -> bool {
        self.grants.iter().any(|grant| grant.includes(right, path))
    }

    /// Whether they are a person with the role admin on everything.
    pub fn may_open_shells(&self) -> bool {
        !self.is_program && self.grants.contains(&Grant::everything())
    }

    /// Whether there is anything on a path, or below it, that they may see.
    pub fn sees_some_of(&self, path: &Path) -> bool {
        let sees = |grant: &Grant| path.contains(&grant.path) && grant.includes(Right::View, &grant.path);
        self.may(Right::View, path) || self.grants.iter().any(sees)
    }

    /// The sender of a request.
    pub(crate) fn of(extensions: &axum::http::Extensions) -> Result<Identity, Problem> {
        extensions.get::<Identity>().cloned().ok_or_else(|| {
            Problem::new(
                StatusCode::UNAUTHORIZED,
                "this request is not authenticated: sign in first".to_owned(),
            )
        })
    }
}

impl<S: Sync> FromRequestParts<S> for Identity {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Identity, Problem> {
        Identity::of(&parts.extensions)
    }
}
