//! The calls of `/v1`. One table gives the router and the OpenAPI description, so that no call is missing in either.

use std::sync::Arc;

use axum::extract::DefaultBodyLimit;
use axum::handler::Handler;
use axum::routing::{MethodFilter, get, on};
use axum::{Json, Router};
use chronik_cluster_peer::message::group_details::GroupDetails;
use chronik_logic_controller::Operation;
use chronik_logic_data::balance::BalancePlan;
use chronik_logic_data::link::LinkSpec;
use chronik_logic_data::link::status::{LinkStatus, Preview, Selection};
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Value, json};

use super::balance::{ManualAssignment, manual_assignments, release_manual_assignments};
use super::details::{self, TopicDetails};
use super::give_up::{GiveUpRequest, GiveUpResponse, give_up};
use super::maintenance::{self, LeaseHolder, LeaseResponse, Progress};
use super::recopy::{RecopyResponse, recopy};
use super::status::{Status, status};
use super::tier::{
    self, AcceptLossRequest, AcceptedLoss, ResumedCleanup, TierStatus, TieredPartition, UndeleteRequest,
};
use super::{
    Admin, CONFIG_BYTES_MAX, Cluster, ConfigCheck, DiskLossResponse, Failure, Identity, PostRestartResponse,
    PreRestartResponse, link,
};

