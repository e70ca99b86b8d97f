//! `cairn health`.

use super::session::block_on;
use super::{Context, Format, print, print_json};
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
        if let Some(check) = health.checks.get_mut(&cairn_types::HealthCode::ShardsUnavailable)
            && check.detail.iter().any(|line| line.starts_with("the image"))
            && let Ok(admin) = context.admin(None).await
        {
            // The ids remain if the images cannot be listed.
            let _ = cairn_admin::name_lost_images(&admin, check).await;
        }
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
        // The summary of a single problem often quotes it.
        let is_quoted = matches!(&check.detail[..], [one] if check.summary.contains(one));
        for line in check.detail.iter().filter(|_| !is_quoted) {
            let _ = writeln!(out, "    {line}");
        }
        let _ = writeln!(out, "    next: {}", check.next_step);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_types::{HealthCheck, HealthCode};

    #[test]
    fn a_problem_is_printed_once() {
        let line = "n2 does not answer: 1 OSD";
        for summary in [line, "n2 does not answer: 1 OSD. Switch it on", "1 machine is down"] {
            let check = HealthCheck {
                severity: Severity::Warning,
                summary: summary.to_owned(),
                count: 1,
                detail: vec![line.to_owned()],
                next_step: String::new(),
            };
            let health =
                Health { status: HealthStatus::Warning, checks: [(HealthCode::NodeDown, check)].into() };
            assert_eq!(text(&health).matches(line).count(), 1, "{summary}");
        }
    }
}
