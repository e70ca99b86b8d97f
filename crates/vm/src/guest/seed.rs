//! The disk for cloud-init of a VM with SSH keys or addresses.

use crate::cloud_init::{DISK_LEN, USER_DATA_LEN_MAX, volume};
use crate::run_dir::Start;
use cairn_mon_api::guest::{Address, CloudInit, Dynamic, Init};
use cairn_mon_api::hardware::Net;
use fatfs::{FileSystem, FsOptions};
use serde_json::{Value, json};
use std::io::{self, Cursor, Read};

/// JSON is YAML, and needs no care with quotes.
pub fn disk(start: &Start, init: &Init, user_data: &[u8]) -> io::Result<Vec<u8>> {
    let instance = format!("{:032x}-{}", start.hardware.uuid, init.generation);
    let mut meta = json!({"instance-id": instance, "local-hostname": start.vm, "public-keys": init.ssh_keys});
    let settings = &start.hardware.cloud_init;
    if settings.is_copy && (init.user_data.is_none() || settings.skips_user_data) {
        // The new machine ID then comes before the first DHCP request. User data may need the network.
        meta["dsmode"] = "local".into();
    }
    let has_network = !init.addresses.is_empty()
        || !init.dns.is_empty()
        || !init.dynamic.is_empty()
        || !init.search.is_empty();
    let (meta, vendor_data) = (meta.to_string(), vendor_data(settings, has_network));
    let network = network(&start.hardware.nets, init).to_string();
    let mut files = vec![("meta-data", meta.as_bytes()), ("user-data", user_data)];
    if has_network {
        files.push(("network-config", network.as_bytes()));
    }
    files.extend(vendor_data.iter().map(|text| ("vendor-data", text.as_bytes())));
    volume(&files)
}

/// Settings of cairn. The user data override them.
fn vendor_data(settings: &CloudInit, has_network: bool) -> Option<String> {
    let mut config = Value::Null;
    if settings.is_in_service {
        config["ssh_deletekeys"] = false.into();
        config["preserve_hostname"] = settings.skips_user_data.into();
    }
    if settings.is_in_service || settings.skips_user_data {
        // cloud-init's defaults would undo what the user data or the guest's owner have set.
        config["apt"]["preserve_sources_list"] = true.into();
        config["user"]["lock_passwd"] = false.into();
    }
    if let Some(name) = &settings.user {
        config["user"]["name"] = json!(name);
    }
    if let Some(hash) = &settings.password_hash {
        config["user"]["hashed_passwd"] = json!(hash.0);
        config["user"]["lock_passwd"] = false.into();
    }
    let mut parts = Vec::new();
    parts.extend(
        config.is_object().then(|| json!({"type": "text/cloud-config", "content": config.to_string()})),
    );
    let hook = |script| json!({"type": "text/cloud-boothook", "content": script});
    parts.extend(settings.is_copy.then(|| hook(include_str!("new-identity.sh"))));
    let has_booted = settings.is_in_service || settings.is_copy;
    parts.extend((has_booted && has_network).then(|| hook(include_str!("drop-fallback.sh"))));
    (!parts.is_empty()).then(|| format!("#cloud-config-archive\n{}\n", json!(parts)))
}

