//! A route for each query.

use super::Routes;
use crate::cluster::Cluster;
use crate::rights::Need;
use crate::{Identity, Problem};
use axum::Json;
use axum::extract::{self, Path, State};
use axum::routing::get;
use cairn_admin::queries::{cluster, images, load, nodes, users, vms};
use cairn_admin::query::{Answer, Query};
use utoipa::openapi::path::{OperationBuilder, ParameterIn};
use utoipa::openapi::{Array, Content, HttpMethod, Paths, Ref, RefOr, ResponseBuilder, Schema};
use utoipa::{PartialSchema, ToSchema};

pub fn add(routes: Routes) -> Routes {
    routes
        .query::<cluster::ShowStatus>()
        .query::<cluster::ShowSpace>()
        .query::<cluster::ListPools>()
        .query::<cluster::ShowOsds>()
        .query::<cluster::ShowBalancer>()
        .query::<cluster::ShowCrush>()
        .query::<cluster::ShowCeph>()
        .query::<cluster::ShowIscsi>()
        .query::<images::ListImages>()
        .query::<images::ListSnapshots>()
        .query::<load::ShowLoad>()
        .query::<load::ListPoolLimits>()
        .query::<load::ListImageLimits>()
        .query::<load::ListEvents>()
        .query::<load::ListSlowOps>()
        .query::<nodes::ListNodes>()
        .query::<nodes::ListDisks>()
        .query::<nodes::ListInterfaces>()
        .query::<nodes::ListStopChecks>()
        .query::<nodes::ShowHistory>()
        .query::<nodes::ListTasks>()
        .query::<users::ListUsers>()
        .query::<users::ListGroups>()
        .query::<users::ListTokens>()
        .query::<users::ListClients>()
        .query::<users::ListChanges>()
        .query::<vms::ListVms>()
        .query::<vms::ShowVm>()
        .query::<vms::ListGuests>()
        .query::<vms::ShowHistory>()
        .query::<vms::ListRules>()
        .query::<vms::ListFirewallRules>()
        .query::<vms::ListSnapshots>()
        .query::<vms::ListSchedulesOf>()
        .query::<vms::ListSchedules>()
        .query::<vms::ListMirrors>()
        .query::<vms::ListBackupJobs>()
}

impl Routes {
    fn query<Q: Query>(self) -> Routes {
        let (place, handler) = if Q::ROUTE.contains('{') {
            (ParameterIn::Path, get(|cluster, caller, Path(query)| answer::<Q>(cluster, caller, query)))
        } else {
            (
                ParameterIn::Query,
                get(|cluster, caller, extract::Query(query)| answer::<Q>(cluster, caller, query)),
            )
        };
        let mut schemas = Vec::new();
        let content = Content::new(Some(schema::<Q::Output>(&mut schemas)));
        let parameters = Q::into_params(|| Some(place.clone()));
        let operation = OperationBuilder::new()
            .tag("queries")
            .operation_id(Some(format!("get{}", Q::ROUTE.replace(['{', '}'], "").replace(['/', '-'], "_"))))
            .summary(Some(Q::SUMMARY))
            .parameters(Some(parameters).filter(|all| !all.is_empty()))
            .response(
                "200",
                ResponseBuilder::new().description("The answer").content("application/json", content),
            );
        let mut paths = Paths::new();
        paths.add_path_operation(Q::ROUTE, vec![HttpMethod::Get], operation.build());
        let need = if Q::IS_FILTERED { Need::list(Q::RIGHT) } else { Need::view(Q::RIGHT) };
        self.add(need, (schemas, paths, handler))
    }
}

async fn answer<Q: Query>(
    State(cluster): State<Cluster>,
    caller: Identity,
    query: Q,
) -> Result<Json<Q::Output>, Problem> {
    Ok(Json(query.read(&cluster.reader_for(&caller)).await?))
}

/// Describes an answer, and adds the types that it refers to.
fn schema<A: Answer>(schemas: &mut Vec<(String, RefOr<Schema>)>) -> RefOr<Schema> {
    let name = A::Document::name();
    schemas.push((name.to_string(), A::Document::schema()));
    A::Document::schemas(schemas);
    let document = Ref::from_schema_name(name);
    if A::IS_LIST { Array::new(document).into() } else { document.into() }
}
