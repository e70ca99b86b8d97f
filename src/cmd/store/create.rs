//! `cairn store create`.

use super::{Format, print, print_json, table, text};
use cairn_machine::device::{make, random_uuid};
use cairn_store::CreateOptions;
use cairn_store::limits::BLOCK_BYTES;
use cairn_types::Fsid;
use std::path::PathBuf;

/// Create an empty store on a file or block device
///
/// With --size, creates a sparse file. Only the log, at most 1/16 of the size and 1 GiB, takes disk space
/// at once. A block device or an existing file is used with its size. It must not hold a store or other data.
#[derive(clap::Args)]
pub struct Args {
    /// File or block device
    device: PathBuf,
    /// Size of the file to create, such as 10GiB or 512MiB
    #[arg(long, value_name = "SIZE", value_parser = text::parse_size)]
    size: Option<u64>,
    /// Id of the OSD [default: assigned later]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(0..))]
    osd: Option<i32>,
    /// UUID of the cluster [default: assigned later]
    #[arg(long, value_name = "UUID", value_parser = text::parse_fsid)]
    fsid: Option<Fsid>,
    /// Size of the log, rounded up to a power of two, 128KiB to 4GiB [default: by the size of the device, at
    /// most 1GiB]
    #[arg(long, value_name = "SIZE", value_parser = text::parse_size)]
    log_size: Option<u64>,
    /// Size of the metadata index [default: 1/32 of the device, at least 4MiB]
    #[arg(long, value_name = "SIZE", value_parser = text::parse_size)]
    index_size: Option<u64>,
    /// Overwrite existing data; a file is resized to --size
    #[arg(long)]
    force: bool,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
}

/// Creates a store and prints its parameters.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let options = CreateOptions {
        cluster: args.fsid.map_or([0; 16], |fsid| fsid.0),
        osd: args.osd.unwrap_or(-1),
        store: random_uuid(),
        log_bytes: args.log_size,
        index_bytes: args.index_size,
        force: args.force,
        has_flash_log: false,
    };
    let superblock = make(&args.device, args.size, &options)?;
    let store = Fsid(superblock.store).to_string();
    let data_bytes = superblock.data_blocks * BLOCK_BYTES;
    match args.format {
        Format::Json => print_json(&serde_json::json!({
            "device": args.device.display().to_string(),
            "store": store,
            "osd": args.osd,
            "fsid": args.fsid.map(|fsid| fsid.to_string()),
            "device_bytes": superblock.device_bytes,
            "log_bytes": superblock.log_bytes,
            "index_bytes": superblock.index_bytes,
            "data_bytes": data_bytes,
        })),
        Format::Text => print(&table(&[
            ("device", args.device.display().to_string()),
            ("store", store),
            ("osd", text::osd(superblock.osd)),
            ("cluster", text::cluster(args.fsid)),
            ("size", text::size(superblock.device_bytes)),
            ("log", text::size(superblock.log_bytes)),
            ("index", text::size(superblock.index_bytes)),
            ("data", text::size(data_bytes)),
        ])),
    }
}
