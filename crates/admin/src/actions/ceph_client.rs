//! The files of a client of the Ceph protocol, and the lines that make hypervisors use them.

use crate::document::ceph::CephStatus;
use anyhow::Context as _;
use cairn_conf::{ClientConf, Staging};
use cairn_mon_api::ceph::Key;
use cairn_net::{ConnectError, Expect, Receive};
use cairn_types::{EntityKind, EntityName, Fsid, ShellWord};
use cairn_wire::LaneSet;
use std::net::SocketAddr;
use std::path::Path;

fn keyring_file(name: &EntityName) -> String {
    format!("ceph.{name}.keyring")
}

/// Adds `ceph.conf` and the keyring to what becomes `dir`.
pub fn write(
    staging: &Staging,
    dir: &Path,
    ceph: &CephStatus,
    name: &EntityName,
    key: &Key,
) -> anyhow::Result<()> {
    let monitors: Vec<_> = ceph.monitors.iter().map(|addr| format!("[v2:{addr}]")).collect();
    let here = std::path::absolute(dir.join(keyring_file(name)))?;
    // Ceph splits this setting at blanks and other signs, and has no way to escape them.
    let is_plain = |path: &&str| path.chars().all(|sign| sign.is_alphanumeric() || "/._-+".contains(sign));
    let secret = match here.to_str().filter(is_plain) {
        Some(here) => format!("keyring = {here},/etc/ceph/{}", keyring_file(name)),
        None => format!("keyring = /dev/null\nkey = {}", cairn_ceph::cephx::key_text(key)),
    };
    let conf =
        format!("[global]\nfsid = {}\nmon_host = {}\n\n[{name}]\n{secret}\n", ceph.fsid, monitors.join(" "));
    for (file, text) in
        [("ceph.conf".to_owned(), conf), (keyring_file(name), cairn_ceph::cephx::keyring(name, key))]
    {
        staging
            .write_secret(&file, &text)
            .with_context(|| format!("cannot write {}", dir.join(file).display()))?;
    }
    Ok(())
}

/// Returns the monitors' addresses with Ceph's usual port, if each listens there. Proxmox and libvirt cannot name the
/// version of the protocol. At any other port their clients also try msgr1, and now and then lose 3 s by that.
pub async fn at_usual_port(conf: &ClientConf, ceph: &CephStatus) -> Option<CephStatus> {
    let ((endpoint, _), mut monitors) = (crate::session::endpoint(conf).await.ok()?, Vec::new());
    for own in &ceph.monitors {
        let addr = SocketAddr::new(own.parse::<SocketAddr>().ok()?.ip(), cairn_ceph::USUAL_PORT);
        let receive = Receive::Channel(tokio::sync::mpsc::channel(1).0);
        let answer = endpoint.connect(addr, &Expect::Kind(EntityKind::Mon), LaneSet::CONTROL, receive).await;
        if !matches!(answer, Err(ConnectError::Denied { .. })) || monitors.contains(&addr.to_string()) {
            return None;
        }
        monitors.push(addr.to_string());
    }
    Some(CephStatus { monitors, ..ceph.clone() })
}

/// Tells how `rbd`, Proxmox and libvirt use these files for `POOL` or `POOL/NAMESPACE`.
pub fn instructions(dir: &str, ceph: &CephStatus, name: &EntityName, pool: &str) -> String {
    let (conf, keyring) = (format!("{dir}/ceph.conf"), format!("{dir}/{}", keyring_file(name)));
    let (conf, keyring, id, monitors) =
        (ShellWord(&conf), ShellWord(&keyring), name.id(), ceph.monitors.join(" "));
    let hosts = ceph.monitors.iter().filter_map(|addr| addr.rsplit_once(':'));
    let hosts = hosts
        .map(|(ip, port)| format!("      <host name='{}' port='{port}'/>\n", ip.trim_matches(['[', ']'])));
    let (hosts, uuid) = (String::from_iter(hosts), Fsid(cairn_net::random_bytes()));
    let enable =
        if ceph.enabled { "" } else { "\n\nThe Ceph protocol is off: `cairn ceph enable` turns it on." };
    let (storage, options) = (pool.replace('/', "-"), pool.replace('/', " --namespace "));
    // libvirt's storage pools have no namespace, but its disks do.
    let define_pool = if pool.contains('/') {
        format!("# The disks of guests are named {pool}/IMAGE.")
    } else {
        format!(
                "echo \"<pool type='rbd'><name>cairn-{pool}</name><source><name>{pool}</name>
    {hosts}      <auth type='ceph' username='{id}'><secret uuid='{uuid}'/></auth></source></pool>\" | virsh pool-define /dev/stdin
        virsh pool-start cairn-{pool} && virsh pool-autostart cairn-{pool}"
            )
    };
    format!(
        "

Try it:

    rbd --conf {conf} --id {id} ls {pool}

Proxmox VE:

    pvesm add rbd cairn-{storage} --monhost '{monitors}' --pool {options} --username {id} --keyring {keyring} --content images,rootdir

libvirt:

    echo \"<secret><uuid>{uuid}</uuid><usage type='ceph'><name>cairn {id}</name></usage></secret>\" | virsh secret-define /dev/stdin
    awk '$1 == \"key\" {{ printf \"%s\", $3 }}' {keyring} | virsh secret-set-value {uuid} --file /dev/stdin
    {define_pool}{enable}"
    )
}
