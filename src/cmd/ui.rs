//! `cairn ui`: shows the cluster in a browser.

use super::daemon::stopping;
use super::pool_client::options;
use super::session::block_on;
use super::{Context, Format, print, print_json};
use anyhow::Context as _;
use cairn_api::Identity;
use cairn_api::ui::{AccessKey, behind};
use cairn_mgr::http::{Security, serve};
use hyper_util::service::TowerToHyperService;
use serde_json::json;
use std::net::Ipv4Addr;
use tokio::net::TcpListener;

/// Port if --port is not given and it is free.
const PORT: u16 = 7180;

/// Serve the web UI on this machine
///
/// Prints a link that opens a page on this machine, until Ctrl-C. The page shows what needs attention, which machine may be
/// switched off now, and what `cairn status`, `cairn node ls` and others print.
#[derive(clap::Args)]
pub struct Args {
    /// Port on 127.0.0.1 [default: 7180, or another one if that is in use]
    #[arg(long)]
    port: Option<u16>,
}

/// Serves the page until this process is asked to stop.
pub fn run(context: &Context, args: &Args) -> anyhow::Result<()> {
    block_on(async {
        let stop = stopping::asked_to()?;
        let session = context.session().await?;
        // Fails now, and not in the browser, if the cluster does not answer.
        let fsid = session.mon.mon_map().await?.fsid;
        let listener = bind(args.port).await?;
        let port = listener.local_addr()?.port();
        let access_key = AccessKey::new(&fsid.to_string(), std::array::from_fn(|_| cairn_net::random_u64()));
        let url = format!("http://127.0.0.1:{port}{}", access_key.link());
        match context.format {
            Format::Json => print_json(&json!({"url": url}))?,
            Format::Text => print(&format!(
                "Open {url}\nFrom another computer, first: ssh -L {port}:127.0.0.1:{port} HOST. Ctrl-C stops the web UI.\n"
            ))?,
        }
        // Who has the link may do what the certificate of this command may.
        let owner = Identity::admin(session.name.to_string());
        let conf = super::session::conf(context)?.path;
        let site = behind(access_key, owner, cairn_api::router(&session.mon, options(context)?, None, conf));
        tokio::select! {
            () = serve(listener, Security::None, TowerToHyperService::new(site)) => {}
            () = stop => {}
        }
        Ok(())
    })
}

async fn bind(port: Option<u16>) -> anyhow::Result<TcpListener> {
    let at = async |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
    match port {
        Some(port) => at(port).await.with_context(|| format!("cannot listen on 127.0.0.1:{port}")),
        None => match at(PORT).await {
            Ok(listener) => Ok(listener),
            Err(_) => at(0).await.context("cannot listen on 127.0.0.1"),
        },
    }
}
