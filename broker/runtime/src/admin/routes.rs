//! The calls of `/v1`. One table gives the router and the OpenAPI description, so that no call is missing in either.

use std::sync::Arc;

use axum::extract::DefaultBodyLimit;
use axum::handler::Handler;
use axum::routing::{MethodFilter, get, on};
use axum::{Json, Router};
use chronik_controller::Operation;
use chronik_core::balance::BalancePlan;
use chronik_core::link::LinkSpec;
use chronik_core::link::status::{LinkStatus, Preview, Selection};
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Value, json};

use super::balance::{ManualAssignment, manual_assignments, release_manual_assignments};
use super::give_up::{GiveUpRequest, GiveUpResponse, give_up};
use super::maintenance::{self, LeaseHolder, LeaseResponse, Progress};
use super::recopy::{RecopyResponse, recopy};
use super::status::{Status, status};
use super::tier::{self, ResumedCleanup, TierStatus, TieredPartition, UndeleteRequest};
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
    api.add::<Identity, _>(GET, "/v1/identity", super::identity, "This broker, its version and its setup");
    api.add::<Cluster, _>(GET, "/v1/cluster", super::cluster, "The brokers, and the state of the partitions");
    api.add::<Status, _>(GET, "/v1/status", status, "The data of the status page");
    let check = api.add::<ConfigCheck, _>(
        POST,
        "/v1/config/check",
        super::config_check,
        "Check a configuration file",
    );
    check["requestBody"] = json!({ "content": { "text/plain": { "schema": { "type": "string" } } } });

    let of_broker = |call: &str| format!("/v1/brokers/{{id}}/{call}");
    api.add::<PreRestartResponse, _>(
        GET,
        &of_broker("pre-restart"),
        super::pre_restart,
        "Check whether a broker can be stopped now",
    )["parameters"] = json!([
        { "name": "id", "in": "path", "required": true, "description": "The broker's id", "schema": { "type": "integer" } },
        { "name": "with", "in": "query", "description": "The ids of brokers that stop at the same time, separated by commas", "schema": { "type": "string" } },
    ]);
    api.add::<PostRestartResponse, _>(
        GET,
        &of_broker("post-restart"),
        super::post_restart,
        "Check whether a broker has caught up after a restart",
    );
    api.add::<DiskLossResponse, _>(
        GET,
        &of_broker("disk-loss-safe"),
        super::disk_loss_safe,
        "Check whether a broker's disk can be discarded without data loss",
    );
    for operation in Operation::ALL {
        for (method, verb) in [(GET, "Show the progress of"), (PUT, "Begin"), (DELETE, "Cancel")] {
            let (name, handler) = (operation.name(), move |request| maintenance::operate(operation, request));
            api.add::<Progress, _>(
                method,
                &of_broker(name),
                handler,
                &format!("{verb} the {name} of a broker"),
            );
        }
    }

    let include_manual = json!({ "name": "includeManual", "in": "query", "description": "Also move partitions that were assigned by hand", "schema": { "type": "boolean" } });
    let cached = json!({ "name": "cached", "in": "query", "description": "Return the last advice if there is one, with at most 100 moves", "schema": { "type": "boolean" } });
    let summary = "Plan the moves that balance disks, traffic and counts";
    api.add::<BalancePlan, _>(GET, "/v1/balance", super::balance::plan, summary)["parameters"] =
        json!([include_manual, cached]);
    let summary = "The partitions that were assigned by hand";
    api.add::<Vec<ManualAssignment>, _>(GET, "/v1/assignments", manual_assignments, summary);
    let summary = "Let balancing move the partitions of a topic that were assigned by hand";
    api.add::<Vec<ManualAssignment>, _>(
        DELETE,
        "/v1/assignments/{topic}",
        release_manual_assignments,
        summary,
    )["parameters"] =
        json!([{ "name": "topic", "in": "path", "required": true, "schema": { "type": "string" } }]);

    const RECOPY: &str = "/v1/replicas/{topic}/{partition}/recopy";
    for (method, summary) in [
        (GET, "Check whether this broker's replica is in sync"),
        (POST, "Resynchronize this broker's replica from its leader"),
    ] {
        let in_path = |(name, kind)| json!({ "name": name, "in": "path", "required": true, "schema": { "type": kind } });
        api.add::<RecopyResponse, _>(method, RECOPY, recopy, summary)["parameters"] =
            json!([("topic", "string"), ("partition", "integer")].map(in_path));
    }

    let partitions = api.content::<GiveUpRequest>();
    let summary = "Continue partitions without the records of stopped brokers";
    api.add::<GiveUpResponse, _>(POST, "/v1/partitions/give-up", give_up, summary)["requestBody"] =
        json!({ "required": true, "content": partitions });

    api.add::<TierStatus, _>(GET, "/v1/tier", tier::status, "What is in the tier, and how far uploads lag");
    api.add::<Vec<TieredPartition>, _>(
        GET,
        "/v1/tier/topics/{topic}",
        tier::partitions,
        "A topic's offsets in the tier",
    )["parameters"] =
        json!([{ "name": "topic", "in": "path", "required": true, "schema": { "type": "string" } }]);
    let topic = api.content::<UndeleteRequest>();
    api.add::<UndeleteRequest, _>(
        POST,
        "/v1/tier/undelete",
        tier::undelete,
        "Restore a deleted topic from the tier",
    )["requestBody"] = json!({ "required": true, "content": topic });
    api.add::<ResumedCleanup, _>(
        POST,
        "/v1/tier/resume-cleanup",
        tier::resume_cleanup,
        "Let retention and compaction delete restored records",
    );

    add_links(&mut api);

    const LEASE: &str = "/v1/disruption-lease";
    api.add::<LeaseResponse, _>(GET, LEASE, maintenance::lease, "Show the holder of the disruption lease");
    api.add::<LeaseResponse, _>(DELETE, LEASE, maintenance::release_lease, "Release the disruption lease");
    let holder = api.content::<LeaseHolder>();
    let acquire = api.add::<LeaseResponse, _>(
        POST,
        LEASE,
        maintenance::acquire_lease,
        "Acquire or renew the disruption lease",
    );
    acquire["requestBody"] = json!({ "required": true, "content": holder });
    api.finish()
}

