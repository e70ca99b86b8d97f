//! `cairn crush decompile`.

use super::load;
use crate::cmd::new_file;
use anyhow::Context;
use cairn_crush::text;
use std::path::PathBuf;

/// Print a binary map as text, byte for byte as `crushtool -d` does. Weights have three decimals, so the text
/// may compile to slightly different weights. A warning on stderr says so; --exact avoids it.
#[derive(clap::Args)]
pub struct Args {
    /// Binary map, from `ceph osd getcrushmap` or a compiler; - is the standard input
    #[arg(value_name = "FILE")]
    map: PathBuf,
    /// File for the text [default: stdout]
    #[arg(short, long, value_name = "MAP.txt")]
    output: Option<PathBuf>,
    /// Print all decimals of the weights, and fail unless the text compiles to the same map
    #[arg(long)]
    exact: bool,
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    let map = load::load_binary(&args.map)?;
    let context = || format!("cannot decompile {}", args.map.display());
    let source = if args.exact {
        text::decompile_exact(&map).with_context(context)?
    } else {
        text::decompile(&map).with_context(context)?
    };
    if !args.exact && text::compile(&source).as_ref() != Ok(&map) {
        eprintln!(
            "cairn: this text compiles to a different map, because weights are cut to three decimals; use --exact"
        );
    }
    match &args.output {
        Some(path) => new_file::write(path, |out| out.write_all(source.as_bytes())),
        None => super::print(&source),
    }
}
