//! The options that set up the operating system of a VM.

use super::container::find_kernel;
use crate::actions::prelude::*;
use crate::call::Content;
use crate::vm::{Found, first_boot};
use base64::prelude::{BASE64_STANDARD, Engine};
use cairn_client::image::{OpenMode, Piece};
use cairn_files::text::{TEXT_LEN_MAX, bytes};
use cairn_ha::VmName;
use cairn_mon_api::Hardware;
use cairn_mon_api::guest::{Address, Dynamic, Init};
use cairn_mon_api::notices::Secret;
use std::net::IpAddr;
use std::sync::OnceLock;

/// Options of `vm create`, `vm set` and `vm clone`. Each replaces all earlier values of its own.
#[derive(Default, clap::Args)]
pub struct GuestOptions {
    /// File with the public SSH keys that may log in, set by cloud-init or for root of a container
    #[arg(long, value_name = "FILE")]
    ssh_key: Option<Content>,
    /// Name of the user that cloud-init sets up, or default for that of the image
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// File with that user's password, for the console; only a hash is stored
    #[arg(long, value_name = "FILE")]
    password_file: Option<Content>,
    /// No longer set a password; a guest keeps the one that it has
    #[arg(long, conflicts_with = "password_file")]
    no_password: bool,
    /// Static address such as 192.0.2.10/24, for another card than the first as net1=192.0.2.10/24; or dhcp, dhcp6 or slaac
    #[arg(long, value_name = "ADDRESS", value_parser = parse_ip)]
    ip: Vec<Ip>,
    /// Default gateway for its static addresses, or none
    #[arg(long, value_name = "ADDRESS", value_parser = parse_server)]
    gateway: Vec<Server>,
    /// DNS server, or none
    #[arg(long, value_name = "ADDRESS", value_parser = parse_server)]
    dns: Vec<Server>,
    /// Domain in which short names are looked up, or none
    #[arg(long, value_name = "DOMAIN")]
    search: Vec<String>,
    /// Action on a guest kernel panic; a new VM restarts
    #[arg(long, value_name = "ACTION")]
    on_panic: Option<OnPanic>,
    /// Kernel of a container, from `cairn vm kernel import`; a new one has the newest in its pool
    #[arg(long, value_name = "VERSION")]
    container_kernel: Option<String>,
    /// A pipe can be read only once, and a change may take several attempts.
    #[arg(skip)]
    keys: OnceLock<Vec<String>>,
    #[arg(skip)]
    password_hash: OnceLock<Secret>,
    /// Accept a MAC or static address that another VM has
    #[arg(long)]
    pub(super) force: bool,
}

// The options of `vm set` and `vm clone`.
#[derive(clap::Args)]
pub(super) struct UserData {
    /// File with cloud-init user data, which run once at its next start
    #[arg(long, value_name = "FILE")]
    user_data: Option<Content>,
    /// Drop the user data
    #[arg(long, conflicts_with = "user_data")]
    no_user_data: bool,
}

pub(super) fn read_user_data(admin: &Admin, Content(given): &Content) -> anyhow::Result<Vec<u8>> {
    let content = if admin.is_local() {
        bytes(given.as_ref(), TEXT_LEN_MAX)?
    } else {
        given.as_encoded_bytes().to_vec()
    };
    if cairn_files::text::decode_lossy(&content).trim().is_empty() {
        return Err(invalid("the user data are empty; --no-user-data drops those of a VM"));
    }
    crate::cloud_config::check(&content).map_err(invalid)?;
    Ok(content)
}

impl UserData {
    /// `Some(None)` drops them.
    pub(super) fn read(&self, admin: &Admin) -> anyhow::Result<Option<Option<Vec<u8>>>> {
        let given = self.user_data.as_ref().map(|content| read_user_data(admin, content)).transpose()?;
        Ok((given.is_some() || self.no_user_data).then_some(given))
    }
}

outputs! {
    /// The user data of a VM, in Base64 if they are not text.
    ShownUserData { user_data: String, base64: bool }
}

