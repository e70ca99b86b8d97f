//! `cairn upgrade --from-dir DIR`: converts a stopped cluster of release 8da68bb.
//!
//! | step | module |
//! |---|---|
//! | read and verify all data, and plan the new cluster | `survey` |
//! | create and start it beside the old one | `build` |
//! | write objects and images through the client | `copy` |
//! | swap the directories | `work_dir` |

mod build;
mod copy;
mod survey;
mod work_dir;

use crate::detect::{self, Places};
use anyhow::{Context as _, bail};
use cairn_command::session::block_on;
use cairn_command::text;
use cairn_command::text::counted;
use cairn_conf::{Layout, running};
use cairn_machine::{dir_option, start_command};
use cairn_node::{all_running, node_pid_file, up_pid_file};
use serde_json::json;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use survey::{Old, Survey};
use work_dir::WorkDir;

/// Converts the cluster in `dir`. Without `yes` it changes nothing, and fails with what it would do.
/// Returns the result as a sentence and as a document.
pub fn run(dir: &Path, yes: bool) -> anyhow::Result<(String, serde_json::Value)> {
    let places = Places::of(dir)?;
    let (layout, name, kept) = (Layout::new(&places.dir), dir.display(), places.kept.display());
    let say = |done: String, survey: Option<&Survey>| {
        let start = start_command(&Layout::new(dir));
        let line = format!("{done} Start it with `{start}`. The old cluster is unchanged in {kept}.");
        let copied = survey.map(|survey| {
            let (pools, images) = (survey.pools.len(), survey.images());
            json!({"pools": pools, "images": images, "objects": survey.objects, "bytes": survey.bytes()})
        });
        Ok((line, json!({"dir": places.dir, "old_dir": places.kept, "copied": copied})))
    };
    if places.is_half_swapped() {
        if !yes {
            bail!("the conversion of {name} was interrupted; complete it with `{}`", detect::command(dir));
        }
        WorkDir::lock(&places)?.move_in()?;
        return say(format!("Completed the conversion of {name}."), None);
    }
    if !layout.exists() {
        bail!("{name} has no cluster; name the directory that `cairn up` created, which has cairn.toml");
    }
    if !detect::is_legacy(&layout) {
        if !detect::is_legacy(&Layout::new(&places.kept)) {
            let start = start_command(&Layout::new(dir));
            bail!(
                "{name} is not a cluster of release 8da68bb, so there is nothing to convert; start it with `{start}`"
            );
        }
        if yes {
            // An interruption after the swap leaves it empty.
            _ = std::fs::remove_dir(&places.work);
        }
        return say(format!("{name} is already converted."), None);
    }
    check_stopped(&layout, dir)?;
    check_movable(&places)?;

    let work = yes.then(|| WorkDir::lock(&places)).transpose()?;
    let old = Old::open(&layout)?;
    let survey = Survey::of(&old)?;
    let contents = format!(
        "{}, {} and {} ({})",
        counted(survey.pools.len() as u64, "pool"),
        counted(survey.images() as u64, "image"),
        counted(survey.objects, "other object"),
        text::size(survey.bytes())
    );
    let Some(work) = work else {
        let notes: String = survey.notes.iter().map(|note| format!(". Warning: {note}")).collect();
        bail!(
            "nothing was changed; `{}` would copy {contents} into a new cluster, which needs {} of free space, and keep \
             the old one in {kept}{notes}",
            detect::command(dir),
            text::size(survey.needed_bytes)
        );
    };
    work.clear()?;
    check_space(&places.work, survey.needed_bytes)?;
    for note in &survey.notes {
        eprintln!("Warning: {note}.");
    }
    let new = work.new_attempt();
    block_on(build::build(&new, &old, &survey)).map_err(|error| {
        anyhow::anyhow!(
            "cannot convert {name}, which is unchanged: {}; see the logs in {}, then run this command again",
            cairn_command::error::sentence(&error),
            new.log_dir().display()
        )
    })?;
    work.swap(&new)?;
    say(format!("Converted {name}: {contents}."), Some(&survey))
}

fn check_stopped(layout: &Layout, dir: &Path) -> anyhow::Result<()> {
    let is_watched = running(&up_pid_file(layout))?.or(running(&node_pid_file(layout))?).is_some();
    if is_watched || !all_running(layout)?.is_empty() {
        bail!("the cluster in {} is running; stop it with `cairn down{}`", dir.display(), dir_option(dir));
    }
    Ok(())
}

/// Checks before the copy that the directory can be renamed after it.
fn check_movable(places: &Places) -> anyhow::Result<()> {
    let (dir, kept) = (places.dir.display(), places.kept.display());
    if places.kept.symlink_metadata().is_ok() {
        bail!("cannot keep the old cluster in {kept}, which exists; move that away");
    }
    let device =
        |path: &Path| path.metadata().map(|found| found.dev()).with_context(|| format!("cannot read {dir}"));
    if device(&places.dir)? != device(&places.dir.join(".."))? {
        bail!(
            "cannot rename {dir}, which is a mount point; move its files into a subdirectory and convert that"
        );
    }
    Ok(())
}

fn check_space(work: &Path, needed_bytes: u64) -> anyhow::Result<()> {
    let parent = work.parent().unwrap_or(work).display();
    let found =
        rustix::fs::statvfs(work).with_context(|| format!("cannot get the free space of {parent}"))?;
    let free_bytes = found.f_bavail.saturating_mul(found.f_frsize);
    if free_bytes < needed_bytes {
        bail!(
            "the new cluster needs {} in {parent}, but only {} are free; make room, or move the cluster to a larger \
             file system",
            text::size(needed_bytes),
            text::size(free_bytes)
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_little_space_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        check_space(dir.path(), 1).unwrap();
        let said = check_space(dir.path(), 1 << 60).unwrap_err().to_string();
        assert!(said.contains("are free; make room"), "{said}");
    }
}
