//! Tries what VMs need on each machine, with a guest that consists of one boot sector.

mod equipment;

use super::prelude::*;
use crate::sentence;
use crate::vm::Found;
use crate::vm::actions::defaults::new_hardware;
use crate::vm::actions::lifecycle::{ask, start};
use crate::vm::actions::wait::{destination, until_it_has_moved, until_it_stops};
use crate::vm::copies::NewImages;
use cairn_client::image::{self, OpenMode, Piece};
use cairn_ha::{Command, Processor, Restart, Rule, Spec, VmName};
use cairn_mon_api::hardware::{Bus, CPU_EXTRAS, CpuModel, Disk, DiskKind, MEMORY_MIB_MIN, Need, Os};
use cairn_mon_api::{Hardware, NodeStatus, VmCommand};
use cairn_types::HostName;

const NAME: &str = "cairn-node-check";
/// Marks the VM as one that this command may remove.
const NOTES: &str = "Made by `cairn node check`, which also removes it.";
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// Counts in memory, and writes the count and the hypervisor's signature to the second sector, 18 times a second.
#[rustfmt::skip]
const PROGRAM: &[u8] = &[
    0x31, 0xc0, 0x8e, 0xd8, 0x8e, 0xc0,       // xor ax,ax; mov ds,ax; mov es,ax
    0x66, 0xb8, 0, 0, 0, 0x40, 0x0f, 0xa2,    // mov eax,0x40000000; cpuid
    0x66, 0x89, 0x1e, 0x04, 0x80,             // mov [0x8004],ebx
    0x66, 0xc7, 0x06, 0x00, 0x80, 0, 0, 0, 0, // mov dword [0x8000],0
    0x66, 0xff, 0x06, 0x00, 0x80,             // again: inc dword [0x8000]
    0xb8, 0x01, 0x03, 0xbb, 0x00, 0x80,       // mov ax,0x0301; mov bx,0x8000
    0xb9, 0x02, 0x00, 0xba, 0x80, 0x00,       // mov cx,2; mov dx,0x80
    0xcd, 0x13, 0xfb, 0xf4, 0xeb, 0xe9,       // int 0x13; sti; hlt; jmp again
];

outputs! {
    /// What a machine does for guests. `accelerator` is what the guest has seen: `kvm` or `tcg`.
    CheckedNode {
        node: String,
        accelerator: Option<String>,
        processor: Vec<String>,
        cpu_flags: Vec<String>,
        secure_boot_2023: bool,
        migrated_to: Option<String>,
        migration_ms: Option<u64>,
        problem: Option<String>,
        #[schema(inline)]
        disks: Vec<CheckedDisk>,
        #[schema(inline)]
        link: Option<CheckedLink>,
        /// What works, but should be changed.
        advice: Vec<String>,
    }
    /// A disk with an OSD, or else that OSD, and the time of a durable write of 4 KiB.
    CheckedDisk { path: String, flush_us: u64 }
    /// The cluster network to the next machine with an OSD.
    CheckedLink { to: String, round_trip_us: u32, mbit_per_s: u64, mtu: Option<u32>, card_mbit_per_s: Option<u32> }
    /// All machines.
    Checked { #[schema(inline)] nodes: Vec<CheckedNode> }
}

/// Test the disks, links and processors of all machines, and say what to change
///
/// It measures each OSD's disk and the link to the next machine for a second. Then a tiny guest boots on each machine: as a
/// new VM that migrates live, as Windows, and with the host's processor. The exit code is 1 if a machine has a problem.
#[derive(clap::Args)]
pub struct Check {
    /// Pool for its disk
    #[arg(long, default_value = "vms")]
    pool: String,
}

struct Trial<'a> {
    admin: &'a Admin,
    name: VmName,
}

