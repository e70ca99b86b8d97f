//! All routes. Each has a description and a right that it needs, or it does not compile.

mod actions;
mod activity;
mod backups;
mod blink;
mod downloads;
mod figures;
mod history;
mod images;
mod me;
mod new_vm;
mod nodes;
mod osds;
mod pools;
mod provider;
mod queries;
mod screen;
mod session;
mod tasks;
mod terminals;
#[cfg(test)]
mod tests;
mod uploads;
mod users;
mod vms;

use crate::cluster::Cluster;
use crate::problem::{KIND, Problem};
use crate::rights::{self, Need};
use axum::http::StatusCode;
use axum::middleware::from_fn_with_state;
use axum::routing::{any, get};
use axum::{Json, Router};
use std::future::ready;
use utoipa::PartialSchema;
use utoipa::openapi::schema::AnyOfBuilder;
use utoipa::openapi::{
    Content, InfoBuilder, Object, OpenApi, OpenApiBuilder, PathItem, Ref, RefOr, Response, ResponseBuilder,
    Schema,
};
use utoipa_axum::router::{OpenApiRouter, UtoipaMethodRouter};

/// Where the API begins.
const PREFIX: &str = "/api/v1";

/// The routes below `/api`, and their description.
pub fn all() -> (Router<Cluster>, OpenApi) {
    let routes = Routes(OpenApiRouter::default());
    let routes = queries::add(routes);
    let routes = me::add(routes);
    let routes = figures::add(routes);
    let routes = history::add(routes);
    let routes = nodes::add(routes);
    let routes = blink::add(routes);
    let routes = osds::add(routes);
    let routes = pools::add(routes);
    let routes = images::add(routes);
    let routes = uploads::add(routes);
    let routes = downloads::add(routes);
    let routes = vms::add(routes);
    let routes = new_vm::add(routes);
    let routes = backups::add(routes);
    let routes = screen::add(routes);
    let routes = terminals::add(routes);
    let routes = tasks::add(routes);
    let routes = activity::add(routes);
    let routes = session::add(routes);
    let routes = provider::add(routes);
    let routes = users::add(routes);
    let routes = actions::add(routes);

    let info = InfoBuilder::new().title("cairn").version(env!("CARGO_PKG_VERSION")).build();
    let description = OpenApiBuilder::new().info(info).build();
    let (router, mut description) =
        OpenApiRouter::with_openapi(description).nest(PREFIX, routes.0).split_for_parts();
    let components = description.components.get_or_insert_default();
    components.schemas.insert("Problem".to_owned(), Problem::schema());
    components.schemas.values_mut().for_each(allow_missing_parts);
    let shown = Json(description.clone());
    let show = get(move || ready(shown.clone())).layer(from_fn_with_state(Need::Nothing, rights::check));
    // Not the server's own answer for paths that do not exist, which is for people.
    let missing = any(|| ready(StatusCode::NOT_FOUND));
    (router.route("/api/openapi.json", show).route("/api/{*path}", missing), description)
}

/// An `Option` that is flattened into a document has no fields if it is `None`. utoipa says that the document is
/// null then.
fn allow_missing_parts(schema: &mut RefOr<Schema>) {
    let RefOr::T(Schema::AllOf(all)) = schema else { return };
    for item in &mut all.items {
        if let RefOr::T(Schema::OneOf(one)) = item
            && let [part @ RefOr::Ref(_), RefOr::T(_)] | [RefOr::T(_), part @ RefOr::Ref(_)] = &one.items[..]
        {
            *item = AnyOfBuilder::new().item(part.clone()).item(Object::new()).into();
        }
    }
}

/// Collects routes.
pub struct Routes(OpenApiRouter<Cluster>);

impl Routes {
    /// Adds handlers of one path. All of them need the same right.
    pub fn add(self, need: Need, handlers: UtoipaMethodRouter<Cluster>) -> Routes {
        let (schemas, mut paths, handlers) = handlers;
        paths.paths.values_mut().for_each(describe_problems);
        let handlers = handlers.layer(from_fn_with_state(need, rights::check));
        Routes(self.0.routes((schemas, paths, handlers)))
    }
}

/// Adds that every request can fail.
fn describe_problems(item: &mut PathItem) {
    let content = Content::new(Some(Ref::from_schema_name("Problem")));
    let problem: RefOr<Response> =
        ResponseBuilder::new().description("It failed").content(KIND, content).build().into();
    let operations = [&mut item.get, &mut item.put, &mut item.post, &mut item.delete, &mut item.patch];
    for operation in operations.into_iter().flatten() {
        operation.responses.responses.insert("default".to_owned(), problem.clone());
    }
}
