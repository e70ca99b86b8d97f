//! Finds what this machine has of the things that VMs need.

use super::devices::Devices;
use crate::program::{ProgramError, find, output};
use crate::qemu::command::{Accelerator, PROGRAM, has_uefi, has_uefi_files, uefi_files};
use crate::qemu::fence::Fence;
use cairn_ha::{Feature, Processor};
use cairn_mon_api::hardware::{CPU_EXTRAS, CpuModel, MachineType, Need};
use serde_json::Value;
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The model `max` has all that the accelerator can give a guest, which is less than `/proc/cpuinfo` lists.
const QUESTIONS: &str = r#"{"execute":"qmp_capabilities"}
{"execute":"query-machines","id":"machines"}
{"execute":"query-cpu-model-expansion","arguments":{"type":"static","model":{"name":"max"}},"id":"cpu"}
{"execute":"quit"}
"#;
/// Changes with each package, such as one of QEMU's libraries.
const PACKAGES: &str = "/var/lib/dpkg/status";
/// Pause before a QEMU that has failed is asked again.
const RETRY: Duration = Duration::from_secs(10);

/// What QEMU's answers depend on: the accelerator, and inode and change time of files.
type Stamp = (Accelerator, [Option<(u64, i64, i64)>; 2]);

/// Asks QEMU what it can do, and remembers the answers.
#[derive(Debug, Default)]
pub struct Probe {
    stamp: Option<Stamp>,
    of_qemu: BTreeSet<Feature>,
    failed_at: Option<Instant>,
    fence: Fence,
}

impl Probe {
    /// The highest level of processors that this machine gives guests; `None` if it can run none.
    pub async fn best_cpu(&mut self) -> Option<CpuModel> {
        best_of(self.ask_qemu().await?)
    }

    /// What its processor and its firmware give guests.
    pub async fn guest_features(&mut self) -> BTreeSet<Feature> {
        let flags = CPU_EXTRAS.iter().map(|flag| Need::CpuFlag(flag));
        let wanted: BTreeSet<Feature> = flags.chain([Need::SecureBoot2023]).map(Feature::from).collect();
        let all = self.ask_qemu().await.into_iter().flatten();
        all.filter(|it| wanted.contains(it) || Processor::is_named_by(it)).cloned().collect()
    }

    /// Runs QEMU only if it may have changed.
    async fn ask_qemu(&mut self) -> Option<&BTreeSet<Feature>> {
        let qemu = find(PROGRAM)?;
        let accelerator = Accelerator::select();
        let stamp = |file: PathBuf| file.metadata().ok().map(|it| (it.ino(), it.ctime(), it.ctime_nsec()));
        let stamp = (accelerator, [qemu, PACKAGES.into()].map(stamp));
        let has_changed = self.stamp.replace(stamp) != Some(stamp);
        if has_changed || self.failed_at.is_some_and(|at| at.elapsed() >= RETRY) {
            let offered = ask_as_for_new_vm().await;
            if has_changed && let Err(error) = &offered {
                tracing::error!("this machine cannot start VMs: {error}");
            }
            self.of_qemu = offered.unwrap_or_default();
            self.failed_at = self.of_qemu.is_empty().then(Instant::now);
            let variables = std::fs::read(uefi_files(true)[1]).unwrap_or_default();
            self.of_qemu.extend(trusts_2023(&variables).then(|| Need::SecureBoot2023.into()));
        }
        Some(&self.of_qemu)
    }

    pub(crate) async fn features(&mut self) -> BTreeSet<Feature> {
        if self.ask_qemu().await.is_none() {
            return BTreeSet::new();
        }
        let others = [
            has_uefi().then_some(Need::Uefi),
            has_uefi_files(true).then_some(Need::SecureBoot),
            find(crate::tpm::PROGRAM).map(|_| Need::Tpm),
            find("nft").map(|_| Need::Nft),
            find("ip").map(|_| Need::Ip),
            (self.fence.count_rules().is_ok() && Path::new("/dev/net/tun").exists()).then_some(Need::Taps),
        ];
        let devices = Devices::default();
        let vlans =
            devices.bridges().into_iter().filter(|bridge| devices.filters_vlans(bridge)).map(Need::Vlans);
        others
            .into_iter()
            .flatten()
            .chain(vlans)
            .map(Feature::from)
            .chain(self.of_qemu.iter().cloned())
            .collect()
    }
}

