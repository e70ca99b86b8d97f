//! Runs a mgr.

use cairn_conf::{DaemonConf, Layout, MgrConf};
use cairn_ha::Incarnation;
use cairn_mgr::daemon::{self, MgrError, MgrOptions};
use cairn_mgr::{ImageCall, Sockets};
use cairn_net::Identity;
use cairn_osd::message::Report;
use cairn_vm::console;
use cairn_vm::run_dir::RunDir;
use std::future::Future;

/// Runs a mgr until `stop` completes.
pub async fn run(
    conf: &DaemonConf,
    own: &MgrConf,
    identity: Identity,
    calls: tokio::sync::mpsc::Sender<ImageCall>,
    stop: impl Future<Output = ()>,
) -> Result<(), MgrError> {
    let options = MgrOptions {
        identity,
        listen: conf.at(conf.listen),
        prometheus_listen: Some(conf.at(own.metrics_listen).sockets().first),
        monitors: super::monitors(conf),
        read_report: |frame| frame.message::<Report>().map(|report| report.0),
        figures: Some(conf.path.with_file_name("figures")),
        consoles: conf.path.ancestors().nth(2).map(|dir| Sockets {
            dir: dir.to_owned(),
            serve_host: cairn_agent::host::start,
            find: |dir, request| {
                let layout = Layout::new(dir);
                let within =
                    |node: &Layout| RunDir::new(&RunDir::parent(node), Incarnation(request.incarnation));
                let local = layout.local_nodes().iter().map(within).find(|run| run.path().exists());
                let run = local.unwrap_or_else(|| within(&layout));
                console::socket(&run, request.kind)
            },
        }),
    };
    daemon::run_with_images(options, calls, stop).await
}
