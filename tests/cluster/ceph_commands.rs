//! What `ceph` answers to tutorials, monitoring scripts and OpenNebula.
//!
//! Needs: rbd

use crate::harness::ceph::{self, CephClient};
use crate::harness::soon;

#[test]
fn everyday_commands_work_and_others_name_the_command_of_cairn() {
    let cluster = ceph::cluster();
    let client = CephClient::operator(&cluster, "op");
    client.ok("ceph osd pool create one 8 8 replicated");
    assert!(client.ok("ceph osd pool ls detail").contains("'one' replicated size 3 min_size 2"));
    let tree = client.json("ceph osd tree");
    assert_eq!(tree["nodes"][0]["children"].as_array().unwrap().len(), 3);
    assert_eq!((&tree["nodes"][2]["type"], &tree["nodes"][2]["status"]), (&"osd".into(), &"up".into()));
    let total = &cluster.json(&["status"])["pg"]["total"];
    soon("all are clean", || {
        client.ok("ceph pg stat").starts_with(&format!("{total} pgs: {total} active+clean;"))
    });
    assert!(client.json("ceph osd df")["nodes"][2]["kb_avail"].as_u64().unwrap() > 500_000);
    assert_eq!(Vec::from_iter(client.json("ceph versions")["osd"].as_object().unwrap().values()), [3]);

    client.ok("rados -p one create thing");
    let place = client.json("ceph osd map one thing");
    assert!(client.ok(&format!("rados --pgid {} ls", place["pgid"])).contains("thing"));
    assert_eq!(cluster.json(&["pg", "show", place["pgid"].as_str().unwrap()])["acting"], place["acting"]);

    std::fs::write(cluster.path("df.xml"), client.ok("ceph df detail --format xml").trim()).unwrap();
    let read = "import xml.etree.ElementTree as tree; root = tree.parse('df.xml').getroot(); \
        stats = root.find('pools/pool[name=\\\"vms\\\"]/stats'); \
        print(root.tag, [int(stats.findtext(it)) > 1e8 for it in ('quota_bytes', 'max_avail', 'bytes_used', 'stored')])";
    assert_eq!(client.ok(&format!("/usr/bin/python3 -c \"{read}\"")), "stats [False, True, False, False]\n");

    for (line, own) in [
        ("osd out 1", "osd out"),
        ("osd destroy 1 --yes-i-really-mean-it", "osd destroy"),
        ("osd pool set vms size 2", "pool set"),
        ("balancer status", "balancer"),
        ("quorum_status", "mon ls"),
        ("rbd task add flatten vms/a", "image flatten"),
        ("fs ls", "--help"),
    ] {
        client.refused(&format!("ceph {line}"), &format!("`cairn {own}`"));
    }
}

#[test]
fn a_setting_of_a_pool_reaches_an_open_image() {
    let cluster = ceph::cluster();
    let client = CephClient::hypervisor(&cluster, "hv");
    client.ok("rbd create vms/a --size 4");
    // An image that is open with this setting leaves a part of an object as it is.
    let script = "
import os, time, rados, rbd
with rados.Rados(conffile='', rados_id='hv') as cluster, cluster.open_ioctx('vms') as pool, rbd.Image(pool, 'a') as image:
    def is_discarded():
        image.write(b'x' * 8192, 0)
        image.discard(0, 512)
        return image.read(0, 1) != b'x'
    for value in ['false', 'true']:
        assert is_discarded() == (value == 'true')
        assert os.system('rbd config pool set vms rbd_skip_partial_discard ' + value) == 0
        assert any(is_discarded() == (value == 'false') or time.sleep(0.1) for _ in range(300))
";
    client.ok(&format!("/usr/bin/python3 -c \"{script}\""));
}
