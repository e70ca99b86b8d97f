//! `cairn health`.

use super::session::block_on;
use super::{Context, Format, print, print_json, versions};
use cairn_types::{Health, HealthStatus, Severity};
use std::fmt::Write;
use std::process::ExitCode;

/// Exit code for HEALTH_WARN. Codes 1 and 2 mean that the command failed.
const EXIT_WARN: u8 = 3;
/// Exit code for HEALTH_ERR.
const EXIT_ERR: u8 = 4;

/// Prints the failed health checks and what to do about them.
pub fn run(context: &Context) -> anyhow::Result<ExitCode> {
    let health = block_on(async {
        let session = context.session().await?;
        let mut health = session.mon.health().await?;
        context.follow_monitors(&session.mon).await;
        versions::complete_health(&session, &mut health).await;
        Ok(health)
    })?;
    match context.format {
        Format::Json => print_json(&health)?,
        Format::Text => print(&text(&health))?,
    }
    Ok(match health.status {
        HealthStatus::Ok => ExitCode::SUCCESS,
        HealthStatus::Warning => ExitCode::from(EXIT_WARN),
        HealthStatus::Error => ExitCode::from(EXIT_ERR),
    })
}

/// The failed checks, each with the next step.
fn text(health: &Health) -> String {
    let mut out = format!("{}\n", health.status);
    for (code, check) in &health.checks {
        let word = match check.severity {
            Severity::Warning => "WRN",
            Severity::Error => "ERR",
        };
        let _ = writeln!(out, "[{word}] {code}: {}", check.summary);
        for line in &check.detail {
            let _ = writeln!(out, "    {line}");
        }
        let _ = writeln!(out, "    next: {}", check.next_step);
    }
    out
}
