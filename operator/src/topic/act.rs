//! Carries out the actions that were decided, and reports each of them by an Event.

use chronik_client::Resource as KafkaResource;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::runtime::events::EventType;

use super::Scope;
use super::decide::{Action, Decision, Observed, rejected};
use super::facts::{Difference, topic_name};
use super::fetch::Observation;
use super::status::status;
use crate::broker::kafka::KafkaError;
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

/// Carries out a decision.
pub async fn carry_out(
    scope: &Scope,
    work: &mut Work,
    decision: &Decision,
) -> Result<Outcome, ReconcileError> {
    let mut refused: Option<Verdict> = None;
    for action in &decision.actions {
        match action {
            Action::AddFinalizer => scope.set_finalizer(&mut work.object, true).await?,
            Action::RemoveFinalizer => scope.set_finalizer(&mut work.object, false).await?,
            Action::AllowDeletion { why } => {
                if let Some(why) = why {
                    scope.record_event(&work.object, EventType::Normal, "TopicKept", why).await;
                }
                scope.set_finalizer(&mut work.object, false).await?;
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
    let (verdict, observed) = (&decision.verdict, decision.observed.as_ref());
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
    let (kind, reason, note) = match action {
        Action::Create { partitions, replicas, settings, vanished } => {
            let created = match kafka.create(&name, *partitions, *replicas, settings.clone()).await {
                Err(error) if error.is_topic_exists() => {
                    // Another client was faster, or the brokers' metadata was outdated: decide again.
                    clear_creation_mark(object);
                    return Ok(());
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
            match vanished {
                None => (EventType::Normal, "TopicCreated", format!("created the topic {name} {details}")),
                Some(id) => (
                    EventType::Warning,
                    "TopicRecreated",
                    format!(
                        "the topic {name} with the id {id} no longer existed; recreated it without records, {details}"
                    ),
                ),
            }
        }
        Action::Adopt { id, previous } => {
            set_topic_id(object, id.clone());
            let note = match previous {
                None => format!("this object now manages the existing topic {name} with the id {id}"),
                Some(old) => format!(
                    "another client has deleted and recreated the topic {name} (old id {old}, new id {id}); this \
                     object now manages the new one"
                ),
            };
            (EventType::Normal, "TopicAdopted", note)
        }
        Action::Alter { changes, drift } => {
            let set = |d: &Difference| (d.setting.clone(), d.wanted.clone());
            let wanted: Vec<_> = changes.iter().map(set).collect();
            kafka.alter(&KafkaResource::Topic(name.clone()), &wanted).await?;
            let list = changes.iter().map(describe).collect::<Vec<_>>().join("; ");
            match drift {
                true => (
                    EventType::Warning,
                    "DriftCorrected",
                    format!("restored after a change by another client: {list}"),
                ),
                false => (EventType::Normal, "SettingsChanged", list),
            }
        }
        Action::Grow { from, to, drift } => {
            kafka.grow(&name, *to).await?;
            let note = format!("grew the topic {name} from {from} to {}", plural(*to, "partition"));
            (if *drift { EventType::Warning } else { EventType::Normal }, "TopicGrown", note)
        }
        Action::Resize { to, drift } => {
            let moved = kafka.resize(&name, *to).await?;
            if moved == 0 {
                return Ok(());
            }
            let note = format!(
                "changing {} of the topic {name} to {}",
                plural(moved, "partition"),
                plural(*to, "replica")
            );
            match drift {
                true => (
                    EventType::Warning,
                    "DriftCorrected",
                    format!("{note}, after a change by another client"),
                ),
                false => (EventType::Normal, "ReplicasChanging", note),
            }
        }
        Action::Delete { id } => {
            if !kafka.delete(id).await? {
                return Ok(());
            }
            (
                EventType::Normal,
                "TopicDeleted",
                format!("deleted the topic {name} with the id {id} and its records"),
            )
        }
        Action::AddFinalizer | Action::RemoveFinalizer | Action::AllowDeletion { .. } => return Ok(()),
    };
    scope.record_event(object, kind, reason, &note).await;
    Ok(())
}

fn set_topic_id(object: &mut ChronikTopic, id: String) {
    object.status.get_or_insert_default().topic_id = Some(id);
}

/// Removes the mark of [`announce_creation`], because this object has not created the topic.
fn clear_creation_mark(object: &mut ChronikTopic) {
    let status = object.status.get_or_insert_default();
    let now = Time(Timestamp::now());
    let (reason, generation) = (Reason::TopicExists.name(), object.metadata.generation);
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