/// What QEMU offers a VM of a machine type. That matters: older types keep flags that QEMU has withdrawn since.
pub(super) async fn ask(machine: Option<&MachineType>) -> Result<BTreeSet<Feature>, ProgramError> {
    let machine = machine.map_or_else(|| "none".to_owned(), ToString::to_string);
    let line = format!(
        "-machine {machine},accel={} -S -m 2 -nodefaults -no-user-config -display none -qmp stdio",
        Accelerator::select().name()
    );
    Ok(features(
        &output(PROGRAM, "qemu-system-x86", &Vec::from_iter(line.split(' ')), QUESTIONS.to_owned()).await?,
    ))
}

/// The same for the type of new VMs, or for none if this QEMU lacks that.
pub(super) async fn ask_as_for_new_vm() -> Result<BTreeSet<Feature>, ProgramError> {
    match ask(Some(&MachineType::default())).await {
        Err(ProgramError::Failed { .. }) => ask(None).await,
        offered => offered,
    }
}

/// Whether UEFI variables have the certificates with which Microsoft signs Windows and other boot loaders since 2023.
fn trusts_2023(variables: &[u8]) -> bool {
    let text = String::from_utf8_lossy(variables);
    ["Windows UEFI CA 2023", "Microsoft UEFI CA 2023"].iter().all(|subject| text.contains(subject))
}

fn best_of(features: &BTreeSet<Feature>) -> Option<CpuModel> {
    let is_offered =
        |model: &CpuModel| model.flags().all(|flag| features.contains(&Need::CpuFlag(flag).into()));
    [CpuModel::V4, CpuModel::V3, CpuModel::Common].into_iter().find(is_offered)
}

/// Reads the answers to [`QUESTIONS`].
pub fn features(answers: &str) -> BTreeSet<Feature> {
    let mut found = BTreeSet::new();
    for answer in answers.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()) {
        let returned = &answer["return"];
        if answer["id"] == "machines" {
            let types =
                returned.as_array().into_iter().flatten().filter_map(|it| it["name"].as_str()?.parse().ok());
            found.extend(types.map(Need::Machine).chain([Need::Qemu]).map(Feature::from));
        } else if answer["id"] == "cpu" {
            let props = &returned["model"]["props"];
            found.extend(super::processor::of_expansion(props).iter().flat_map(Processor::features));
            let flags =
                CpuModel::V4.flags().chain(CPU_EXTRAS.iter().copied()).filter(|flag| props[flag] == true);
            found.extend(flags.map(Need::CpuFlag).map(Feature::from));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_mon_api::Hardware;

    #[test]
    fn qemu_knows_each_extra_flag_and_names_its_processor() {
        let answers = include_str!("../../tests/data/qemu-7.2.jsonl");
        assert_eq!(CPU_EXTRAS.iter().find(|flag| !answers.contains(&format!("\"{flag}\": "))), None);
        let offered = features(answers);
        assert_eq!(
            ["smep", "spec-ctrl"].map(|flag| offered.contains(&Need::CpuFlag(flag).into())),
            [true, false]
        );
        assert_eq!(Processor::among(&offered).unwrap().names()[0].as_str(), "CPU vendor AuthenticAMD");
    }

    #[test]
    fn secure_boot_needs_both_new_certificates() {
        assert!(trusts_2023(b"\x13\x14Windows UEFI CA 20230\x82\x13\x16Microsoft UEFI CA 20230"));
        assert!(!trusts_2023(b"Windows UEFI CA 2023 Microsoft Corporation UEFI CA 2011"));
    }

    #[test]
    fn an_emulator_of_debian_12_lacks_avx512_and_later_machine_types() {
        let offered = features(include_str!("../../tests/data/qemu-7.2.jsonl"));
        let missing = |cpu, machine: &str| -> Vec<String> {
            let hardware = Hardware { cpu, machine: machine.parse().unwrap(), ..Hardware::new(1) };
            hardware.needs().difference(&offered).map(ToString::to_string).collect()
        };
        assert!(
            missing(CpuModel::Common, "pc-q35-7.2").is_empty()
                && missing(CpuModel::V3, "pc-q35-6.0").is_empty()
        );
        assert_eq!(missing(CpuModel::Host, "pc-q35-8.0"), ["QEMU machine type pc-q35-8.0"]);
        assert_eq!(
            missing(CpuModel::V4, "pc-q35-7.2"),
            ["bw", "cd", "dq", "f", "vl"].map(|it| format!("CPU flag avx512{it}"))
        );
        assert!(features("").is_empty());
        assert_eq!((best_of(&offered), best_of(&features(""))), (Some(CpuModel::V3), None));
    }
}
