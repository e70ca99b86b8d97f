//! `cairn store fsck`.

use super::{Context, Format, RecoveryArg, about, key_for_tool, open, print, print_json, text};
use cairn_store::device::BlockingDevice;
use cairn_store::device::file::Access;
use cairn_store::fsck::{FsckOptions, FsckReport, check_with_key};
use cairn_store::limits::BLOCK_BYTES;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::{Value, json};
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

/// Exit code if the store has no errors.
const CLEAN: u8 = 0;
/// Exit code if errors were found and all were repaired.
const REPAIRED: u8 = 1;
/// Exit code if errors remain.
const ERRORS_LEFT: u8 = 4;
/// Exit code if the store could not be checked.
const NOT_CHECKED: u8 = 8;

/// Check a store that is not in use, and optionally repair it
///
/// Without --repair, nothing is written. --repair fixes only what can be derived from other metadata: leaked
/// extents, the free map, reference counts, and a damaged copy of the superblock or of a block of the index.
/// Damaged data cannot be repaired here; the OSD recovers it from its peers.
#[derive(clap::Args)]
#[command(after_help = "Exit codes, as of fsck(8):
  0  no errors
  1  errors were found, and all were repaired
  2  invalid command line
  4  errors remain
  8  the store could not be checked: it is in use, is not a store, is too damaged, or its device fails")]
pub struct Args {
    /// File or block device
    device: PathBuf,
    /// Read all data and verify its checksums
    #[arg(long)]
    deep: bool,
    /// Repair errors that can be repaired without losing data
    #[arg(long)]
    repair: bool,
    #[command(flatten)]
    recovery: RecoveryArg,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
}

/// Checks a store. Handles errors itself, since its exit codes differ from those of other commands.
pub fn run(context: &Context, args: &Args) -> anyhow::Result<ExitCode> {
    let code = match checked(context, args) {
        Ok(report) => {
            let code = exit_code(&report);
            let printed = match args.format {
                Format::Json => print_json(&as_json(args, &report, code)),
                Format::Text => print(&as_text(args, &report, code)),
            };
            printed.or_else(super::ignore_broken_pipe)?;
            code
        }
        Err(error) => {
            eprintln!("cairn: {error:#}");
            NOT_CHECKED
        }
    };
    Ok(code.into())
}

fn checked(context: &Context, args: &Args) -> anyhow::Result<FsckReport> {
    let access = if args.repair { Access::ReadWrite } else { Access::ReadOnly };
    let key = key_for_tool(context, &args.device, &args.recovery)?;
    let medium: Arc<dyn BlockingDevice> = open(&args.device, access)?;
    let options = FsckOptions { deep: args.deep, repair: args.repair };
    let bar = progress_bar(args.deep);
    let unit = if args.deep { BLOCK_BYTES } else { 1 };
    let mut progress = |done: u64, total: u64| {
        if let Some(bar) = &bar {
            bar.set_length(total * unit);
            bar.set_position(done * unit);
        }
    };
    let report = check_with_key(&medium, key.as_ref(), &options, &mut progress);
    if let Some(bar) = &bar {
        bar.finish_and_clear();
    }
    report.map_err(about(&args.device))
}

/// A progress bar, if stderr is a terminal.
fn progress_bar(deep: bool) -> Option<ProgressBar> {
    if !io::stderr().is_terminal() {
        return None;
    }
    let form = if deep {
        "{elapsed_precise} [{bar:40}] {bytes} of {total_bytes}, {binary_bytes_per_sec}, {eta} left"
    } else {
        "{elapsed_precise} [{bar:40}] {pos} of {len} objects, {eta} left"
    };
    let bar = ProgressBar::with_draw_target(Some(0), ProgressDrawTarget::stderr());
    if let Ok(style) = ProgressStyle::with_template(form) {
        bar.set_style(style);
    }
    Some(bar)
}

fn exit_code(report: &FsckReport) -> u8 {
    match (report.is_clean(), report.repaired.is_empty()) {
        (true, true) => CLEAN,
        (true, false) => REPAIRED,
        (false, _) => ERRORS_LEFT,
    }
}

fn as_text(args: &Args, report: &FsckReport, code: u8) -> String {
    let mut out = String::new();
    let mut line = |text: String| {
        out.push_str(&text);
        out.push('\n');
    };
    for finding in &report.repaired {
        line(format!("repaired: {finding}"));
    }
    for finding in &report.findings {
        let hint = if finding.is_repairable() && !args.repair { " (repairable with --repair)" } else { "" };
        line(format!("{finding}{hint}"));
    }
    if report.left_out > 0 {
        line(format!("{} more findings not listed", report.left_out));
    }
    if report.is_repair_withheld {
        line(
            "only the superblock was repaired: part of the index is unreadable, so extents that seem unused may be in use"
                .to_owned(),
        );
    }
    let data = if args.deep {
        format!("{} of data verified", text::size(report.verified_bytes))
    } else {
        "data not verified (use --deep)".to_owned()
    };
    let verdict = match code {
        CLEAN => "clean".to_owned(),
        REPAIRED => format!("{} errors, all repaired", report.repaired.len()),
        _ => format!("{} ERRORS LEFT", report.findings.len() as u64 + report.left_out),
    };
    line(format!(
        "{}: {} objects, {} in use, {data}: {verdict}",
        args.device.display(),
        report.objects,
        text::size(report.blocks * BLOCK_BYTES),
    ));
    out
}

fn as_json(args: &Args, report: &FsckReport, code: u8) -> Value {
    let findings = report.findings.iter();
    let findings: Vec<Value> = findings
        .map(|finding| json!({ "text": finding.to_string(), "repairable": finding.is_repairable() }))
        .collect();
    json!({
        "device": args.device.display().to_string(),
        "deep": args.deep,
        "repair": args.repair,
        "clean": report.is_clean(),
        "exit_code": code,
        "findings": findings,
        "findings_left_out": report.left_out,
        "repaired": report.repaired.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "repair_withheld": report.is_repair_withheld,
        "objects": report.objects,
        "used_bytes": report.blocks * BLOCK_BYTES,
        "verified_bytes": report.verified_bytes,
    })
}
