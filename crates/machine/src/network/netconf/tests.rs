use super::*;
use cairn_mon_api::network_edit::{NetworkEdit, Operation};
use serde_json::{Value, json};

const INTERFACES: &str = include_str!("../../../tests/data/interfaces");
const UNIT: &str = "/etc/systemd/network/10-lan.network";
const IFUPDOWN: Owner = Owner::Driven(Tool::Ifupdown);

fn link(name: &str, mut more: Value) -> Value {
    for (key, value) in [
        ("ifname", json!(name)),
        ("mtu", json!(1500)),
        ("link_type", json!("ether")),
        ("address", json!("02:00:00:00:00:01")),
    ] {
        more[key] = value;
    }
    more
}

/// The card `e0` carries the cluster, and `e1` is spare.
fn system(owner: Owner, more: &[Value]) -> System {
    let cards =
        [link("e0", json!({"addr_info": [{"local": "10.1.0.2", "prefixlen": 24}]})), link("e1", json!({}))];
    let routes = r#"[{"dst": "default", "gateway": "10.1.0.1", "dev": "e0"}, {"dst": "10.8.0.0/16", "dev": "e0"},
        {"dst": "10.9.0.0/16", "gateway": "10.1.0.9", "dev": "e0"}]"#;
    System {
        network: Network::parse(&json!([&cards, more].concat()).to_string(), routes, "").unwrap(),
        ruleset: String::new(),
        owners: [("e0".to_owned(), owner)].into(),
        ifupdown: [
            (ifupdown::MAIN.into(), INTERFACES.to_owned()),
            (RESOLV_CONF.into(), "search lan\nnameserver 10.1.0.1\n".to_owned()),
        ]
        .into(),
        lacks: Vec::new(),
        networkd: [(UNIT.into(), include_str!("../../../tests/data/e0.network").to_owned())].into(),
        matches: [("e0".to_owned(), UNIT.into())].into(),
        used: vec![[10, 1, 0, 2].into()],
    }
}

fn bond() -> NetworkEdit {
    let device =
        Device::Bond { ports: vec!["e1".to_owned(), "e0".to_owned()], mode: "active-backup".to_owned() };
    NetworkEdit {
        name: "bond0".to_owned(),
        operation: Operation::Create(device),
        settings: Settings::default(),
    }
}

fn set(name: &str, addresses: &str, gateway: &str) -> NetworkEdit {
    let addresses =
        (!addresses.is_empty()).then(|| addresses.split(' ').map(|it| it.parse().unwrap()).collect());
    let settings =
        Settings { addresses, gateways: gateway.parse().ok().map(|it| vec![it]), ..Settings::default() };
    NetworkEdit { name: name.to_owned(), operation: Operation::Set, settings }
}

fn planned(system: &System, edit: &NetworkEdit) -> (Change, Vec<String>) {
    let change = plan(system, &BTreeMap::new(), edit).unwrap().unwrap();
    let texts = change.journal.files.iter().filter_map(|file| file.after.clone()).collect();
    (change, texts)
}

fn refusal(system: &System, edit: &NetworkEdit) -> String {
    plan(system, &BTreeMap::new(), edit).err().expect("a refusal")
}

#[test]
fn ifupdown_moves_routes_and_name_servers_and_leaves_the_settings_of_the_card() {
    for text in [INTERFACES, INTERFACES.trim_end()] {
        let mut system = system(IFUPDOWN, &[]);
        system.ifupdown.insert(ifupdown::MAIN.into(), text.to_owned());
        let (change, texts) = planned(&system, &bond());
        assert_eq!(
            texts[0].split_once("interface\n").unwrap().1,
            "auto e0
iface e0 inet manual
\tpre-up ethtool -K e0 tso off
# This is an autoconfigured IPv6 interface


auto e1
iface e1 inet manual

auto bond0
iface bond0 inet static
\taddress 10.1.0.2
\tnetmask 255.255.255.0
\tgateway 10.1.0.1
\t# for resolvconf
\tdns-nameservers 10.1.0.1
\tpost-up ip route add 10.9.0.0/16 \\
\t\tvia 10.1.0.9 dev bond0
\tbond-slaves e1 e0
\tbond-mode active-backup
\tbond-miimon 100
\thwaddress 02:00:00:00:00:01
iface bond0 inet6 auto
"
        );
        assert_eq!(
            [change.journal.up_before.join(" "), change.journal.up_after.join(" ")],
            ["e0", "e0 e1 bond0"]
        );
        assert!(change.preview.interrupts_cluster);
        assert_eq!(
            change.preview.warnings,
            ["the route to 10.8.0.0/16 is in no configuration file, and may be lost"]
        );
    }
}