/// Show the cloud-init user data of a VM
///
/// They often hold secrets, so this needs the right to change the VM, and is audited.
#[derive(clap::Args)]
pub struct ShowUserData {
    /// Name of the VM
    name: VmName,
}

impl Action for ShowUserData {
    const COMMAND: &str = "vm user-data";
    const RIGHT: &str = VMS;
    type Output = ShownUserData;

    fn subject(&self) -> Option<String> {
        Some(self.name.to_string())
    }

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        let hardware = admin.mon().vm(&self.name).await?.hardware;
        let image = first_boot::user_data(&hardware)
            .ok_or_else(|| missing(format!("VM {} has no user data", self.name)))?;
        let image = Found::get(admin.client().await?, image).await?.open(OpenMode::ReadOnly).await?;
        let disk =
            Piece::concat(image.read(0, image.size().min(cairn_vm::cloud_init::DISK_LEN as u64)).await?);
        let content = cairn_vm::user_data(&disk[..])?;
        let text = str::from_utf8(&content)
            .ok()
            .filter(|it| it.chars().all(|c| !c.is_control() || c.is_ascii_whitespace()));
        let user_data = text.map_or_else(|| BASE64_STANDARD.encode(&content), str::to_owned);
        done(
            user_data.strip_suffix('\n').unwrap_or(&user_data).to_owned(),
            ShownUserData { user_data, base64: text.is_none() },
        )
    }
}

#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
enum OnPanic {
    /// It has failed, and --restart applies
    Restart,
    /// It stays as it is, for debugging
    Stay,
}

#[derive(Clone, Copy)]
struct Ip {
    card: Option<u8>,
    address: Result<Address, Dynamic>,
}

#[derive(Clone, Copy)]
struct Server(Option<IpAddr>);

fn parse_ip(text: &str) -> Result<Ip, &'static str> {
    let (card, text) = match text.strip_prefix("net").and_then(|rest| rest.split_once('=')) {
        Some((card, text)) => (Some(card.parse().map_err(|_| "the card must be such as net1")?), text),
        None => (None, text),
    };
    let address = match Dynamic::ALL.into_iter().find(|way| way.name() == text) {
        Some(way) => Err(way),
        None => Ok(text.parse()?),
    };
    match address {
        Ok(Address { ip: IpAddr::V4(ip), prefix: prefix @ ..31 }) if !ip.to_bits() << prefix == 0 => {
            Err("must be the address of one host, not the broadcast address")
        }
        _ => Ok(Ip { card, address }),
    }
}

fn parse_server(text: &str) -> Result<Server, &'static str> {
    (text != "none")
        .then(|| text.parse())
        .transpose()
        .map(Server)
        .map_err(|_| "must be an IP address, or none")
}

/// A key is a series of fields with lengths, the first of which repeats its type. So one that was cut is recognised.
fn is_key(kind: &str, encoded: &str) -> bool {
    let blob = BASE64_STANDARD.decode(encoded).unwrap_or_default();
    let (mut rest, mut fields) = (&blob[..], Vec::new());
    while let Some((len, after)) = rest.split_first_chunk()
        && let Some((field, after)) = after.split_at_checked(u32::from_be_bytes(*len) as usize)
    {
        fields.push(field);
        rest = after;
    }
    rest.is_empty() && fields.len() > 1 && fields[0] == kind.as_bytes()
}