type Method = (&'static str, MethodFilter);
const GET: Method = ("get", MethodFilter::GET);
const PUT: Method = ("put", MethodFilter::PUT);
const POST: Method = ("post", MethodFilter::POST);
const DELETE: Method = ("delete", MethodFilter::DELETE);

/// All calls, and their description at `/v1/openapi.json`.
pub fn v1() -> Router<Arc<Admin>> {
    let mut api = Routes::new();
    add_overview(&mut api);
    add_brokers(&mut api);
    add_balancing(&mut api);
    add_repairs(&mut api);
    add_tier(&mut api);
    add_links(&mut api);
    add_lease(&mut api);
    api.finish()
}

/// Describes a parameter that is a part of the path. `kind` is its type in JSON Schema.
fn path_parameter(name: &str, kind: &str) -> Value {
    json!({ "name": name, "in": "path", "required": true, "schema": { "type": kind } })
}

/// Describes an optional parameter in the query.
fn query_parameter(name: &str, kind: &str, description: &str) -> Value {
    json!({ "name": name, "in": "query", "description": description, "schema": { "type": kind } })
}

fn required_integer(name: &str, place: &str, description: &str) -> Value {
    let schema = json!({ "type": "integer" });
    json!({ "name": name, "in": place, "required": true, "description": description, "schema": schema })
}

fn broker_id_parameter() -> Value {
    required_integer("id", "path", "The broker's id")
}

fn add_overview(api: &mut Routes) {
    api.add::<Identity, _>(GET, "/v1/identity", super::identity, "This broker, its version and its setup");
    api.add::<Cluster, _>(GET, "/v1/cluster", super::cluster, "The brokers, and the state of the partitions");

    let call = api.add::<Status, _>(GET, "/v1/status", status, "The data of the status page");
    let filter = "Only the topics and groups whose name contains this text, in any case";
    call["parameters"] = json!([query_parameter("filter", "string", filter)]);

    let name = json!({ "name": "name", "in": "query", "required": true, "schema": { "type": "string" } });
    let parameters = json!([name, query_parameter("page", "integer", "Which hundred partitions, from 1")]);
    let summary = "A topic's partitions, settings and groups";
    api.add::<TopicDetails, _>(GET, "/v1/topic", details::topic, summary)["parameters"] = parameters.clone();
    let summary = "A group's members, and its lag by partition";
    api.add::<GroupDetails, _>(GET, "/v1/group", details::group, summary)["parameters"] = parameters;

    let summary = "Check a configuration file";
    let call = api.add::<ConfigCheck, _>(POST, "/v1/config/check", super::config_check, summary);
    call["requestBody"] = json!({ "content": { "text/plain": { "schema": { "type": "string" } } } });
}

fn add_brokers(api: &mut Routes) {
    let of_broker = |call: &str| format!("/v1/brokers/{{id}}/{call}");

    let summary = "Check whether a broker can be stopped now";
    let call = api.add::<PreRestartResponse, _>(GET, &of_broker("pre-restart"), super::pre_restart, summary);
    let with = "The ids of brokers that stop at the same time, separated by commas";
    call["parameters"] = json!([broker_id_parameter(), query_parameter("with", "string", with)]);

    let summary = "Check whether a broker has caught up after a restart";
    api.add::<PostRestartResponse, _>(GET, &of_broker("post-restart"), super::post_restart, summary);

    let summary = "Check whether a broker's disk can be discarded without data loss";
    api.add::<DiskLossResponse, _>(GET, &of_broker("disk-loss-safe"), super::disk_loss_safe, summary);

    for operation in Operation::ALL {
        let name = operation.name();
        for (method, verb) in [(GET, "Show the progress of"), (PUT, "Begin"), (DELETE, "Cancel")] {
            let handler = move |request| maintenance::operate(operation, request);
            let summary = format!("{verb} the {name} of a broker");
            api.add::<Progress, _>(method, &of_broker(name), handler, &summary);
        }
    }
}

fn add_balancing(api: &mut Routes) {
    let summary = "Plan the moves that balance disks, traffic and counts";
    let call = api.add::<BalancePlan, _>(GET, "/v1/balance", super::balance::plan, summary);
    call["parameters"] = json!([
        query_parameter("includeManual", "boolean", "Also move partitions that were assigned by hand"),
        query_parameter(
            "cached",
            "boolean",
            "Return the last advice if there is one, with at most 100 moves"
        ),
        query_parameter("throttle", "integer", "Plan as if reassignments had this many bytes per second"),
    ]);

    let summary = "The partitions that were assigned by hand";
    api.add::<Vec<ManualAssignment>, _>(GET, "/v1/assignments", manual_assignments, summary);

    let path = "/v1/assignments/{topic}";
    let summary = "Let balancing move the partitions of a topic that were assigned by hand";
    let call = api.add::<Vec<ManualAssignment>, _>(DELETE, path, release_manual_assignments, summary);
    call["parameters"] = json!([path_parameter("topic", "string")]);
}

/// The calls for replicas that are damaged or lost.
fn add_repairs(api: &mut Routes) {
    const RECOPY: &str = "/v1/replicas/{topic}/{partition}/recopy";
    for (method, summary) in [
        (GET, "Check whether this broker's replica is in sync"),
        (POST, "Resynchronize this broker's replica from its leader"),
    ] {
        let mut parameters = vec![path_parameter("topic", "string"), path_parameter("partition", "integer")];
        if method == POST {
            let description = "For a fenced replica that no other can replace: the broker that leads instead";
            parameters.push(query_parameter("from", "integer", description));
        }
        api.add::<RecopyResponse, _>(method, RECOPY, recopy, summary)["parameters"] = json!(parameters);
    }

    let partitions = api.content::<GiveUpRequest>();
    let summary = "Continue partitions without the records of stopped brokers";
    let call = api.add::<GiveUpResponse, _>(POST, "/v1/partitions/give-up", give_up, summary);
    call["requestBody"] = json!({ "required": true, "content": partitions });
}

fn add_tier(api: &mut Routes) {
    api.add::<TierStatus, _>(GET, "/v1/tier", tier::status, "What is in the tier, and how far uploads lag");

    let summary = "A topic's offsets in the tier";
    let call = api.add::<Vec<TieredPartition>, _>(GET, "/v1/tier/topics/{topic}", tier::partitions, summary);
    call["parameters"] = json!([path_parameter("topic", "string")]);

    let topic = api.content::<UndeleteRequest>();
    let summary = "Restore a deleted topic from the tier";
    let call = api.add::<UndeleteRequest, _>(POST, "/v1/tier/undelete", tier::undelete, summary);
    call["requestBody"] = json!({ "required": true, "content": topic });

    let partition = api.content::<AcceptLossRequest>();
    let summary = "Let consumers and uploads skip the records that a partition has lost before their upload";
    let call = api.add::<AcceptedLoss, _>(POST, "/v1/tier/accept-loss", tier::accept_loss, summary);
    call["requestBody"] = json!({ "required": true, "content": partition });

    let summary = "Let retention and compaction delete restored records";
    api.add::<ResumedCleanup, _>(POST, "/v1/tier/resume-cleanup", tier::resume_cleanup, summary);
}

fn add_links(api: &mut Routes) {
    const LINK: &str = "/v1/links/{name}";
    let name = path_parameter("name", "string");
    let spec = api.content::<LinkSpec>();
    let selection = api.content::<Selection>();

    api.add::<Vec<LinkStatus>, _>(GET, "/v1/links", link::list, "All links");

    let call = api.add::<LinkStatus, _>(GET, LINK, link::status, "A link, its lag and its problems");
    call["parameters"] = json!([name]);

    let call = api.add::<LinkStatus, _>(PUT, LINK, link::put, "Create a link, or change it");
    call["parameters"] = json!([name]);
    call["requestBody"] = json!({ "content": spec });

    let summary = "Preview what a link would copy";
    let call = api.add::<Preview, _>(POST, &format!("{LINK}/preview"), link::preview, summary);
    call["parameters"] = json!([name]);
    call["requestBody"] = json!({ "content": spec });

    let description = "Cancel the promotion after this many seconds";
    let timeout = query_parameter("timeout", "integer", description);
    for action @ (last, verb, _) in link::ACTIONS {
        let path = format!("{LINK}/{last}");
        let summary = format!("Ask to {verb} a link, or some of its topics");
        let call = api.add::<LinkStatus, _>(POST, &path, move |request| link::act(action, request), &summary);
        call["parameters"] = if last == "promote" { json!([name, timeout]) } else { json!([name]) };
        call["requestBody"] = json!({ "content": selection });
    }

    let topics = query_parameter("topics", "boolean", "Also delete the link's read-only topics");
    let call = api.add::<Value, _>(DELETE, LINK, link::delete, "Delete a link");
    call["parameters"] = json!([name, topics]);
}

fn add_lease(api: &mut Routes) {
    const LEASE: &str = "/v1/disruption-lease";
    api.add::<LeaseResponse, _>(GET, LEASE, maintenance::lease, "Show the holder of the disruption lease");
    api.add::<LeaseResponse, _>(DELETE, LEASE, maintenance::release_lease, "Release the disruption lease");

    let holder = api.content::<LeaseHolder>();
    let summary = "Acquire or renew the disruption lease";
    let call = api.add::<LeaseResponse, _>(POST, LEASE, maintenance::acquire_lease, summary);
    call["requestBody"] = json!({ "required": true, "content": holder });
}

struct Routes {
    router: Router<Arc<Admin>>,
    paths: Value,
    schemas: SchemaGenerator,
}

impl Routes {
    fn new() -> Routes {
        let mut settings = SchemaSettings::draft2020_12();
        settings.definitions_path = "/components/schemas".into();
        Routes { router: Router::new(), paths: json!({}), schemas: settings.into_generator() }
    }

    fn content<Body: JsonSchema>(&mut self) -> Value {
        json!({ "application/json": { "schema": self.schemas.subschema_for::<Body>() } })
    }

    /// Adds a call that responds with a `Body`. Returns its description.
    fn add<Body: JsonSchema, Arguments: 'static>(
        &mut self,
        (method, filter): Method,
        path: &str,
        handler: impl Handler<Arguments, Arc<Admin>>,
        summary: &str,
    ) -> &mut Value {
        self.router = std::mem::take(&mut self.router).route(path, on(filter, handler));

        // These are the parameters of most calls. The others replace them in the returned description.
        let mut parameters = Vec::new();
        if path.contains("{id}") {
            parameters.push(broker_id_parameter());
        }
        if [PUT.0, DELETE.0].contains(&method) {
            parameters.push(required_integer("lease", "query", "The number of the disruption lease"));
        }

        let failures =
            "400: invalid; 401, 403: no access; 404: no such broker or replica; 409: refused; 503: try again";
        self.paths[path][method] = json!({
            "summary": summary,
            "parameters": parameters,
            "responses": {
                "200": { "description": "Success", "content": self.content::<Body>() },
                "default": { "description": failures, "content": self.content::<Failure>() },
            },
        });
        &mut self.paths[path][method]
    }

    fn finish(mut self) -> Router<Arc<Admin>> {
        let description = Arc::new(json!({
            "openapi": "3.1.0",
            "info": { "title": "Chronik admin API", "version": env!("CARGO_PKG_VERSION") },
            "security": [{ "token": [] }, {}],
            "paths": self.paths,
            "components": {
                "schemas": self.schemas.take_definitions(true),
                "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
            },
        }));
        let describe = move || std::future::ready(Json(Value::clone(&description)));
        self.router.route("/v1/openapi.json", get(describe)).layer(DefaultBodyLimit::max(CONFIG_BYTES_MAX))
    }
}
