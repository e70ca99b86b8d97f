//! Errors as RFC 9457 describes them.

use axum::Json;
use axum::body::to_bytes;
use axum::extract::Request;
use axum::http::header::{CONTENT_TYPE, HeaderValue};
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use cairn_admin::{Refused, sentence};
use cairn_client::image::ImageError;
use cairn_client::{ClientError, OpError};
use cairn_conf::ConfError;
use cairn_mon_client::CallError;
use cairn_wire::ErrorCode;
use serde::Serialize;
use std::fmt;
use utoipa::ToSchema;

/// The type of a problem's document.
pub const KIND: &str = "application/problem+json";
/// Longest text of axum that is taken over, in bytes.
const TEXT_BYTES_MAX: usize = 4 << 10;

/// Why a request failed.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Problem {
    /// Name of the status.
    title: String,
    /// Status of the answer.
    status: u16,
    /// The kind of failure, for programs: `invalid`, `not_found`, `exists`, `in_use`, `forbidden`, `no_space`,
    /// `unavailable`, `timeout`, `fault`, or else `failed`.
    code: &'static str,
    /// What failed, on what, and what to do.
    detail: String,
    /// A command that `detail` names, to copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    next_step: Option<String>,
    /// With status 409: a device, a file or another machine has failed. Otherwise that status is a conflict with the
    /// cluster's state.
    #[serde(skip_serializing_if = "Option::is_none")]
    fault: Option<bool>,
    /// What the action had to say before it failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    warnings: Option<Vec<String>>,
}

impl Problem {
    /// Describes a failure. A command between backquotes in `detail` is the next step.
    pub fn new(status: StatusCode, detail: String) -> Problem {
        let mut quoted = detail.split('`').skip(1).step_by(2);
        Problem {
            title: status.canonical_reason().unwrap_or("Unknown").to_owned(),
            status: status.as_u16(),
            code: match status.as_u16() {
                400 | 422 => "invalid",
                401 | 403 => "forbidden",
                404 => "not_found",
                502 => "fault",
                503 => "unavailable",
                504 => "timeout",
                507 => "no_space",
                _ => "failed",
            },
            next_step: quoted.find(|text| text.starts_with("cairn ")).map(str::to_owned),
            detail,
            fault: None,
            warnings: None,
        }
    }

    /// Tells conflicts apart.
    fn with_cause(self, cause: ErrorCode) -> Problem {
        let code = match cause {
            _ if self.status != StatusCode::CONFLICT => self.code,
            ErrorCode::EXIST => "exists",
            ErrorCode::BUSY => "in_use",
            _ => self.code,
        };
        Problem { code, ..self }
    }

    /// What a command prints with `--format json`.
    pub fn of_command(&self) -> serde_json::Value {
        serde_json::json!({ "error": { "code": self.code, "message": self.detail, "next_step": self.next_step } })
    }

    pub(crate) fn with_warnings(self, warnings: Vec<String>) -> Problem {
        Problem { warnings: Some(warnings).filter(|all| !all.is_empty()), ..self }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.detail)
    }
}

