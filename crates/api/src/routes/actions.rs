//! A route for each action: `cairn image snap rm` is `POST /actions/image/snap/rm`.

use super::Routes;
use crate::Identity;
use crate::cluster::Cluster;
use crate::rights::Need;
use axum::Json;
use axum::extract::{Query, State};
use axum::routing::post;
use cairn_admin::catalog::{ALL, Entry};
use serde::Deserialize;
use serde_json::Value;
use utoipa::openapi::path::{Operation, OperationBuilder};
use utoipa::openapi::request_body::RequestBodyBuilder;
use utoipa::openapi::{Content, HttpMethod, Paths, RefOr, Required, ResponseBuilder, Schema};
use utoipa::{IntoParams, PartialSchema};

const JSON: &str = "application/json";

/// How an action is carried out.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct ActionOptions {
    /// With `false`, the answer does not wait for VMs and machines to do what the action has begun.
    wait: Option<bool>,
}

pub fn add(routes: Routes) -> Routes {
    ALL.iter().filter(|action| action.no_route.is_none()).fold(routes, |routes, action| {
        let mut paths = Paths::new();
        let path = format!("/actions/{}", action.command.replace(' ', "/"));
        paths.add_path_operation(path, vec![HttpMethod::Post], describe(action));
        let handler = move |State(cluster): State<Cluster>,
                            caller: Identity,
                            Query(options): Query<ActionOptions>,
                            Json(fields): Json<Value>| async move {
            cluster.act_as(action, &caller, &fields, options.wait.unwrap_or(true)).await.map(Json)
        };
        routes.add(Need::ChangeSomeOf(action.right), (Vec::new(), paths, post(handler)))
    })
}

fn describe(action: &Entry) -> Operation {
    let request = RequestBodyBuilder::new()
        .required(Some(Required::True))
        .content(JSON, Content::new(Some(action.request())));
    let mut output = (action.output)();
    if let RefOr::T(Schema::Object(object)) = &mut output {
        object.properties.entry("warnings".to_owned()).or_insert_with(Vec::<String>::schema);
    }
    let answer = ResponseBuilder::new().description("It is done").content(JSON, Content::new(Some(output)));
    OperationBuilder::new()
        .tag("actions")
        .operation_id(Some(action.command.replace([' ', '-'], "_")))
        .summary(action.summary())
        .parameters(Some(ActionOptions::into_params(|| None)))
        .request_body(Some(request.build()))
        .response("200", answer)
        .build()
}