fn add_links(api: &mut Routes) {
    const LINK: &str = "/v1/links/{name}";
    let name = json!({ "name": "name", "in": "path", "required": true, "schema": { "type": "string" } });
    let (spec, selection) = (api.content::<LinkSpec>(), api.content::<Selection>());
    let describe = |call: &mut Value, body: Option<&Value>| {
        call["parameters"] = json!([name]);
        body.into_iter().for_each(|content| call["requestBody"] = json!({ "content": content }));
    };
    api.add::<Vec<LinkStatus>, _>(GET, "/v1/links", link::list, "All links");
    describe(api.add::<LinkStatus, _>(GET, LINK, link::status, "A link, its lag and its problems"), None);
    describe(api.add::<LinkStatus, _>(PUT, LINK, link::put, "Create a link, or change it"), Some(&spec));
    describe(
        api.add::<Preview, _>(
            POST,
            &format!("{LINK}/preview"),
            link::preview,
            "Preview what a link would copy",
        ),
        Some(&spec),
    );
    let timeout = json!({ "name": "timeout", "in": "query", "description": "Cancel the promotion after this many seconds; from feature level 11 on", "schema": { "type": "integer" } });
    for action @ (last, verb, _) in link::ACTIONS {
        let (path, summary) =
            (format!("{LINK}/{last}"), format!("Ask to {verb} a link, or some of its topics"));
        let call = api.add::<LinkStatus, _>(POST, &path, move |request| link::act(action, request), &summary);
        describe(call, Some(&selection));
        if last == "promote" {
            call["parameters"] = json!([name, timeout]);
        }
    }
    let topics = json!({ "name": "topics", "in": "query", "description": "Also delete the link's read-only topics", "schema": { "type": "boolean" } });
    api.add::<Value, _>(DELETE, LINK, link::delete, "Delete a link")["parameters"] = json!([name, topics]);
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
        let integer = |name: &str, place: &str, description: &str| {
            let schema = json!({ "type": "integer" });
            json!({ "name": name, "in": place, "required": true, "description": description, "schema": schema })
        };
        let id = path.contains("{id}").then(|| integer("id", "path", "The broker's id"));
        let lease = [PUT.0, DELETE.0]
            .contains(&method)
            .then(|| integer("lease", "query", "The number of the disruption lease"));
        let failures =
            "400: invalid; 401, 403: no access; 404: no such broker or replica; 409: refused; 503: try again";
        self.paths[path][method] = json!({
            "summary": summary,
            "parameters": Vec::from_iter(id.into_iter().chain(lease)),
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
