//! A copy of what only the monitors have, for `cairn mon rebuild`.

use cairn_admin::session::Session;
use cairn_conf::Layout;
use cairn_files::new_file::{Existing, NewFile};
use cairn_mon_api::{Query, Reading};
use std::io::Write;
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
    if std::fs::read(&path).is_ok_and(|known| known == backup) {
        return Ok(());
    }
    let file = NewFile::create(&path)?;
    file.file().write_all(&backup)?;
    file.publish(Existing::Replace)
}
