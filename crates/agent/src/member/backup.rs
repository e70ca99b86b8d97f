//! A copy of what only the monitors have, for `cairn mon rebuild`.

use cairn_admin::session::Session;
use cairn_conf::Layout;
use cairn_files::new_file::{Existing, NewFile};
use cairn_mon_api::{Query, Reading};
use std::fs::Permissions;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;
use tokio::time::sleep;

/// Time between two looks. What changed after the last one is lost with the monitors.
const INTERVAL: Duration = Duration::from_secs(5);

/// Keeps the copy up to date.
pub async fn keep(session: Session, layout: Layout) {
    loop {
        if let Err(error) = update(&session, &layout).await {
            tracing::info!("the copy of the monitors' data is not updated: {error:#}");
        }
        sleep(INTERVAL).await;
    }
}

async fn update(session: &Session, layout: &Layout) -> anyhow::Result<()> {
    let Reading::Backup(backup) = session.mon.read(Query::Backup).await? else { return Ok(()) };
    let path = layout.mon_backup();
    // It has the monitors' secrets, and a copy elsewhere keeps its mode.
    let private = Permissions::from_mode(0o600);
    let is_private = path.metadata().is_ok_and(|file| file.permissions().mode() & 0o077 == 0);
    if is_private && std::fs::read(&path).is_ok_and(|known| known == backup) {
        return Ok(());
    }
    let file = NewFile::create(&path)?;
    file.file().set_permissions(private)?;
    file.file().write_all(&backup)?;
    file.publish(Existing::Replace)
}
