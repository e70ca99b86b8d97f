use crate::services::support::Cluster;
use cairn_mon_api::{AuthCommand, Hypervisor, PoolCommand, PoolGrant, Reply, Request};
use cairn_types::{AuthKey, KeyHash, PoolAccess, PoolId, SnapId, Timestamp};
use cairn_wire::ErrorCode;

const POOL: PoolId = PoolId(1);

fn grants(namespaces: &[&str]) -> Vec<PoolGrant> {
    let grant =
        |name: &&str| PoolGrant { pool: POOL, namespace: Some((*name).into()), access: PoolAccess::Write };
    namespaces.iter().map(grant).collect()
}

fn add_tenant(cluster: &mut Cluster) {
    let key = Some(AuthKey { hash: KeyHash([3; 32]), expires: Timestamp(9) });
    let blue =
        Hypervisor { name: "client.blue".parse().unwrap(), grants: grants(&["blue"]), key, cephx_key: None };
    cluster.ok(Request::Auth(AuthCommand::Put(blue)));
}

fn allocate(cluster: &mut Cluster, owner: Option<&str>) -> SnapId {
    let command =
        owner.map_or(PoolCommand::NextSnapIn(POOL), |name| PoolCommand::NextSnapOf((POOL, name.into())));
    let Reply::Snap { snap } = cluster.ok(Request::Pool(command)) else { panic!() };
    snap
}

fn is_removed(cluster: &Cluster, snap: SnapId) -> bool {
    cluster.state.osd_map().pools[&POOL].removed_snaps.contains(snap)
}

#[test]
fn a_snapshot_id_is_released_at_once_only_if_no_other_namespace_can_own_it() {
    for (has_tenants, owner, releaser, expected) in [
        (true, Some("red"), Some("red"), "released"),
        (true, Some("red"), Some("blue"), "refused"),
        (true, Some("red"), Some(""), "refused"),
        (true, Some(""), Some("blue"), "refused"),
        (true, Some("red"), None, "deferred"),
        (true, Some(""), None, "deferred"),
        (true, None, Some("blue"), "deferred"),
        (true, None, None, "deferred"),
        (true, None, Some(""), "released"),
        (false, Some("red"), None, "deferred"),
        (false, Some(""), None, "released"),
        (false, None, None, "released"),
    ] {
        let mut cluster = Cluster::usual();
        if has_tenants {
            add_tenant(&mut cluster);
        }
        let snap = allocate(&mut cluster, owner);
        let release = match releaser {
            Some(name) => PoolCommand::RemoveSnapOf((POOL, name.into(), snap)),
            None => PoolCommand::RemoveSnapIn((POOL, snap)),
        };
        let answer = cluster.run(Request::Pool(release)).map_err(|refusal| refusal.code());
        let at_once = is_removed(&cluster, snap);
        cluster.ok(Request::Pool(PoolCommand::RemoveUnusedSnaps((POOL, vec![snap]))));
        let outcome = match (answer, at_once, is_removed(&cluster, snap)) {
            (Ok(_), true, true) => "released",
            (Ok(_), false, true) => "deferred",
            (Err(ErrorCode::PERM), false, false) => "refused",
            other => panic!("{other:?}"),
        };
        assert_eq!(outcome, expected, "{has_tenants} {owner:?} {releaser:?}");
        assert_eq!(cluster.state.services.osd.snap_records.is_empty(), outcome != "refused");
    }
}

#[test]
fn a_removed_pool_leaves_no_owners() {
    let mut cluster = Cluster::usual();
    allocate(&mut cluster, Some("red"));
    cluster.ok(Request::Pool(PoolCommand::Remove { name: "vms".into(), confirm: "vms".into() }));
    assert!(cluster.state.services.osd.snap_records.is_empty());
}

#[test]
fn of_two_changes_that_saw_the_same_rights_the_second_is_refused() {
    let mut cluster = Cluster::usual();
    add_tenant(&mut cluster);
    let widen = |cluster: &Cluster, namespaces: &[&str]| {
        let name = "client.blue".parse().unwrap();
        Request::Auth(AuthCommand::set_grants(cluster.state.osd_map(), name, grants(namespaces)))
    };
    let (first, second) = (widen(&cluster, &["blue", "a"]), widen(&cluster, &["blue", "b"]));
    cluster.ok(first);
    assert!(cluster.refused(second).to_string().contains("has just changed the rights of client.blue"));
    cluster.ok(widen(&cluster, &["blue", "a", "b"]));
}