impl Trial<'_> {
    async fn create(&self, pool: &str, vary: fn(&mut Hardware)) -> anyhow::Result<Found> {
        let Trial { admin, name } = self;
        let mut hardware =
            Hardware { memory_mib: MEMORY_MIB_MIN, notes: NOTES.to_owned(), ..new_hardware(admin).await? };
        vary(&mut hardware);
        hardware.tags.insert(cairn_mon_api::vm_schedules::NO_BACKUP.to_owned());
        crate::vm::actions::change::check(&hardware, admin.mon().osd_map().await?.levels.cluster)?;
        let sector = [PROGRAM, &vec![0; 510 - PROGRAM.len()], &[0x55, 0xaa]].concat();
        let mut images = NewImages::new(*admin);
        let stored = images.store(&admin.pool(pool).await?, NAME, 4 << 20, sector).await;
        let disk = images.keep_if(stored).await?;
        hardware.add_disk(Disk::new(disk.clone(), DiskKind::Disk), Bus::Virtio)?;
        let (uuid, spec) = (hardware.uuid, Spec { restart: Restart::Never, ..Spec::default() });
        images
            .hand_over(name, uuid, VmCommand::Create { vm: name.clone(), hardware: Box::new(hardware), spec })
            .await?;
        Found::get(admin.client().await?, &disk).await
    }

    async fn unpin(&self) -> anyhow::Result<()> {
        for (rule, _) in
            self.admin.mon().vms().await?.rules.iter().filter(|(_, it)| it.vms().contains(&self.name))
        {
            ask(self.admin, Command::RemoveRule { rule: *rule }).await?;
        }
        Ok(())
    }

    /// Also removes what a killed check has left.
    async fn remove(&self) -> anyhow::Result<()> {
        let Trial { admin, name } = self;
        let Some(whole) = crate::vm::vm_named(*admin, name).await? else { return Ok(()) };
        anyhow::ensure!(whole.hardware.notes == NOTES, "another VM has the name {name}: rename it");
        ask(admin, Command::Stop { vm: name.clone(), at_once: true }).await?;
        until_it_stops(&admin.session, name, Duration::ZERO).await?;
        self.unpin().await?;
        for reference in whole.hardware.written_images().filter(|image| image.name.starts_with(NAME)) {
            if let Some(disk) = Found::find(admin.client().await?, reference).await? {
                image::remove(&disk.pool, &disk.name, |_, _| {}).await?;
            }
        }
        ask(admin, Command::Remove { vm: name.clone() }).await.map(drop)
    }

    /// Waits for the guest's next write. Returns its count and the accelerator.
    async fn next_write(disk: &Found) -> anyhow::Result<(u32, String)> {
        let (image, since) = (disk.open(OpenMode::ReadOnly).await?, Instant::now());
        let before = Piece::concat(image.read(512, 8).await?);
        while since.elapsed() < WRITE_TIMEOUT {
            let now = Piece::concat(image.read(512, 8).await?);
            if now != before {
                return Ok((
                    u32::from_le_bytes(now[..4].try_into()?),
                    now[4..7].escape_ascii().to_string().to_lowercase(),
                ));
            }
            sleep(Duration::from_millis(100)).await;
        }
        bail!("the guest has not written to its disk for {} s", WRITE_TIMEOUT.as_secs())
    }

    /// Returns the guest's disk, and what it has written first.
    async fn boot(
        &self,
        pool: &str,
        from: &HostName,
        vary: fn(&mut Hardware),
    ) -> anyhow::Result<(Found, (u32, String))> {
        self.remove().await?;
        let (Trial { admin, name }, disk) = (self, self.create(pool, vary).await?);
        let pin = Rule::Nodes {
            vms: [name.clone()].into(),
            nodes: [(from.clone(), 0)].into(),
            is_strict: true,
            has_failback: false,
        };
        ask(admin, Command::AddRule { rule: pin, accepts_moves: false }).await?;
        start(admin, name).await?;
        let written = Trial::next_write(&disk).await?;
        Ok((disk, written))
    }

    async fn run(
        &self,
        pool: &str,
        from: &HostName,
        to: &HostName,
        result: &mut CheckedNode,
    ) -> anyhow::Result<()> {
        let (Trial { admin, name }, (disk, (count, accelerator))) =
            (self, self.boot(pool, from, |_| {}).await?);
        result.accelerator = Some(accelerator);
        if from != to {
            self.unpin().await?;
            let (to, since) = (destination(&admin.session, name, Some(to), from).await?, Instant::now());
            ask(admin, Command::Migrate { vm: name.clone(), to: to.clone() }).await?;
            until_it_has_moved(&admin.session, name, &to).await?;
            result.migration_ms = Some(text::millis(since.elapsed()));
            let after =
                Trial::next_write(&disk).await.with_context(|| format!("after its migration to {to}"))?.0;
            anyhow::ensure!(after > count, "the guest has lost its memory in the migration to {to}");
            result.migrated_to = Some(to.to_string());
        }
        let as_windows = self.boot(pool, from, |hardware| hardware.os = Os::Windows).await;
        as_windows
            .context("with the processor that Windows gets (--cpu-flag of `cairn vm set` removes a flag)")?;
        self.boot(pool, from, |hardware| hardware.cpu = CpuModel::Host).await.context("with --cpu host")?;
        self.unpin().await?;
        if from != to && destination(&admin.session, name, Some(to), from).await.is_err() {
            result.advice.push(format!(
                "a VM with --cpu host cannot migrate live to {to}: keep the default model for such VMs"
            ));
        }
        Ok(())
    }
}

