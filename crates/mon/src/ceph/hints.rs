//! For Ceph's commands that cairn lacks, its own that do the job.

/// The first words of a command of Ceph, and the command of cairn.
#[rustfmt::skip]
const HINTS: &[(&str, &str)] = &[
    ("auth", "auth"), ("auth add", "auth create"), ("auth del", "auth revoke"), ("auth rm", "auth revoke"),
    ("auth rotate", "auth rotate"),
    ("balancer", "balancer"), ("config", "config"), ("config-key", "config"), ("crash", "crash"),
    ("dashboard", "ui"), ("device", "osd ls"), ("features", "versions"), ("health", "health"), ("iostat", "image top"),
    ("log", "log"), ("mgr", "status"), ("node", "node ls"), ("progress", "status"), ("report", "report"),
    ("mon", "mon"), ("mon stat", "mon ls"), ("quorum_status", "mon ls"), ("time-sync-status", "health"),
    ("orch", "node"), ("orch daemon add", "osd create"), ("orch upgrade", "upgrade"),
    ("osd", "osd"), ("osd stat", "status"), ("osd find", "osd tree"),
    ("osd ls", "osd ls"), ("osd metadata", "osd ls"), ("osd status", "osd ls"),
    ("osd in", "osd in"), ("osd out", "osd out"), ("osd reweight", "osd reweight"),
    ("osd set", "osd set"), ("osd unset", "osd unset"), ("osd lost", "osd lost"),
    ("osd destroy", "osd destroy"), ("osd purge", "osd destroy"), ("osd rm", "osd destroy"),
    ("osd ok-to-stop", "osd safe-to-stop"), ("osd require-osd-release", "upgrade finish"),
    ("osd scrub", "osd scrub"), ("osd deep-scrub", "osd scrub"), ("osd repair", "osd scrub"),
    ("osd crush", "osd crush"), ("osd getcrushmap", "osd crush get"), ("osd setcrushmap", "osd crush set"),
    ("osd pool", "pool"), ("osd pool autoscale-status", "pool ls"),
    ("osd pool set", "pool set"), ("osd pool set-quota", "pool set"), ("osd pool rename", "pool set"),
    ("pg", "pg ls"), ("pg map", "pg show"),
    ("pg scrub", "pg scrub"), ("pg deep-scrub", "pg scrub"), ("pg repair", "pg scrub"),
    ("rbd", "image"), ("rbd task", "image trash"), ("rbd mirror", "schedule add"),
    ("rbd task add flatten", "image flatten"), ("rbd task add remove", "image rm"),
];

/// The error for a command line.
pub fn refusal(line: &str) -> String {
    let fits = HINTS.iter().filter(|(words, _)| {
        line.strip_prefix(words).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
    });
    let own = fits.max_by_key(|(words, _)| words.len()).map_or("--help", |(_, own)| own);
    let line: String = line.escape_debug().take(64).collect();
    format!("cairn does not have '{line}': use `cairn {own}`")
}
