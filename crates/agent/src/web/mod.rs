//! The page and the API for people who sign in, at `https://MACHINE:7180`. The process of each mgr serves them, also
//! while it is a standby.
//!
//! It runs beside the mgr, on a thread of its own and with the certificate of the machine's client. So it cannot delay
//! the mgr, and `cairn_api` is what checks the rights of people.
//!
//! The port is closed until there is a user or a token.

mod certificate;

use anyhow::Context as _;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::header::LOCATION;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use cairn_admin::actions::user::WEB_PORT;
use cairn_admin::passwords::random_ticket_key;
use cairn_admin::session::options_of;
use cairn_admin::session::{Session, block_on};
use cairn_api::accounts::Accounts;
use cairn_api::ui;
use cairn_conf::{DaemonConf, Layout, MgrConf};
use cairn_mgr::http::{Security, serve};
use cairn_mon_api::Request as Change;
use cairn_mon_api::users::UserCommand;
use cairn_mon_client::{CallError, MonClient};
use hyper_util::service::TowerToHyperService;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;

/// Time between two questions for changed users. So long may somebody stay who was removed.
const USERS_INTERVAL: Duration = Duration::from_secs(2);
/// Time between two looks at the certificate.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(60);
/// Time between two attempts to listen. Another mgr of the same machine may have the port until it ends.
const LISTEN_INTERVAL: Duration = Duration::from_secs(10);

/// Starts a thread that serves until the process ends.
pub fn start(mgr: &DaemonConf, own: &MgrConf) -> anyhow::Result<()> {
    let dir = mgr.path.parent().context("a mgr has a directory")?.to_owned();
    let conf = Layout::new(dir.parent().context("a mgr is in the directory of a cluster")?).client_conf();
    let default = SocketAddr::new(own.metrics_listen.ip(), WEB_PORT);
    let listen = mgr.at(own.web_listen.unwrap_or(default)).sockets().first;
    let name = mgr.name.id().to_owned();
    let work = move || {
        if let Err(error) = block_on(run(&conf, &dir, &name, listen)) {
            tracing::error!("this mgr does not serve the web UI: {error:#}");
        }
    };
    std::thread::Builder::new().name("web".to_owned()).spawn(work).context("cannot start a thread")?;
    Ok(())
}

async fn run(conf: &Path, dir: &Path, name: &str, listen: SocketAddr) -> anyhow::Result<()> {
    let (conf, session) = Session::until_started(conf).await;
    let accounts = Arc::new(Accounts::new(&conf.fsid).map_err(anyhow::Error::msg)?);
    let site = cairn_api::router(&session.mon, options_of(&conf)?, Some(accounts.clone()), conf.path.clone())
        .fallback(ui::answer)
        .layer(from_fn_with_state(accounts.clone(), identify));
    let site = TowerToHyperService::new(ui::secured(site));
    let (found, mut is_used) = watch::channel(false);
    tokio::spawn(follow(session.mon.clone(), accounts, found));
    // Ends with the process.
    while is_used.wait_for(|is_used| *is_used).await.is_ok() {
        let opened = async {
            let tls = certificate::load(dir, name, listen.ip())?;
            let listener = TcpListener::bind(listen).await;
            anyhow::Ok((tls, listener.with_context(|| format!("cannot listen on {listen}"))?))
        };
        match opened.await {
            Ok((tls, listener)) => {
                tracing::info!(%listen, "serving the page");
                tokio::select! {
                    () = serve(listener, Security::Tls(tls), site.clone()) => {}
                    () = certificate::renewed(dir, name, listen.ip(), RENEWAL_INTERVAL) => {}
                    _ = is_used.wait_for(|is_used| !is_used) => {}
                }
            }
            Err(error) => {
                tracing::info!("the page is not served yet: {error:#}");
                tokio::time::sleep(LISTEN_INTERVAL).await;
            }
        }
    }
    Ok(())
}

/// Keeps the accounts up to date.
async fn follow(mon: MonClient, accounts: Arc<Accounts>, is_used: watch::Sender<bool>) {
    let mut alarm = cairn_net::clock::Alarm::default();
    loop {
        match update(&mon, &accounts).await {
            Ok(()) => {
                let map = accounts.map();
                let now = !map.users.is_empty() || !map.tokens.is_empty() || accounts.has_provider();
                is_used.send_if_modified(|is_used| std::mem::replace(is_used, now) != now);
            }
            Err(error) => tracing::info!(%error, "cannot read the users"),
        }
        alarm.sleep_until_round(USERS_INTERVAL).await;
    }
}

async fn update(mon: &MonClient, accounts: &Accounts) -> Result<(), CallError> {
    // Together, so that the monitors wake up once.
    let (provider, newest) = tokio::join!(mon.provider_to_ask(), mon.users_to_check(accounts.map().version));
    accounts.set_provider(provider?);
    let (newest, known) = (newest?, accounts.map());
    let map = newest.as_ref().unwrap_or(&known);
    if map.ticket_key.is_none() && (!map.users.is_empty() || accounts.has_provider()) {
        let key = random_ticket_key();
        // Another process may be faster. The next look shows whose key counts.
        mon.change(Change::User(UserCommand::SetTicketKey { key })).await?;
        return Ok(());
    }
    if let Some(map) = newest {
        accounts.set(map);
    }
    Ok(())
}

/// Says who sends a request, and shows the screen for signing in to whom nobody knows.
async fn identify(State(accounts): State<Arc<Accounts>>, mut request: Request, next: Next) -> Response {
    match accounts.identify(request.headers(), cairn_net::clock::now().wall) {
        Some(identity) => drop(request.extensions_mut().insert(identity)),
        None if ui::is_screen(request.uri().path()) => {
            // All behind `next=` is where they wanted to go.
            let wanted = request.uri().path_and_query().map_or("/", |path| path.as_str());
            let to = format!("{}?next={wanted}", ui::SIGN_IN);
            return (StatusCode::SEE_OTHER, [(LOCATION, to)]).into_response();
        }
        None => {}
    }
    next.run(request).await
}
