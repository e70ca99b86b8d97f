//! Output as text or JSON.

pub use cairn_admin::table::{columns, one_line, table};
use std::io::{self, Write};

/// Output format.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, clap::ValueEnum)]
pub enum Format {
    /// Human-readable text
    #[default]
    Text,
    /// One JSON document, with sizes in bytes
    Json,
}

/// Prints all of `text` to stdout and flushes it.
pub fn print(text: &str) -> anyhow::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    out.flush()?;
    Ok(())
}

/// Whether the error is a closed output pipe: the reader has seen enough.
pub fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}

/// Turns a closed output pipe into success.
pub fn ignore_broken_pipe(error: anyhow::Error) -> anyhow::Result<()> {
    if is_broken_pipe(&error) { Ok(()) } else { Err(error) }
}

/// Prints a value as one JSON document.
pub fn print_json(value: &impl serde::Serialize) -> anyhow::Result<()> {
    print(&format!("{}\n", serde_json::to_string_pretty(value)?))
}

/// Prints a document as JSON, or with `text`.
pub fn show<T: serde::Serialize>(
    format: Format,
    document: T,
    text: impl FnOnce(T) -> String,
) -> anyhow::Result<()> {
    match format {
        Format::Text => print(&text(document)),
        Format::Json => print_json(&document),
    }
}

/// Prints the result of a change, as a sentence or as a JSON document.
pub fn print_line(format: Format, line: &str, document: &impl serde::Serialize) -> anyhow::Result<()> {
    match format {
        Format::Text => print(&format!("{line}\n")),
        Format::Json => print_json(document),
    }
}
