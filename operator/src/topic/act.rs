//! Carries out the actions that were decided, and reports each of them by an Event.

use std::collections::BTreeMap;

use chronik_client::Resource as KafkaResource;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::runtime::events::EventType;

use super::Scope;
use super::decide::{Action, Decision, Observed, rejected};
use super::facts::{Difference, topic_name};
use super::fetch::Observation;
use super::status::status;
use crate::broker::kafka::{Kafka, KafkaError};
use crate::crd::topic::{AdoptionPolicy, ChronikTopicStatus};
use crate::crd::{ChronikTopic, conditions};
use crate::dependent::{Reason, ReconcileError, Verdict, plural};

/// The result of a decision's actions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// All were carried out. The effect has to be observed again.
    Done,
    /// The object may be deleted now; there is nothing more to do.
    Released,
    /// Some failed; the conditions should report this.
    Failed(Verdict),
}

/// An object during its reconciliation. Its metadata and status are kept up to date.
pub struct Work {
    pub object: ChronikTopic,
    /// The status as it is stored in Kubernetes.
    stored_status: Option<ChronikTopicStatus>,
    pub observation: Observation,
}

impl Work {
    pub fn new(object: ChronikTopic, observation: Observation) -> Work {
        Work { stored_status: object.status.clone(), object, observation }
    }
}

/// Carries out the actions of a decision, in their order. A refusal does not stop the others; unreachable brokers do.
pub async fn carry_out(
    scope: &Scope,
    work: &mut Work,
    decision: &Decision,
) -> Result<Outcome, ReconcileError> {
    let mut refused: Option<Verdict> = None;
    for action in &decision.actions {
        match action {
            Action::AddFinalizer => scope.add_finalizer(&mut work.object).await?,
            Action::RemoveFinalizer => scope.remove_finalizer(&mut work.object).await?,
            Action::AllowDeletion { why } => {
                if let Some(why) = why {
                    scope.record_event(&work.object, EventType::Normal, "TopicKept", why).await;
                }
                scope.remove_finalizer(&mut work.object).await?;
                return Ok(Outcome::Released);
            }
            action => {
                if let Action::Create { .. } = action {
                    announce_creation(scope, work, decision).await?;
                }
                match change_topic(scope, work, action).await {
                    Ok(()) => {}
                    Err(KafkaError::Unreachable(why)) => {
                        return Ok(Outcome::Failed(Verdict::new(Reason::BrokerUnreachable, why)));
                    }
                    // The other actions can still succeed.
                    Err(KafkaError::Refused(refusal)) => {
                        refused.get_or_insert(rejected(&work.object, action, &refusal));
                    }
                }
            }
        }
    }
    Ok(refused.map_or(Outcome::Done, Outcome::Failed))
}

/// Marks the topic as being created. If the response gets lost, a topic that matches the spec is then recognized as
/// created by this object. With `adoptionPolicy: Never` the mark has to be stored first; otherwise the topic would be
/// adopted anyway.
async fn announce_creation(
    scope: &Scope,
    work: &mut Work,
    decision: &Decision,
) -> Result<(), ReconcileError> {
    let verdict = &decision.verdict;
    let observed = decision.observed.as_ref();
    if work.object.spec.adoption_policy == AdoptionPolicy::Never {
        return update_status(scope, work, verdict, observed).await;
    }
    work.object.status = Some(status(&work.object, verdict, observed, &Time(Timestamp::now())));
    Ok(())
}

/// Carries out one action at the brokers, and reports it by an Event.
async fn change_topic(scope: &Scope, work: &mut Work, action: &Action) -> Result<(), KafkaError> {
    let object = &mut work.object;
    let name = topic_name(object);
    let kafka = work.observation.kafka()?;

    let event = match action {
        Action::Create { partitions, replicas, settings, vanished } => {
            create(kafka, object, *partitions, *replicas, settings, vanished.as_deref()).await?
        }
        Action::Adopt { id, previous } => Some(adopt(object, id, previous.as_deref())),
        Action::Alter { changes, drift } => Some(alter(kafka, &name, changes, *drift).await?),
        Action::Grow { from, to, drift } => {
            kafka.grow(&name, *to).await?;
            let note = format!("grew the topic {name} from {from} to {}", plural(*to, "partition"));
            Some(if *drift { Event::warning("TopicGrown", note) } else { Event::normal("TopicGrown", note) })
        }
        Action::Resize { to, drift } => resize(kafka, &name, *to, *drift).await?,
        Action::Delete { id } => {
            let is_deleted = kafka.delete(id).await?;
            let note = format!("deleted the topic {name} with the id {id} and its records");
            is_deleted.then(|| Event::normal("TopicDeleted", note))
        }
        Action::AddFinalizer | Action::RemoveFinalizer | Action::AllowDeletion { .. } => None,
    };

    if let Some(Event { kind, reason, note }) = event {
        scope.record_event(object, kind, reason, &note).await;
    }
    Ok(())
}

