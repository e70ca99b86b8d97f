//! The commands with which each kind of initiator logs in. Names and secrets have no character that a shell reads.

use cairn_mon_api::iscsi::{Lun, Secrets, Target};
use data_encoding::HEXLOWER;
use std::net::SocketAddr;

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum System {
    Linux,
    Esxi,
    Windows,
    XcpNg,
}

/// `system` defaults to what the initiator's name suggests. XCP-ng's names look like those of any Linux.
pub fn lines(
    initiator: &str,
    system: Option<System>,
    (name, target): (&str, &Target),
    portals: &[SocketAddr],
    (user, secrets): (&str, &Secrets),
) -> String {
    let guess = match initiator {
        _ if initiator.contains(".com.vmware") => System::Esxi,
        _ if initiator.contains(".com.microsoft") => System::Windows,
        _ => System::Linux,
    };
    let login =
        Login { iqn: &target.iqn, portals, user, secret: &secrets.initiator.0, own: &secrets.target.0 };
    let (title, commands) = match system.unwrap_or(guess) {
        System::Linux => ("Linux with open-iscsi and multipath-tools", login.linux(target)),
        System::Esxi => ("ESXi; vmhba64 stands for its iSCSI adapter", login.esxi()),
        System::Windows => ("Windows with the feature Multipath I/O", login.windows()),
        System::XcpNg => (
            "XCP-ng with multipathing; all hosts of a pool need one secret from `cairn iscsi secret`",
            login.xcp_ng(name, target),
        ),
    };
    let indented: String = commands.lines().map(|line| format!("\n    {line}")).collect();
    let others = if system.is_none() && guess == System::Linux {
        format!("\n\nFor XCP-ng, ESXi or Windows: `cairn iscsi connect {name} --system SYSTEM`.")
    } else {
        String::new()
    };
    format!("On {initiator} ({title}):\n{indented}{others}")
}

/// By default, Linux's multipath takes only the disks that it was told of.
pub fn claim(lun: &Lun) -> String {
    format!("multipath -a {}", wwid(lun))
}

/// Linux puts the type of an identifier before it.
fn wwid(lun: &Lun) -> String {
    format!("3{}", HEXLOWER.encode(&lun.identifier))
}

struct Login<'a> {
    iqn: &'a str,
    portals: &'a [SocketAddr],
    user: &'a str,
    secret: &'a str,
    /// The target's secret.
    own: &'a str,
}

impl Login<'_> {
    fn each(&self, line: impl Fn(&SocketAddr) -> String) -> String {
        Vec::from_iter(self.portals.iter().map(line)).join("\n")
    }

    /// Without discovery, which would reset the settings of other targets. A path may log in twice before it fails: the
    /// first try can still lead to the dead owner, and multipath takes 5 s to try a failed path again.
    fn linux(&self, target: &Target) -> String {
        let Login { iqn, user, secret, own, .. } = self;
        let (node, auth) = (format!("iscsiadm -m node -T {iqn}"), "node.session.auth");
        let records = self.each(|portal| format!("{node} -p '{portal},1' -o new"));
        let claims: String = target.luns.values().map(|lun| claim(lun) + "\n").collect();
        format!(
            "mkdir -p /etc/multipath/conf.d
printf '%s\\n' 'devices {{' 'device {{' 'vendor CAIRN' 'product IMAGE' 'path_grouping_policy multibus' \\
  'no_path_retry queue' 'fast_io_fail_tmo 5' '}}' '}}' >/etc/multipath/conf.d/cairn.conf
{claims}multipathd reconfigure
{records}
{node} -o update -n node.startup -v automatic \\
  -n {auth}.authmethod -v CHAP \\
  -n {auth}.username -v {user} -n {auth}.password -v '{secret}' \\
  -n {auth}.username_in -v {user} -n {auth}.password_in -v '{own}' \\
  -n 'node.conn[0].timeo.noop_out_interval' -v 1 -n 'node.conn[0].timeo.noop_out_timeout' -v 2 \\
  -n 'node.conn[0].timeo.login_timeout' -v 2 -n node.session.iscsi.DefaultTime2Wait -v 0
{node} --login"
        )
    }

    fn esxi(&self) -> String {
        let Login { user, secret, own, .. } = self;
        let portals = self.each(|portal| {
            let (command, place) = ("esxcli iscsi adapter discovery sendtarget", format!("-A vmhba64 -a '{portal}'"));
            let chap = format!("{command} auth chap set {place} --level=required --authname={user}");
            format!(
                "{command} add {place}\n{chap} --direction=uni --secret='{secret}'\n{chap} --direction=mutual --secret='{own}'"
            )
        });
        format!("{portals}\nesxcli storage core adapter rescan -A vmhba64")
    }

    fn windows(&self) -> String {
        let Login { iqn, user, secret, .. } = self;
        let portals = self.each(|portal| {
            let place = format!("-TargetPortalAddress {} -TargetPortalPortNumber {}", portal.ip(), portal.port());
            let chap = format!("-AuthenticationType ONEWAYCHAP -ChapUsername {user} -ChapSecret '{secret}'");
            format!(
                "New-IscsiTargetPortal {place} {chap}\n\
                 Connect-IscsiTarget -NodeAddress {iqn} {place} {chap} -IsMultipathEnabled $true -IsPersistent $true"
            )
        });
        format!(
            "Start-Service MSiSCSI\nNew-MSDSMSupportedHW -VendorId CAIRN -ProductId IMAGE\nUpdate-MPIOClaimedHW\n{portals}"
        )
    }

    fn xcp_ng(&self, name: &str, target: &Target) -> String {
        let Login { iqn, user, secret, portals, .. } = self;
        let addresses = Vec::from_iter(portals.iter().map(|portal| portal.ip().to_string())).join(",");
        let port = portals.first().map_or(0, SocketAddr::port);
        let repository = |(number, lun): (&u8, &Lun)| {
            format!(
                "# This erases {}.\n\
                 xe sr-create name-label={name}-{number} shared=true type=lvmoiscsi content-type=user \\\n  \
                 device-config:target={addresses} device-config:port={port} device-config:targetIQN={iqn} \\\n  \
                 device-config:SCSIid={} device-config:chapuser={user} device-config:chappassword='{secret}'\n",
                lun.image.name,
                wwid(lun)
            )
        };
        target.luns.iter().map(repository).collect()
    }
}
