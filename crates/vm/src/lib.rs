//! Internal to cairn's daemons and commands; not a library for other programs.
//!
//! VMs on one machine.
//!
//! Each VM has a process, `cairn vm run`, which serves its disks, is the parent of QEMU and runs its guard
//! (`cairn_ha::guard`). `docs/internals/ha.md` says what follows when one of them fails.
//!
//! | what | module |
//! |---|---|
//! | the node agent starts and finds these processes, and passes on what the monitors decided | [`control`] |
//! | the node agent finds what the machine offers, and repairs its network | [`host`] |
//! | the process itself | [`process`] |
//! | its disks | `disks` |
//! | its TPM | `tpm` |
//! | a running guest's way to another machine | [`migration`] |
//! | QEMU's command line, control socket and network | [`qemu`] |
//! | the guest agent, the guest's load, the start of a container | [`guest`] |
//! | what a guest may send and receive on a bridge | `firewall` |
//! | what a guest behind NAT may reach | `nat` |
//! | tables of nftables that end with the process | [`nftables`] |
//! | the serial console | [`console`] |
//! | the files of one run of a VM | [`run_dir`] |
//! | the disk for cloud-init | [`cloud_init`] |

pub mod cloud_init;
pub mod console;
pub mod control;
mod disks;
mod error;
mod firewall;
#[doc(hidden)]
pub mod fuzzing;
pub mod guest;
pub mod host;
mod lines;
pub mod migration;
mod nat;
pub mod nftables;
pub mod process;
pub mod program;
pub mod qemu;
mod register;
pub mod run_dir;
mod tpm;

pub use disks::unusable_images;
pub use error::StartError;
pub use guest::seed::user_data;
pub use host::probe::Probe;
pub use tpm::state::encode as encode_tpm_state;
