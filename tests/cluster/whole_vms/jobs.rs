//! Several jobs and schedules back one VM up to one target.
//!
//! Needs: root, e2fsprogs, nftables, guests

use super::*;
use crate::harness::soon;
use crate::vm_host::one_machine;

fn ids(host: &Host) -> Vec<String> {
    column(&json(host, "backup ls")["backups"], "id")
}

/// The value of a field in each entry of a list, as JSON.
fn values(host: &Host, line: &str, field: &str) -> Vec<String> {
    json(host, line).as_array().unwrap().iter().map(|it| it[field].to_string()).collect()
}

#[test]
fn each_job_and_schedule_prunes_only_its_own_backups() {
    let hosts = one_machine();
    let host = &hosts.all()[0];
    create_web(host);
    sh(host, "cairn vm set web --tag prod && mkdir nas && cairn backup target add nas --path nas");
    let daily = "cairn backup job add --tag prod --every 7d --keep 200h";
    sh(host, daily);
    // The second one is not the first of its day, so only this job's retention keeps it.
    let mut kept = Vec::new();
    for count in 1..=2 {
        soon("the job has run", || ids(host).len() == count);
        kept.push((ids(host).remove(count - 1), content(host, "web", "")));
        if count == 1 {
            scatter(host, "vms/web.data", 1, 3, 8192);
            sh(host, "cairn vm schedule run web --backup nas");
        }
    }

    sh(host, &format!("cairn backup job add --tag prod --every 5s --keep 5s && {daily}"));
    sh(host, "cairn vm schedule add web --backup nas --every 6s --keep 6s");
    assert_eq!(values(host, "backup job ls", "every_ms"), ["604800000", "5000"]);
    refused(host, "vm schedule add web --backup nas --every 1h", "cairn vm schedule set web --backup nas");
    refused(host, "backup job rm --tag prod", "1 or 2");
    scatter(host, "vms/web.data", 2, 3, 4096);
    soon("both have made a backup", || !values(host, "vm schedule ls", "newest_ms").contains(&"null".into()));
    let early = ids(host).split_off(2);
    soon("both have pruned theirs", || ids(host).iter().all(|id| !early.contains(id)));
    sh(host, "cairn backup job rm 2 && cairn vm schedule rm web --backup nas");
    kept.push((ids(host).pop().unwrap(), content(host, "web", "")));

    for (number, (id, expected)) in kept.iter().enumerate() {
        sh(host, &format!("cairn backup restore web --backup {id} --as copy{number}"));
        assert_eq!(content(host, &format!("copy{number}"), ""), *expected, "{id}");
    }
    assert_eq!(json(host, "backup job set 1 --every 6d")["id"], 1);
    assert_eq!(values(host, "backup job ls", "keep"), [r#""200h""#]);
}