pub(super) fn parse_keys(text: &str) -> anyhow::Result<Vec<String>> {
    if text.contains("PRIVATE KEY") || text.starts_with("PuTTY-User-Key") {
        return Err(invalid(
            "--ssh-key has a private key: give the public one, such as ~/.ssh/id_ed25519.pub",
        ));
    }
    let lines =
        (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let key = |(number, line): (usize, &str)| {
        // Options may come before the type.
        if line.split_whitespace().collect::<Vec<_>>().windows(2).any(|pair| is_key(pair[0], pair[1])) {
            // OpenSSH knows only blanks and tabs, and web pages have no-break spaces.
            Ok(line.replace(|c: char| c.is_control() || c.is_whitespace(), " "))
        } else {
            Err(invalid(format!(
                "invalid SSH key in line {number}: must be one whole line such as 'ssh-ed25519 AAAA… name'"
            )))
        }
    };
    lines.map(key).collect()
}

impl GuestOptions {
    /// Sets what was given, and leaves the rest.
    pub(super) async fn apply(&self, admin: &Admin, hardware: &mut Hardware) -> anyhow::Result<()> {
        if self.keys.get().is_none()
            && let Some(text) = admin.read(self.ssh_key.as_ref(), cairn_files::text::read)?
        {
            let (keys, had_keys) =
                (parse_keys(&text.0)?, hardware.guest.init.iter().any(|it| !it.ssh_keys.is_empty()));
            match (keys.is_empty() && admin.is_local(), had_keys) {
                (true, false) => {
                    return Err(invalid("the file of --ssh-key has no key, so nobody could log in"));
                }
                (true, true) => progress::note("the file of --ssh-key has no key, so its keys are removed"),
                (false, _) => {}
            }
            let _ = self.keys.set(keys);
        }
        if self.password_hash.get().is_none()
            && let Some(text) = admin.read(self.password_file.as_ref(), cairn_files::text::secret)?
        {
            let _ = self.password_hash.set(crate::passwords::hash_for_guest(&text.0).map_err(invalid)?);
        }
        self.change(hardware)?;
        match (&self.container_kernel, &hardware.kernel) {
            (Some(_), _) if !hardware.is_container => {
                Err(invalid("--container-kernel is only for containers"))
            }
            (Some(version), Some(kernel)) => {
                let pool = crate::name::ImageName::of(&kernel.image, &admin.mon().osd_map().await?).pool;
                find_kernel(admin, &pool, Some(version)).await?.give_to(hardware)
            }
            _ => Ok(()),
        }
    }

    pub(super) fn kernel(&self) -> Option<&str> {
        self.container_kernel.as_deref()
    }

    /// Sets what was given for a copy of a VM, which has lost the addresses of the original.
    pub async fn for_clone(&self, admin: &Admin, hardware: &mut Hardware) -> anyhow::Result<()> {
        if let Some(init) = &mut hardware.guest.init {
            init.gateways.retain(|_| !self.ip.is_empty());
        }
        self.apply(admin, hardware).await
    }

    fn change(&self, hardware: &mut Hardware) -> anyhow::Result<()> {
        if let Some(action) = self.on_panic {
            hardware.guest.restarts_on_panic = action == OnPanic::Restart;
        }
        let before = hardware.guest.init.clone().unwrap_or_default();
        let mut init =
            Init { ssh_keys: self.keys.get().unwrap_or(&before.ssh_keys).clone(), ..before.clone() };
        if !self.ip.is_empty() {
            init.addresses.clear();
            for (card, address) in self.ip.iter().filter_map(|ip| Some((ip.card, ip.address.ok()?))) {
                let net = hardware.net_slots().find(|(slot, _)| card.is_none_or(|card| card == *slot));
                let (_, net) = net.ok_or_else(|| {
                    invalid(format!("the VM lacks the network card for {address}: add it first"))
                })?;
                init.addresses.push((net.mac, address));
            }
            init.dynamic.clear();
            for (index, (slot, net)) in hardware.net_slots().enumerate() {
                let own = self.ip.iter().filter(|ip| ip.card.map_or(index == 0, |card| card == slot));
                init.set_dynamic(net.mac, &own.filter_map(|ip| ip.address.err()).collect::<Vec<_>>());
            }
            if hardware.is_container && init.dynamic.iter().any(|(_, way)| *way == Dynamic::Dhcp6) {
                return Err(invalid("a container has no client for DHCPv6: use slaac, or a static address"));
            }
            init.gateways.retain(|gateway| {
                init.addresses.iter().any(|(_, own)| own.ip.is_ipv4() == gateway.is_ipv4())
            });
        }
        for (given, list) in [(&self.gateway, &mut init.gateways), (&self.dns, &mut init.dns)] {
            if !given.is_empty() {
                *list = given.iter().filter_map(|server| server.0).collect();
            }
        }
        if !self.search.is_empty() {
            init.search = self.search.iter().filter(|domain| *domain != "none").cloned().collect();
        }
        init.check().map_err(invalid)?;
        if let Some(far) = init.gateways.iter().find(|gateway| init.card_to(**gateway).is_none()) {
            return Err(invalid(format!(
                "gateway {far} is not in the network of any --ip: give another --gateway, or none"
            )));
        }
        if !self.dns.is_empty() && !init.dns.is_empty() && init.addresses.is_empty() && !hardware.is_container
        {
            progress::note("guests with netplan, such as Ubuntu, ignore --dns without --ip");
        }
        let (login, known) = (&mut hardware.cloud_init.clone(), &hardware.cloud_init);
        login.user = self.user.clone().or(login.user.take()).filter(|user| user != "default");
        login.password_hash =
            self.password_hash.get().cloned().or(login.password_hash.take()).filter(|_| !self.no_password);
        login.check().map_err(invalid)?;
        if login != known && hardware.is_container {
            return Err(invalid("a container has no cloud-init: --ssh-key lets root log in"));
        }
        if init != before || login != known {
            hardware.cloud_init = login.clone();
            hardware.guest.init = Some(Init { generation: init.generation.wrapping_add(1), ..init });
        }
        first_boot::adopt_seed_disk(hardware);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::guests::GuestSetup;
    use cairn_mon_api::hardware::{Link, Mac, Net};
    use clap::{Args, Command, FromArgMatches};

    fn set(hardware: &mut Hardware, line: &str) -> anyhow::Result<()> {
        let parser = GuestOptions::augment_args(Command::new("set").no_binary_name(true));
        GuestOptions::from_arg_matches(&parser.try_get_matches_from(line.split(' '))?)?.change(hardware)
    }

    #[test]
    fn only_a_valid_change_sets_the_guest_up_again() {
        let nets = [2, 4].map(|byte| Net::new(Mac([byte; 6]), Link::Bridge("br0".into()))).into();
        let hardware = &mut Hardware { nets, ..Hardware::new(1) };
        set(hardware, "--on-panic stay --ip dhcp").unwrap();
        assert_eq!(hardware.guest.init, None);
        for _ in 0..2 {
            set(hardware, "--ip 192.0.2.5/24 --ip net1=fd00::5/64 --gateway 192.0.2.1").unwrap();
        }
        for (line, why) in [
            ("--ip 192.0.2.5", "prefix length"),
            ("--ip 192.0.2.5/33", "prefix length"),
            ("--ip 192.0.2.0/24", "one host"),
            ("--ip 192.0.2.255/24", "broadcast"),
            ("--ip net2=192.0.2.5/24", "lacks the network card"),
            ("--ip 10.0.0.5/24", "gateway 192.0.2.1 is not in"),
            ("--gateway 192.0.2.1 --gateway 192.0.2.2", "number of gateways"),
        ] {
            assert!(set(hardware, line).unwrap_err().to_string().contains(why), "{line}");
        }
        assert_eq!(GuestSetup::new(hardware).ip, ["192.0.2.5/24", "net1=fd00::5/64"]);
        set(hardware, "--ip dhcp --ip fd00::5/64 --ip net1=dhcp6").unwrap();
        assert_eq!(GuestSetup::new(hardware).ip, ["fd00::5/64", "dhcp", "net1=dhcp6"]);
        set(hardware, "--ip dhcp").unwrap();
        assert_eq!(hardware.guest.init, Some(Init { generation: 3, ..Init::default() }));
    }

    #[test]
    fn only_whole_public_keys_are_taken() {
        let key = format!("ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAI{}", "A".repeat(43));
        let limited = format!("no-pty {key} ann@home");
        assert_eq!(parse_keys(&format!("# mine\r\n{key}\r\n\n{limited}")).unwrap(), [key.clone(), limited]);
        assert_eq!(parse_keys(&key.replace(' ', "\u{a0}")).unwrap(), [key.as_str()]);
        assert!((1..key.len()).all(|len| parse_keys(&key[..len]).is_err()));
        assert!(
            parse_keys("-----BEGIN OPENSSH PRIVATE KEY-----").unwrap_err().to_string().contains("public one")
        );
    }
}
