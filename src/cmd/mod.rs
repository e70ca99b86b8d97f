//! The commands, with one module for each top-level command, and helpers that they share.

pub mod auth;
pub mod backup;
mod backup_serve;
pub mod balancer;
pub mod bars;
pub mod bench;
pub mod ceph;
pub mod cluster;
pub mod config;
pub mod crash;
pub mod crush;
pub mod daemon;
pub mod dev;
pub mod df;
pub mod down;
pub mod encryption;
pub mod firewall;
mod gateway;
pub mod generate;
pub mod ha;
pub mod health;
mod history;
pub mod image;
pub mod iscsi;
pub mod log;
pub mod metrics;
pub mod mon;
pub mod nbd;
pub mod node;
pub mod notify;
pub mod object;
pub mod osd;
pub mod peer;
pub mod pg;
pub mod pool;
pub mod report;
pub mod rule;
pub mod schedule;
pub mod status;
pub mod store;
pub mod task;
pub mod ui;
pub mod up;
pub mod upgrade;
pub mod user;
pub mod versions;
pub mod vhost;
pub mod vm;

mod output;
pub mod pool_client;
mod provider;
pub mod session;

use cairn_admin::query::Query;
use cairn_admin::{Action, Call, job, progress, sentence, text};
pub use cairn_files::new_file;
use output::{Format, ignore_broken_pipe, print, print_json, print_line, show, table};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Options of all commands.
#[derive(clap::Args)]
pub struct Context {
    /// Output format
    #[arg(long, value_enum, global = true, default_value_t)]
    pub format: Format,
    /// Configuration of the cluster [default: CAIRN_CONF, .cairn/cairn.toml, /etc/cairn/cairn.toml]
    #[arg(long, value_name = "FILE", global = true)]
    conf: Option<PathBuf>,
}

/// Whether a path on the command line stands for the standard input or output.
fn is_standard(file: &Path) -> bool {
    file == Path::new("-")
}

/// Carries out an action, and prints its result.
fn act<A: Action>(context: &Context, call: &Call<A>) -> anyhow::Result<()> {
    output_of(context, call).map(drop)
}

/// Like [`act`], for a command whose exit code depends on the output.
fn output_of<A: Action>(context: &Context, call: &Call<A>) -> anyhow::Result<A::Output> {
    call.request.check()?;
    let done = session::block_on(async {
        let admin = context.admin(call.request.dir()).await?;
        progress::with_notes(Box::pin(admin.carry_out(call))).await.0
    })?;
    print_line(context.format, &done.text, &done.output)?;
    Ok(done.output)
}

/// Answers a query, and prints that as JSON or with `text`.
fn ask<Q: Query>(context: &Context, query: &Q, text: impl FnOnce(Q::Output) -> String) -> anyhow::Result<()> {
    show(context.format, answer_to(context, query)?, text)
}

fn answer_to<Q: Query>(context: &Context, query: &Q) -> anyhow::Result<Q::Output> {
    session::block_on(async { query.read(&context.reader().await?).await })
}

/// The exit code of a command with no other result than success or failure.
pub fn done(outcome: anyhow::Result<()>) -> anyhow::Result<ExitCode> {
    outcome.map(|()| ExitCode::SUCCESS)
}

/// Prints an error and returns the exit code. A closed output pipe is no error: the reader has seen enough.
pub fn failed(format: Format, error: anyhow::Error) -> ExitCode {
    if output::is_broken_pipe(&error) {
        return ExitCode::SUCCESS;
    }
    let line = match format {
        Format::Text => format!("cairn: {}", sentence(&error)),
        Format::Json => cairn_api::Problem::from(error).of_command().to_string(),
    };
    // After a hangup the terminal is gone, and `eprintln!` would panic.
    let _ = writeln!(std::io::stderr(), "{line}");
    ExitCode::FAILURE
}

/// Prints what the parser says about a command line, or the help, and returns the exit code.
pub fn misused(error: &clap::Error) -> ExitCode {
    // The line has not been parsed, so only its words tell the format.
    let words: Vec<_> = std::env::args_os().collect();
    let is_json = words.iter().any(|word| word == "--format=json")
        || words.windows(2).any(|two| two == ["--format", "json"]);
    if !is_json || !error.use_stderr() {
        error.exit();
    }
    _ = failed(Format::Json, cairn_admin::refusal(error).into());
    ExitCode::from(2)
}
