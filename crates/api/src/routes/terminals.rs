//! The serial console of a VM, and the shell of a machine.

use super::Routes;
use super::screen::{Viewer, reason, serve};
use crate::cluster::Cluster;
use crate::rights::Need;
use crate::terminal::Terminal;
use crate::{Identity, Problem};
use axum::extract::ws::WebSocketUpgrade;
use axum::extract::{Path, Query, State};
use axum::http::HeaderMap;
use axum::response::Response;
use cairn_admin::host::{self, HostRequest};
use cairn_ha::VmName;
use cairn_types::HostName;
use cairn_wire::console::ConsoleKind;
use utoipa_axum::routes;

pub fn add(routes: Routes) -> Routes {
    routes.add(Need::change("/vms/{name}"), routes!(serial)).add(Need::Shell, routes!(shell))
}

/// The size of a terminal.
#[derive(serde::Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct Size {
    /// 24 to 100. Default: 24.
    rows: Option<u16>,
    /// 80 to 250. Default: 80.
    columns: Option<u16>,
}

impl Size {
    fn get(&self) -> (u16, u16) {
        (self.rows.unwrap_or(0).clamp(24, 100), self.columns.unwrap_or(0).clamp(80, 250))
    }
}

/// Use the serial console of a VM by WebSocket
///
/// Binary messages to the server are keys, and a text is a number of rows to scroll up. The server sends the terminal as JSON.
#[utoipa::path(get, path = "/vms/{name}/serial", params(("name" = String, Path), Size), responses((status = 101)))]
async fn serial(
    State(cluster): State<Cluster>,
    caller: Identity,
    headers: HeaderMap,
    Path(name): Path<VmName>,
    Query(size): Query<Size>,
    upgrade: WebSocketUpgrade,
) -> Result<Response, Problem> {
    let (viewer, (rows, columns)) = (Viewer::of_vm(&cluster, headers, &name)?, size.get());
    Ok(serve(upgrade, viewer, Some(Terminal::new(rows, columns)), async move {
        tracing::info!(user = caller.name, vm = %name, "uses a serial console");
        cluster.mon.console(&name, ConsoleKind::Serial).await.map_err(|error| reason(&error))
    }))
}

/// Open a shell on a machine by WebSocket
///
/// Only for users with the role admin on everything, never for tokens, and only after `cairn node shell on` on that machine. The
/// messages are those of a serial console.
#[utoipa::path(get, path = "/nodes/{name}/shell", params(("name" = String, Path), Size), responses((status = 101)))]
async fn shell(
    State(cluster): State<Cluster>,
    caller: Identity,
    headers: HeaderMap,
    Path(node): Path<HostName>,
    Query(size): Query<Size>,
    upgrade: WebSocketUpgrade,
) -> Response {
    let (viewer, (rows, columns)) = (Viewer::of_shell(&cluster, headers), size.get());
    serve(upgrade, viewer, Some(Terminal::new(rows, columns)), async move {
        let request = HostRequest::Shell { node: node.clone(), user: caller.name, rows, columns };
        host::ask(&cluster.mon, &node, &request)
            .await
            .map(|((), stream)| stream)
            .map_err(|error| cairn_admin::sentence(&error))
    })
}
