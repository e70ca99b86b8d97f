//! A daemon's log. It is written to stderr, which the parent process redirects to a file.

use std::io;
use tracing_subscriber::EnvFilter;

/// The environment variable that selects log lines, in the syntax of `tracing-subscriber`: `info`, or
/// `info,cairn_osd=debug`.
const LOG_ENV: &str = "CAIRN_LOG";
const DEFAULT: &str = "info";

/// Starts the log. From then on, a panic aborts the process. Otherwise a daemon that has lost a task would
/// seem alive to its peers and serve nobody.
pub fn start() {
    let filter = std::env::var(LOG_ENV).ok().and_then(|filter| EnvFilter::try_new(filter).ok());
    let filter = filter.unwrap_or_else(|| EnvFilter::new(DEFAULT));
    // Its complaint about a full disk would go to the same file, and panic.
    tracing_subscriber::fmt()
        .log_internal_errors(false)
        .with_env_filter(filter)
        .with_writer(io::stderr)
        .with_ansi(false)
        .init();
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        if !cairn_api::is_panic_contained() {
            std::process::abort();
        }
    }));
}
