//! The places that a file comes from.

use std::fmt;
use std::path::{Path, PathBuf};

/// Whether a path stands for the standard input or output.
pub fn is_standard(path: &Path) -> bool {
    path == Path::new("-")
}

/// Where a file comes from. A URL is shown without its login and query, which may be secrets.
#[derive(Clone, PartialEq, Eq)]
pub enum Origin {
    /// A file, device or pipe; `-` is the standard input.
    Path(PathBuf),
    /// A URL with the scheme `http` or `https`.
    Url(String),
}

impl Origin {
    /// Tells a URL from a path.
    pub fn of(argument: &Path) -> Origin {
        let text = argument.to_str().unwrap_or_default().trim();
        match text.split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase()).as_deref() {
            Some("http" | "https") => Origin::Url(text.to_owned()),
            _ => Origin::Path(argument.to_owned()),
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Path(path) if is_standard(path) => out.write_str("the standard input"),
            Origin::Path(path) => path.display().fmt(out),
            Origin::Url(url) => {
                let url = url.split(['?', '#']).next().unwrap_or_default();
                let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
                let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
                write!(out, "{scheme}://{}{path}", authority.rsplit('@').next().unwrap_or_default())
            }
        }
    }
}

impl fmt::Debug for Origin {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_shown_without_its_secrets() {
        let shown = |text: &str| Origin::of(Path::new(text)).to_string();
        assert_eq!(shown("https://ann:p@ss@host:8/a@b.img?key=1"), "https://host:8/a@b.img");
        assert_eq!(shown("http://host?key=1"), "http://host");
        assert_eq!(shown("dir/what?.img"), "dir/what?.img");
    }
}