#[test]
fn networkd_gets_a_copy_of_a_file_that_the_bond_would_match_too() {
    let mut edit = bond();
    edit.settings = set("", "", "10.1.0.254").settings;
    let (_, texts) = planned(&system(Owner::Driven(Tool::Networkd), &[]), &edit);
    assert_eq!(texts.len(), 4, "{texts:?}");
    assert_eq!(
        texts[1],
        "[Match]\nName=bond0\n\n[Network]\nAddress=10.1.0.2/24\nDNS=10.1.0.1\nGateway=10.1.0.254\n\n[Route]\nDestination=10.9.0.0/16\nGateway=10.1.0.9\n"
    );
    assert!(
        texts[2]
            .contains("[Match]\nPermanentMACAddress=02:00:00:00:00:01\n\n[Network]\nLLDP=yes\nBond=bond0\n"),
        "{}",
        texts[2]
    );
}

#[test]
fn a_new_gateway_keeps_the_metric_of_its_route() {
    let mut system = system(Owner::Driven(Tool::Networkd), &[]);
    let unit = |gateway| format!("[Match]\nName=e0\n\n[Route]\nGateway={gateway}\nMetric=50\n");
    system.networkd.insert(UNIT.into(), unit("10.1.0.1"));
    assert_eq!(planned(&system, &set("e0", "", "10.1.0.254")).1, [unit("10.1.0.254")]);
}

#[test]
fn a_setting_that_is_there_restarts_nothing() {
    let (mut system, mut edit) = (system(IFUPDOWN, &[]), set("e0", "10.1.0.2/24 10.2.0.2/24", "10.2.0.1"));
    edit.settings.dns = Some(vec![[10, 2, 0, 1].into()]);
    let (_, texts) = planned(&system, &edit);
    assert_eq!(texts[1], "search lan\nnameserver 10.2.0.1\n");
    system.ifupdown.values_mut().zip(texts).for_each(|(file, text)| *file = text);
    let Change { preview, .. } = planned(&system, &edit).0;
    assert_eq!((preview.diff.as_str(), preview.restarts.len()), ("", 0));
}

#[test]
fn what_would_cut_something_off_is_refused() {
    let bridge = [
        link("br0", json!({"linkinfo": {"info_kind": "bridge"}})),
        link("e2", json!({"master": "br0"})),
        link("cvm1", json!({"master": "br0"})),
    ];
    let mut system = system(IFUPDOWN, &bridge);
    system.lacks.push(("bond", "ifenslave"));
    for (edit, says) in [
        (set("e0", "10.1.0.3/24", ""), "the cluster uses 10.1.0.2"),
        (set("e0", "", "10.7.0.1"), "invalid gateway"),
        (set("e1", "10.1.0.2/24", ""), "e0 has the address"),
        (set("e1", "10.2.0.2/24", "10.2.0.1"), "e0 has the default gateway"),
        (set("e2", "10.2.0.2/24", ""), "is a port of br0"),
        (set("br0", "10.2.0.2/24", ""), "VMs use bridge br0"),
        (bond(), "apt install ifenslave"),
    ] {
        assert!(refusal(&system, &edit).contains(says), "{}", refusal(&system, &edit));
    }
}

#[test]
fn other_owners_get_lines() {
    for (owner, says) in [
        (Owner::Netplan, "bonds:\n    bond0:\n      interfaces: [e1, e0]"),
        (Owner::NetworkManager, "ipv4.addresses 10.1.0.2/24 ipv4.gateway 10.1.0.1"),
        (Owner::Other("ifupdown2", Tool::Ifupdown), "iface bond0 inet static\n\taddress 10.1.0.2/24"),
    ] {
        let said = refusal(&system(owner, &[]), &bond());
        assert!(said.contains("nothing was changed") && said.contains(says), "{said}");
    }
}

#[test]
fn a_comment_behind_a_stanza_stays() {
    let text = "auto e0\niface e0 inet static # uplink\n\taddress 10.1.0.2/24\n";
    let mut interfaces = ifupdown::Interfaces::new(&[(ifupdown::MAIN.into(), text.to_owned())].into());
    interfaces.move_ip("e0", "br0").unwrap();
    let after = interfaces.files().into_values().collect::<String>();
    assert!(
        after.contains("iface e0 inet manual\n\t# uplink\n") && after.contains("iface br0 inet static\n"),
        "{after}"
    );
}
