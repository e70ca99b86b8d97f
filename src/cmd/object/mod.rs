//! `cairn object`: manages plain objects.

use super::new_file;
use super::output::{columns, one_line};
use super::pool_client::pool;
use super::session::block_on;
use super::{Context, Format, is_standard, print, print_json, print_line, table};
use crate::cmd::text::bytes;
use anyhow::Context as _;
use cairn_admin::dependants::{check_object, is_reserved};
use cairn_client::{Pool, objects};
use cairn_types::ShellWord;
use serde_json::json;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::process::ExitCode;

/// Subcommands of `cairn object`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// Store a file or the standard input as an object, replacing an existing one
    Put(Forced<Move>),
    /// Copy an object to a file or the standard output
    Get(Move),
    /// Show size and modification time of an object
    Stat(Named),
    /// List the objects of a pool
    Ls(Ls),
    /// Remove an object
    Rm(Forced<Named>),
}

/// An object.
#[derive(clap::Args)]
pub struct Named {
    /// Name of the pool
    pool: String,
    /// Name of the object
    name: String,
}

/// An object and a file.
#[derive(clap::Args)]
pub struct Move {
    #[command(flatten)]
    object: Named,
    /// File; - is the standard input or output
    #[arg(default_value = "-")]
    file: PathBuf,
}

/// The arguments of a change.
#[derive(clap::Args)]
pub struct Forced<T: clap::Args> {
    #[command(flatten)]
    what: T,
    /// Change it even if it is a part of an image
    #[arg(long)]
    force: bool,
}

/// A pool.
#[derive(clap::Args)]
pub struct Ls {
    /// Name of the pool
    pool: String,
}

/// Runs a subcommand of `cairn object`.
pub fn run(context: &Context, command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Put(args) => put(context, &args.what, args.force)?,
        Command::Get(args) => get(context, &args)?,
        Command::Stat(args) => stat(context, &args)?,
        Command::Ls(args) => ls(context, &args)?,
        Command::Rm(args) => rm(context, &args.what, args.force)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Changes an object. A part of an image takes `force`, and gets an audit entry.
fn change(
    context: &Context,
    words: &str,
    Named { pool: pool_name, name }: &Named,
    force: bool,
    work: impl AsyncFnOnce(&Pool) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    block_on(async {
        let pool = pool(context, pool_name).await?;
        if !force {
            check_object(&pool, name).await?;
        }
        if !is_reserved(name) {
            return work(&pool).await;
        }
        let arguments = format!("{} {} --force", ShellWord(pool_name), ShellWord(name));
        context.admin(None).await?.audited(words, &arguments, work(&pool)).await
    })
}

fn put(context: &Context, args: &Move, force: bool) -> anyhow::Result<()> {
    let (Named { pool: pool_name, name }, file) = (&args.object, &args.file);
    let mut data = Vec::new();
    // Reading one byte more than the largest object shows whether the data fits.
    let most = cairn_wire::op::OBJECT_LEN_MAX + 1;
    if is_standard(file) {
        io::stdin().lock().take(most).read_to_end(&mut data).context("cannot read the standard input")?
    } else {
        let opened = File::open(file).and_then(|file| file.take(most).read_to_end(&mut data));
        opened.with_context(|| format!("cannot read {}", file.display()))?
    };
    let len = data.len();
    change(context, "object put", &args.object, force, async |pool| {
        Ok(objects::put(pool, name, data.into()).await?)
    })?;
    let line = format!("Stored object '{name}' ({}).", bytes(len as u64));
    print_line(context.format, &line, &json!({"pool": pool_name, "name": name, "size": len}))
}

fn get(context: &Context, args: &Move) -> anyhow::Result<()> {
    let (Named { pool: pool_name, name }, file) = (&args.object, &args.file);
    let pieces = block_on(async { Ok(objects::get(&pool(context, pool_name).await?, name).await?) })?;
    let write = |out: &mut dyn Write| {
        pieces.iter().try_for_each(|piece| out.write_all(piece))?;
        out.flush()
    };
    if is_standard(file) {
        return Ok(write(&mut io::stdout().lock())?);
    }
    new_file::write(file, write)?;
    let len: usize = pieces.iter().map(|piece| piece.len()).sum();
    let line = format!("Copied object '{name}' to {} ({}).", file.display(), bytes(len as u64));
    print_line(context.format, &line, &json!({"pool": pool_name, "name": name, "size": len}))
}

fn stat(context: &Context, args: &Named) -> anyhow::Result<()> {
    let stat = block_on(async { Ok(objects::stat(&pool(context, &args.pool).await?, &args.name).await?) })?;
    match context.format {
        Format::Json => print_json(&json!({
            "pool": args.pool,
            "name": args.name,
            "size": stat.size,
            "mtime_ms": stat.mtime,
            "version": stat.user_version,
        })),
        Format::Text => print(&table(&[
            ("object", format!("{}/{}", args.pool, args.name)),
            ("size", format!("{} ({} bytes)", bytes(stat.size), stat.size)),
            ("changed", stat.mtime.to_string()),
            ("version", stat.user_version.to_string()),
        ])),
    }
}

fn ls(context: &Context, args: &Ls) -> anyhow::Result<()> {
    let mut names = Vec::new();
    block_on(async {
        let pool = pool(context, &args.pool).await?;
        Ok(objects::ls(&pool, |object| {
            names.push((object.namespace, object.name));
            true
        })
        .await?)
    })?;
    names.sort();
    if context.format == Format::Json {
        let list: Vec<_> =
            names.iter().map(|(namespace, name)| json!({"namespace": namespace, "name": name})).collect();
        return print_json(&list);
    }
    if names.iter().any(|(namespace, _)| !namespace.is_empty()) {
        print(&columns(["NAME", "NAMESPACE"], names.into_iter().map(|(namespace, name)| [name, namespace])))
    } else {
        print(&names.iter().map(|(_, name)| format!("{}\n", one_line(name))).collect::<String>())
    }
}

fn rm(context: &Context, args: &Named, force: bool) -> anyhow::Result<()> {
    change(context, "object rm", args, force, async |pool| Ok(objects::rm(pool, &args.name).await?))?;
    let line = format!("Removed object '{}'.", args.name);
    print_line(context.format, &line, &json!({"pool": args.pool, "removed": args.name}))
}