/// Version 1, which cloud-init translates for every distribution.
fn network(nets: &[Net], init: &Init) -> Value {
    let card = |(index, net): (usize, &Net)| {
        let mut gateways: Vec<_> = init.gateways_of(net.mac).collect();
        let subnet = |address: Address| {
            let kind = if address.ip.is_ipv4() { "static" } else { "static6" };
            let mut subnet = json!({"type": kind, "address": address.to_string()});
            if let Some(at) = gateways.iter().position(|gateway| address.reaches(*gateway)) {
                subnet["gateway"] = json!(gateways.remove(at));
            }
            subnet
        };
        let mut subnets: Vec<Value> = init.addresses_of(net.mac).map(subnet).collect();
        subnets.extend(init.dynamic_of(net.mac).into_iter().map(|way| match way {
            Dynamic::Dhcp4 => json!({"type": "dhcp4"}),
            Dynamic::Dhcp6 => json!({"type": "dhcp6"}),
            Dynamic::Slaac => json!({"type": "ipv6_slaac"}),
        }));
        if !init.search.is_empty() {
            subnets[0]["dns_search"] = json!(init.search);
        }
        if !init.dns.is_empty() {
            subnets[0]["dns_nameservers"] = json!(init.dns);
        }
        json!({"type": "physical", "name": format!("eth{index}"), "mac_address": net.mac.to_string(), "subnets": subnets})
    };
    json!({"version": 1, "config": nets.iter().enumerate().map(card).collect::<Vec<_>>()})
}

/// Reads the user data from a disk that [`crate::cloud_init::disk`] has made.
pub fn user_data(disk: impl Read) -> io::Result<Vec<u8>> {
    let (mut bytes, mut user_data) = (Vec::new(), Vec::new());
    disk.take(DISK_LEN as u64).read_to_end(&mut bytes)?;
    // The library computes with the geometry in the boot sector unchecked.
    if bytes.len() != DISK_LEN || bytes[..36] != volume(&[])?[..36] {
        return Err(io::Error::other("the image with the user data is not a disk for cloud-init"));
    }
    let files = FileSystem::new(Cursor::new(bytes), FsOptions::new())?;
    files
        .root_dir()
        .open_file("user-data")?
        .take(USER_DATA_LEN_MAX as u64 * 2)
        .read_to_end(&mut user_data)?;
    Ok(user_data)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_mon_api::hardware::{Link, Mac};

    #[test]
    fn each_gateway_goes_to_the_address_that_reaches_it() {
        let nets = [2, 4].map(|byte| Net::new(Mac([byte; 6]), Link::Bridge("br0".into())));
        let init = Init {
            addresses: ["10.0.0.5/8", "192.0.2.5/24", "fd00::5/64"]
                .map(|it| (nets[1].mac, it.parse().unwrap()))
                .into(),
            gateways: ["fe80::1", "192.0.2.1"].map(|it| it.parse().unwrap()).into(),
            ..Init::default()
        };
        let config = &network(&nets, &init)["config"];
        assert_eq!(config[0]["subnets"], json!([{"type": "dhcp4"}]));
        let subnets = json!([
            {"type": "static", "address": "10.0.0.5/8"},
            {"type": "static", "address": "192.0.2.5/24", "gateway": "192.0.2.1"},
            {"type": "static6", "address": "fd00::5/64", "gateway": "fe80::1"},
        ]);
        assert_eq!(config[1]["subnets"], subnets);
    }

    #[test]
    fn each_ip_version_keeps_its_own_way() {
        let nets = [Net::new(Mac([2; 6]), Link::Bridge("br0".into()))];
        let addresses = vec![(nets[0].mac, "fd00::5/64".parse().unwrap())];
        let mut init = Init { addresses, search: vec!["lan".into()], ..Init::default() };
        init.set_dynamic(nets[0].mac, &[Dynamic::Dhcp4]);
        let subnets =
            json!([{"type": "static6", "address": "fd00::5/64", "dns_search": ["lan"]}, {"type": "dhcp4"}]);
        assert_eq!(network(&nets, &init)["config"][0]["subnets"], subnets);
    }

    #[test]
    fn user_data_are_taken_only_from_a_disk_for_cloud_init() {
        let disk = crate::cloud_init::disk(&"web".parse().unwrap(), 5, b"#!/bin/sh\n").unwrap();
        assert_eq!(user_data(&disk[..]).unwrap(), b"#!/bin/sh\n");
        assert!(user_data(&disk[..4096]).is_err() && user_data(io::repeat(7)).is_err());
    }
}