impl CheckedNode {
    fn new(machine: &NodeStatus) -> CheckedNode {
        let features = machine.report.as_ref().map(|it| it.guest_features.clone()).unwrap_or_default();
        let flags = CPU_EXTRAS.iter().filter(|flag| features.contains(&Need::CpuFlag(flag).into()));
        CheckedNode {
            node: machine.name.to_string(),
            problem: machine.report.is_none().then(|| "it has not reported: see `cairn node ls`".to_owned()),
            processor: Processor::among(&features)
                .iter()
                .flat_map(Processor::names)
                .map(Into::into)
                .collect(),
            cpu_flags: flags.map(ToString::to_string).collect(),
            secure_boot_2023: features.contains(&Need::SecureBoot2023.into()),
            ..CheckedNode::default()
        }
    }

    fn describe(&self) -> String {
        let mut lines = vec![format!(
            "{}: {}",
            self.node,
            self.problem.as_ref().map_or("ok".into(), |why| format!("FAILED: {why}"))
        )];
        let how = |it: &String| if it == "kvm" { "with KVM" } else { "emulated, without KVM" };
        lines.extend(self.accelerator.iter().map(|it| format!("a guest boots and writes, {}", how(it))));
        lines.extend(
            self.migrated_to
                .iter()
                .zip(self.migration_ms)
                .map(|(to, ms)| format!("it migrates to {to} in {ms} ms")),
        );
        let ms = |us: u64| us as f64 / 1e3;
        lines.extend(
            self.disks.iter().map(|disk| format!("{} flushes in {:.2} ms", disk.path, ms(disk.flush_us))),
        );
        lines.extend(self.link.iter().map(|CheckedLink { to, round_trip_us, mbit_per_s, mtu, .. }| {
            let mtu = mtu.map(|mtu| format!(", MTU {mtu}")).unwrap_or_default();
            format!(
                "the link to {to}: {mbit_per_s} Mbit/s, {:.2} ms for a round trip{mtu}",
                ms((*round_trip_us).into())
            )
        }));
        if !self.processor.is_empty() {
            lines.push(self.processor.join(", "));
            lines.push(format!("further CPU flags: {}", self.cpu_flags.join(" ")));
            lines.push(format!(
                "Secure Boot certificates of 2023: {}",
                if self.secure_boot_2023 { "yes" } else { "no" }
            ));
        }
        lines.extend(self.advice.iter().map(|advice| format!("change: {advice}")));
        lines.join("\n  ")
    }
}

impl Action for Check {
    const COMMAND: &str = "node check";
    const RIGHT: &str = NODES;
    const IS_LONG: bool = true;
    type Output = Checked;

    async fn run(&self, admin: &Admin) -> Outcome<Self> {
        admin.require(VMS, None)?;
        admin.require(POOLS, Some(&self.pool))?;
        admin.pool(&self.pool).await?;
        admin.require_node().await?;
        let machines = admin.mon().awaited_node_reports().await?;
        let mut nodes: Vec<_> = machines.iter().map(CheckedNode::new).collect();
        let has_qemu =
            |at: &usize| machines[*at].report.as_ref().is_none_or(|report| report.best_cpu.is_some());
        let (hosts, others): (Vec<_>, Vec<_>) = (0..machines.len()).partition(has_qemu);
        for at in others {
            nodes[at].advice.push("it runs no VMs: install qemu-system-x86 if it should".to_owned());
        }
        let trial = Trial { admin, name: NAME.parse()? };
        let tried = admin.interruptible(async {
            Box::pin(equipment::measure(admin, &machines, &mut nodes)).await?;
            for (&at, &next) in hosts.iter().zip(hosts.iter().cycle().skip(1)) {
                let result = &mut nodes[at];
                if let Err(error) =
                    Box::pin(trial.run(&self.pool, &machines[at].name, &machines[next].name, result)).await
                {
                    result.problem.get_or_insert(sentence(&error));
                }
            }
            anyhow::Ok(())
        });
        tried.await.and(trial.remove().await)?;
        done(nodes.iter().map(CheckedNode::describe).collect::<Vec<_>>().join("\n"), Checked { nodes })
    }
}
