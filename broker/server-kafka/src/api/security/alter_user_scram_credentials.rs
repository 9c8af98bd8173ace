//! AlterUserScramCredentials (51): sets and deletes the passwords of users.

use chronik_logic_controller::security::users::{Change, alter, check_count};
use chronik_logic_data::security::users::ScramMechanism;
use chronik_node_sasl::scram;
use kafka_protocol::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use kafka_protocol::messages::{AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse};

use crate::api::access::{Operation, Resource};
use crate::api::admin::alter_configs::CHANGE_MS;
use crate::api::{Api, ApiKey, Close, Reply, Request, text};

pub const API: Api = Api {
    key: ApiKey::AlterUserScramCredentials,
    min: 0,
    max: 0,
    serve: crate::api::Serve::Controller(serve),
};

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<AlterUserScramCredentialsRequest>()?;
    let broker = request.broker.clone();
    request.later(async move {
        // Nothing is hashed for a request that is refused as a whole.
        let count = body.deletions.len() + body.upsertions.len();
        let admitted = access.require(Operation::Alter, Resource::Cluster).and_then(|()| check_count(count));
        let decided = match admitted {
            Ok(()) => {
                let changes = changes(&body);
                broker.change(CHANGE_MS, move |image| alter(image, &changes)).await
            }
            Err(e) => Err(e),
        };

        let deleted = body.deletions.iter().map(|old| &old.name);
        let users = deleted.chain(body.upsertions.iter().map(|new| &new.name));
        let results =
            decided.unwrap_or_else(|e| users.map(|user| (user.to_string(), Err(e.clone()))).collect());
        let results = results.into_iter().map(|(user, result)| {
            let (code, message) = broker.error_fields(API.key, result);
            AlterUserScramCredentialsResult::default()
                .with_user(text(user))
                .with_error_code(code)
                .with_error_message(message)
        });
        AlterUserScramCredentialsResponse::default().with_results(results.collect())
    })
}

fn changes(body: &AlterUserScramCredentialsRequest) -> Vec<Change> {
    let deleted = body.deletions.iter().map(|old| Change {
        user: old.name.to_string(),
        mechanism: ScramMechanism::of_code(old.mechanism),
        credential: None,
    });
    let set = body.upsertions.iter().map(|new| {
        let mechanism = ScramMechanism::of_code(new.mechanism);
        let iterations = new.iterations.try_into().unwrap_or(0);
        let credential =
            mechanism.map(|known| scram::credential(known, &new.salted_password, &new.salt, iterations));
        Change { user: new.name.to_string(), mechanism, credential }
    });
    deleted.chain(set).collect()
}
