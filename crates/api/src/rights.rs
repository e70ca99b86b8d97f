//! What a caller needs for a route. Actions check the rest of their rights themselves.

use crate::{Identity, Problem};
use axum::extract::{RawPathParams, Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::Response;
use cairn_mon_api::rights::{Path, Right};

/// What a caller needs for a route.
#[derive(Clone, Copy, Debug)]
pub enum Need {
    /// A right on a path. Names between braces are those of the route's path.
    Right(Right, &'static str),
    /// To see a path, or something below it. The handler leaves out what the caller may not see.
    SomeOf(&'static str),
    /// To change a path, or something below it. The action checks what its request names.
    ChangeSomeOf(&'static str),
    /// To be a person who may do everything.
    Shell,
    /// Nothing but to be known.
    Nothing,
    /// Not even that. For signing in.
    NoIdentity,
}

impl Need {
    /// To read a path.
    pub const fn view(path: &'static str) -> Need {
        Need::Right(Right::View, path)
    }

    /// To list what is below a path.
    pub const fn list(path: &'static str) -> Need {
        Need::SomeOf(path)
    }

    /// To change a path.
    pub const fn change(path: &'static str) -> Need {
        Need::Right(Right::Change, path)
    }
}

/// Passes a request on if its sender has what the route needs.
pub async fn check(
    State(need): State<Need>,
    params: RawPathParams,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    if let Need::NoIdentity = need {
        return Ok(next.run(request).await);
    }
    let caller = Identity::of(request.extensions())?;
    if matches!(need, Need::Shell) && !caller.may_open_shells() {
        let why = format!(
            "{} may not open a shell: that takes a user with the role admin on everything, not a token",
            caller.name
        );
        return Err(Problem::new(StatusCode::FORBIDDEN, why));
    }
    if let Need::SomeOf(path) = need {
        let path = fill(path, &[]).ok_or_else(no_such_name)?;
        if !caller.sees_some_of(&path) {
            require(&caller, Right::View, &path)?;
        }
    }
    if let Need::ChangeSomeOf(path) = need {
        let path = fill(path, &[]).ok_or_else(no_such_name)?;
        if !caller
            .grants
            .iter()
            .any(|grant| path.contains(&grant.path) && grant.includes(Right::Change, &grant.path))
        {
            require(&caller, Right::Change, &path)?;
        }
    }
    if let Need::Right(right, path) = need {
        let params: Vec<(&str, &str)> = params.iter().collect();
        let Some(path) = fill(path, &params) else {
            return Err(no_such_name());
        };
        require(&caller, right, &path)?;
    }
    Ok(next.run(request).await)
}

fn no_such_name() -> Problem {
    Problem::new(StatusCode::NOT_FOUND, "there is nothing with such a name".to_owned())
}

/// Refuses a caller without a right. Routes call it for what only the body of a request names.
pub fn require(caller: &Identity, right: Right, path: &Path) -> Result<(), Problem> {
    if caller.may(right, path) {
        return Ok(());
    }
    let verb = match right {
        Right::View => "see",
        Right::Change => "change",
    };
    let why = format!("{} may not {verb} {path}: ask an admin for a role there", caller.name);
    Err(Problem::new(StatusCode::FORBIDDEN, why))
}

/// Puts the names of a request into the path of a route. `None` if that is no path.
fn fill(template: &str, params: &[(&str, &str)]) -> Option<Path> {
    let part = |part: &str| {
        let Some(name) = part.strip_prefix('{').and_then(|part| part.strip_suffix('}')) else {
            return Some(part.to_owned());
        };
        let (_, value) = params.iter().find(|(param, _)| *param == name)?;
        // A name with a slash would be a path below another name.
        (!value.is_empty() && !value.contains('/')).then(|| (*value).to_owned())
    };
    let parts: Option<Vec<String>> = template.split('/').map(part).collect();
    parts?.join("/").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_reach_another_path() {
        let path = |name| fill("/vms/{name}", &[("name", name)]).map(String::from);
        assert_eq!(path("web-1").as_deref(), Some("/vms/web-1"));
        assert_eq!(path("a/b"), None);
        assert_eq!(path(""), None);
        assert_eq!(fill("/vms/{other}", &[("name", "a")]), None);
        assert_eq!(fill("/", &[]).map(String::from).as_deref(), Some("/"));
    }
}
