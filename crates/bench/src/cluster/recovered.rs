//! `cairn bench recovered`: the progress of recovery, far more often than OSDs report it to the mgr.

use super::machines::Machines;
use cairn_client::{Client, ClientOptions};
use cairn_command::session::block_on;
use std::io::Write;
use std::time::Duration;

/// Time between two queries of the OSDs.
const INTERVAL: Duration = Duration::from_millis(25);

/// Prints a line of JSON with the counters of all OSDs that are up, and another whenever they change. Ends only with
/// an error, such as the end of an OSD.
pub fn print_recovered(options: &ClientOptions) -> anyhow::Result<()> {
    block_on(async {
        let map = Client::connect(options).await?.refresh().await?;
        let osds: Vec<_> = map.osds.keys().copied().filter(|osd| map.is_up(*osd)).collect();
        let mut machines = Machines::connect(options, &osds).await?;
        let mut printed = serde_json::Value::Null;
        loop {
            let usage = machines.usage().await?;
            let line =
                serde_json::json!({ "objects": usage.recovered_objects, "bytes": usage.recovered_bytes });
            if line != printed {
                writeln!(std::io::stdout(), "{line}")?;
                printed = line;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    })
}
