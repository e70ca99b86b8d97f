//! Internal to cairn's daemons and commands; not a library for other programs.
//!
//! Users' files: disk images in other formats, archives, downloads and texts.

mod archive;
pub mod bundle;
mod channel;
mod container;
pub mod cpio;
mod data;
mod decompress;
pub mod efi;
mod file;
mod foreign;
mod format;
#[doc(hidden)]
pub mod fuzzing;
mod import;
pub mod kernel;
mod lzop;
mod mark;
pub mod new_file;
mod origin;
mod output;
mod qcow2;
mod qemu_img;
mod rootfs;
mod sparse;
mod spool;
pub mod text;
mod unpack;
pub mod vm;
mod vmdk;
mod writers;

pub use foreign::nbd_unix_uri;
pub use import::Import;
pub use origin::{Origin, is_standard};
pub use output::Output;
pub use unpack::Treatment;

/// Receives progress: a step such as `importing`, the bytes done, and the bytes in all (0 if unknown).
pub type OnProgress<'a> = &'a (dyn Fn(&'static str, u64, u64) + Send + Sync);

#[cfg(test)]
#[expect(dead_code, reason = "the compiler makes this check")]
fn futures_are_send(
    origin: &Origin,
    image: &cairn_client::image::Image<cairn_client::Pool>,
    output: Output,
    on_progress: OnProgress<'_>,
) {
    let _: &dyn Send = &async {
        Import::open(origin, "", None, Treatment::Detect, on_progress)
            .await?
            .copy_to(image, on_progress)
            .await?;
        vm::Source::open(origin)
            .await?
            .prepare(on_progress)
            .await?
            .copy_to(&[("", image)], on_progress)
            .await?;
        output.fill(image, on_progress).await
    };
}