impl From<Refused> for Problem {
    fn from(refused: Refused) -> Problem {
        let status = match refused {
            Refused::Invalid(_) => StatusCode::UNPROCESSABLE_ENTITY,
            Refused::Missing(_) => StatusCode::NOT_FOUND,
            Refused::Exists(why) => {
                return Problem::new(StatusCode::CONFLICT, why).with_cause(ErrorCode::EXIST);
            }
            Refused::InUse(why) => {
                return Problem::new(StatusCode::CONFLICT, why).with_cause(ErrorCode::BUSY);
            }
            Refused::Forbidden(_) => StatusCode::FORBIDDEN,
            Refused::Later(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        Problem::new(status, refused.to_string())
    }
}

/// The error of an action. Its cause decides the status.
impl From<anyhow::Error> for Problem {
    fn from(error: anyhow::Error) -> Problem {
        let (detail, is_fault) = (sentence(&error), cairn_admin::is_fault(&error));
        let cause = error
            .downcast::<Refused>()
            .map(Problem::from)
            .or_else(|error| error.downcast::<CallError>().map(Problem::from))
            .or_else(|error| error.downcast::<ClientError>().map(Problem::from))
            .or_else(|error| error.downcast::<OpError>().map(Problem::from))
            .or_else(|error| error.downcast::<ImageError>().map(Problem::from));
        let conflict = Problem::new(StatusCode::CONFLICT, detail);
        match cause {
            Ok(cause) => Problem { detail: conflict.detail, next_step: conflict.next_step, ..cause },
            Err(error)
                if matches!(
                    error.downcast_ref(),
                    Some(ConfError::Missing { .. } | ConfError::NotFound { .. })
                ) =>
            {
                Problem::new(StatusCode::NOT_FOUND, conflict.detail)
            }
            Err(_) if is_fault => Problem { code: "fault", fault: Some(true), ..conflict },
            Err(_) => conflict,
        }
    }
}

impl From<ClientError> for Problem {
    fn from(error: ClientError) -> Problem {
        match error {
            ClientError::Monitors(error) => error.into(),
            ClientError::Op(error) => error.into(),
            ClientError::NoPool { .. } => Problem::new(StatusCode::NOT_FOUND, error.to_string()),
            _ => Problem::new(StatusCode::BAD_GATEWAY, error.to_string()),
        }
    }
}

impl From<OpError> for Problem {
    fn from(error: OpError) -> Problem {
        let status = match error {
            OpError::Monitors(error) => return error.into(),
            OpError::Code { code: ErrorCode::NOSPC, .. } => StatusCode::INSUFFICIENT_STORAGE,
            OpError::Code { code: ErrorCode::NOENT, .. } => StatusCode::NOT_FOUND,
            OpError::Code { code: ErrorCode::PERM, .. } | OpError::Revoked => StatusCode::FORBIDDEN,
            OpError::Invalid { .. } => StatusCode::UNPROCESSABLE_ENTITY,
            OpError::NoPool { .. } => StatusCode::NOT_FOUND,
            OpError::TimedOut { .. } => StatusCode::GATEWAY_TIMEOUT,
            _ => StatusCode::BAD_GATEWAY,
        };
        Problem::new(status, error.to_string())
    }
}

impl From<ImageError> for Problem {
    fn from(error: ImageError) -> Problem {
        let status = match &error {
            ImageError::NotFound { .. } | ImageError::NoSnap { .. } => StatusCode::NOT_FOUND,
            ImageError::BadName { .. }
            | ImageError::BadSnapName { .. }
            | ImageError::BadSize { .. }
            | ImageError::WouldShrink { .. } => StatusCode::UNPROCESSABLE_ENTITY,
            ImageError::Op(error) => return error.clone().into(),
            ImageError::Malformed { .. } => StatusCode::BAD_GATEWAY,
            _ => StatusCode::CONFLICT,
        };
        Problem::new(status, error.to_string()).with_cause(error.code())
    }
}

impl From<CallError> for Problem {
    fn from(error: CallError) -> Problem {
        let status = match &error {
            CallError::Refused { code, .. } => match *code {
                ErrorCode::NOENT => StatusCode::NOT_FOUND,
                ErrorCode::INVAL | ErrorCode::RANGE => StatusCode::UNPROCESSABLE_ENTITY,
                ErrorCode::PERM | ErrorCode::ACCES => StatusCode::FORBIDDEN,
                ErrorCode::NOSPC => StatusCode::INSUFFICIENT_STORAGE,
                ErrorCode::AGAIN => StatusCode::SERVICE_UNAVAILABLE,
                _ => StatusCode::CONFLICT,
            },
            CallError::TimedOut { .. } => StatusCode::GATEWAY_TIMEOUT,
            CallError::Unreachable { .. } | CallError::TooMany { .. } | CallError::Closed => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            CallError::TurnedAway { .. } | CallError::Unexpected { .. } => StatusCode::BAD_GATEWAY,
        };
        Problem::new(status, error.to_string()).with_cause(error.code())
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        (status, [(CONTENT_TYPE, KIND)], Json(self)).into_response()
    }
}

/// Describes errors of axum itself, such as an unknown path or a body that does not parse, in the same way.
pub async fn describe(request: Request, next: Next) -> Response {
    let response = next.run(request).await;
    let status = response.status();
    let is_error = status.is_client_error() || status.is_server_error();
    if !is_error || kind(response.headers()) == Some(KIND) {
        return response;
    }
    let (mut parts, body) = response.into_parts();
    let text = to_bytes(body, TEXT_BYTES_MAX).await.unwrap_or_default();
    let text = match status {
        StatusCode::NOT_FOUND if text.is_empty() => {
            "there is no such path: /api/openapi.json lists all".into()
        }
        StatusCode::METHOD_NOT_ALLOWED if text.is_empty() => {
            "this path has no such method: /api/openapi.json lists all".into()
        }
        _ => without_parser_words(&String::from_utf8_lossy(&text)),
    };
    // Others, such as the allowed methods, are kept.
    for name in [CONTENT_TYPE, axum::http::header::CONTENT_LENGTH] {
        parts.headers.remove(name);
    }
    let mut response = Problem::new(status, text).into_response();
    response.headers_mut().extend(parts.headers);
    response
}

/// Leaves the field and the reason of what axum says about a body with an invalid value.
fn without_parser_words(text: &str) -> String {
    let Some(why) = text.strip_prefix("Failed to deserialize the JSON body into the target type: ") else {
        return text.to_owned();
    };
    why.rsplit_once(" at line ").map_or(why, |(why, _)| why).to_owned()
}

/// The type of a body, without its parameters.
pub fn kind(headers: &HeaderMap<HeaderValue>) -> Option<&str> {
    let kind = headers.get(CONTENT_TYPE)?.to_str().ok()?;
    Some(kind.split(';').next().unwrap_or(kind).trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_of_an_osd_has_one_status_on_every_path() {
        let code = |code| OpError::Code { object: "a".to_owned(), code, results: Vec::new() };
        for (error, status) in [
            (code(ErrorCode::NOSPC), 507),
            (code(ErrorCode::IO), 502),
            (code(ErrorCode::INVAL), 502),
            (OpError::NoPool { pool: cairn_types::PoolId(1) }, 404),
            (OpError::TimedOut { object: "a".to_owned(), after_ms: 1 }, 504),
            (OpError::Monitors(CallError::Closed), 503),
        ] {
            let paths: [anyhow::Error; 3] =
                [ImageError::Op(error.clone()).into(), ClientError::Op(error.clone()).into(), error.into()];
            assert_eq!(paths.map(|error| Problem::from(error.context("cannot")).status), [status; 3]);
        }
    }
}
