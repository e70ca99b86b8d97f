//! What the commands print with `--format json`, and the API answers. Both use these types.

pub mod activity;
pub mod backups;
pub mod balancer;
pub mod ceph;
pub mod clients;
pub mod crush;
pub mod disks;
pub mod firewall;
pub mod guests;
pub mod history;
pub mod images;
pub mod interfaces;
pub mod iscsi;
pub mod load;
pub mod machines;
pub mod operations;
pub mod osds;
pub mod pools;
pub mod rules;
pub mod space;
pub mod stop;
pub mod tasks;
pub mod users;
pub mod vm_detail;
pub mod vm_snapshots;
pub mod vms;