/// How an action that has changed something is reported.
struct Event {
    kind: EventType,
    reason: &'static str,
    note: String,
}

impl Event {
    fn normal(reason: &'static str, note: String) -> Event {
        Event { kind: EventType::Normal, reason, note }
    }

    fn warning(reason: &'static str, note: String) -> Event {
        Event { kind: EventType::Warning, reason, note }
    }
}

/// Creates the topic, and records its id. `vanished`: the id of the topic that the object has managed before.
async fn create(
    kafka: &mut Kafka,
    object: &mut ChronikTopic,
    partitions: i32,
    replicas: Option<i32>,
    settings: &BTreeMap<String, String>,
    vanished: Option<&str>,
) -> Result<Option<Event>, KafkaError> {
    let name = topic_name(object);
    let created = match kafka.create(&name, partitions, replicas, settings.clone()).await {
        Err(error) if error.is_topic_exists() => {
            // Another client was faster, or the brokers' metadata was outdated: decide again.
            clear_creation_mark(object);
            return Ok(None);
        }
        other => other?,
    };
    set_topic_id(object, created.id.clone());

    let details = format!(
        "with {} and {}, id {}",
        plural(created.partitions, "partition"),
        plural(created.replicas.current, "replica"),
        created.id
    );
    Ok(Some(match vanished {
        None => Event::normal("TopicCreated", format!("created the topic {name} {details}")),
        Some(id) => Event::warning(
            "TopicRecreated",
            format!(
                "the topic {name} with the id {id} no longer existed; recreated it without records, {details}"
            ),
        ),
    }))
}

/// Records the id of an existing topic. `previous`: the id of the topic that it replaces.
fn adopt(object: &mut ChronikTopic, id: &str, previous: Option<&str>) -> Event {
    let name = topic_name(object);
    set_topic_id(object, id.to_string());

    let note = match previous {
        None => format!("this object now manages the existing topic {name} with the id {id}"),
        Some(old) => format!(
            "another client has deleted and recreated the topic {name} (old id {old}, new id {id}); this \
             object now manages the new one"
        ),
    };
    Event::normal("TopicAdopted", note)
}

async fn alter(
    kafka: &mut Kafka,
    name: &str,
    changes: &[Difference],
    drift: bool,
) -> Result<Event, KafkaError> {
    let wanted: Vec<_> =
        changes.iter().map(|change| (change.setting.clone(), change.wanted.clone())).collect();
    kafka.alter(&KafkaResource::Topic(name.to_string()), &wanted).await?;

    let list = changes.iter().map(describe).collect::<Vec<_>>().join("; ");
    Ok(if drift {
        Event::warning("DriftCorrected", format!("restored after a change by another client: {list}"))
    } else {
        Event::normal("SettingsChanged", list)
    })
}

/// Begins the moves to another number of replicas. There is nothing to report if no partition needs one.
async fn resize(
    kafka: &mut Kafka,
    name: &str,
    replicas: i32,
    drift: bool,
) -> Result<Option<Event>, KafkaError> {
    let moved = kafka.resize(name, replicas).await?;
    if moved == 0 {
        return Ok(None);
    }

    let note = format!(
        "changing {} of the topic {name} to {}",
        plural(moved, "partition"),
        plural(replicas, "replica")
    );
    Ok(Some(if drift {
        Event::warning("DriftCorrected", format!("{note}, after a change by another client"))
    } else {
        Event::normal("ReplicasChanging", note)
    }))
}

fn set_topic_id(object: &mut ChronikTopic, id: String) {
    object.status.get_or_insert_default().topic_id = Some(id);
}

/// Removes the mark of [`announce_creation`], because this object has not created the topic.
fn clear_creation_mark(object: &mut ChronikTopic) {
    let status = object.status.get_or_insert_default();
    let now = Time(Timestamp::now());
    let reason = Reason::TopicExists.name();
    let generation = object.metadata.generation;
    conditions::set(&mut status.conditions, &now, generation, "Synced", false, reason, "");
}

fn describe(change: &Difference) -> String {
    let text = |value: &Option<String>| value.clone().unwrap_or_else(|| "not set".to_string());
    format!("{} from {} to {}", change.setting, text(&change.found), text(&change.wanted))
}

/// Updates the status if it has changed.
pub async fn update_status(
    scope: &Scope,
    work: &mut Work,
    verdict: &Verdict,
    observed: Option<&Observed>,
) -> Result<(), ReconcileError> {
    let new = status(&work.object, verdict, observed, &Time(Timestamp::now()));
    if work.stored_status.as_ref() != Some(&new) {
        scope.patch_status(&work.object, &new).await?;
        work.stored_status = Some(new.clone());
    }
    work.object.status = Some(new);
    Ok(())
}
