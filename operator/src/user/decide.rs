//! Decides what to do about a user. Pure functions: after the actions of a decision, the next one has none.

use std::collections::BTreeMap;

use chronik_logic_data::security::acl::Acl;
use chronik_logic_data::security::quota::Kind;
use chronik_logic_data::security::users::ScramMechanism;
use kube::ResourceExt;

use super::facts::Facts;
use super::secret::{self, Cause};
use super::wanted;
use crate::broker::kafka::Account;
use crate::crd::ChronikUser;
use crate::dependent::{
    ClusterFacts, Dependent, ParentDeletion, Reason, Verdict, has_finalizer, is_being_deleted,
};

/// The beginning of [`OPERATOR_USER`](crate::certificates::OPERATOR_USER).
const RESERVED: &str = "chronik:";

/// One step towards the wanted state. It is only taken if all steps before it have succeeded.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    AddFinalizer,
    /// `kept`: why the user is not removed from the brokers.
    AllowDeletion {
        kept: Option<String>,
    },
    AddAcls(Vec<Acl>),
    RemoveAcls(Vec<Acl>),
    /// Removes the ACLs that the user may have from a time when the cluster had an authorizer.
    RemoveDormantAcls,
    AlterQuotas(Vec<(Kind, Option<f64>)>),
    WriteSecret(Cause),
    /// Gives the brokers the password in the Secret.
    SetPassword(ScramMechanism),
    DeletePassword(ScramMechanism),
}

#[derive(Clone, Debug, PartialEq)]
pub struct Decision {
    pub actions: Vec<Action>,
    /// What holds after the actions.
    pub verdict: Verdict,
}

/// Decides what to do for an object, and what its status should say.
pub fn decide(object: &ChronikUser, facts: &Facts) -> Decision {
    let decision = if is_being_deleted(object) {
        let verdict = Verdict::new(Reason::Applying, "this object is being deleted");
        deletion(object, facts).map(|actions| Decision { actions, verdict })
    } else {
        update(object, facts)
    };
    decision.unwrap_or_else(|verdict| Decision { actions: Vec::new(), verdict })
}

fn update(object: &ChronikUser, facts: &Facts) -> Result<Decision, Verdict> {
    check_name(object, facts)?;
    let cluster = facts.cluster.ready(object.cluster())?;
    let account = facts.account.as_ref().map_err(Verdict::clone)?;

    // ACLs and quotas are in place before a new user can log in. A problem of one part does not hold up the others: rights
    // can be taken away although a Secret is missing.
    let quotas = Ok(quotas(&wanted::quotas(object), account).into_iter().collect());
    let parts = [acls(object, account), quotas, credentials(object, facts, account)];
    let problem = parts.iter().rev().find_map(|part| part.clone().err());
    let mut actions: Vec<Action> = parts.into_iter().flatten().flatten().collect();
    if cluster.paused && !actions.is_empty() {
        return Err(paused(object));
    }
    // The finalizer is only added here, so that an object which never reached the brokers can be deleted without them.
    if !has_finalizer(object) {
        actions.insert(0, Action::AddFinalizer);
    }
    let synced =
        || Verdict::new(Reason::Synced, format!("the user {} matches the spec", object.managed_name()));
    Ok(Decision { actions, verdict: problem.unwrap_or_else(synced) })
}

/// Fails if this object must not change the user: the name is reserved, or another object manages it.
fn check_name(object: &ChronikUser, facts: &Facts) -> Result<(), Verdict> {
    let name = object.managed_name();
    if name.starts_with(RESERVED) {
        let why = format!(
            "names that begin with {RESERVED} are reserved for the operator. Create this object with another userName"
        );
        return Err(Verdict::new(Reason::ReservedName, why));
    }
    let Some(other) = &facts.conflicting_object else { return Ok(()) };
    let why =
        format!("the user {name} is already managed by the older ChronikUser {other}. Delete one of the two");
    Err(Verdict::new(Reason::Conflict, why))
}

fn acls(object: &ChronikUser, account: &Account) -> Result<Vec<Action>, Verdict> {
    let wanted = wanted::acls(object)?;
    let Some(found) = &account.acls else {
        let why = format!(
            "spec.acls has no effect, and every user may do everything. Set spec.authorization of the cluster {}, and wait \
             until its brokers have restarted",
            object.cluster()
        );
        return if wanted.is_empty() {
            Ok(Vec::new())
        } else {
            Err(Verdict::new(Reason::AuthorizationDisabled, why))
        };
    };
    // In this order, what both the old and the new rules allow or deny is never interrupted.
    let add = some(wanted.difference(found).cloned()).map(Action::AddAcls);
    let remove = some(found.difference(&wanted).cloned()).map(Action::RemoveAcls);
    Ok(add.into_iter().chain(remove).collect())
}

fn quotas(wanted: &BTreeMap<Kind, f64>, account: &Account) -> Option<Action> {
    let differing = Kind::VALUES.into_iter().filter(|kind| wanted.get(kind) != account.quotas.get(kind));
    some(differing.map(|kind| (kind, wanted.get(&kind).copied()))).map(Action::AlterQuotas)
}

fn credentials(object: &ChronikUser, facts: &Facts, account: &Account) -> Result<Vec<Action>, Verdict> {
    let Some(found) = &facts.secret else { return Ok(Vec::new()) };
    let found = found.as_ref().map_err(Verdict::clone)?;
    if found.stored.as_ref().is_some_and(|stored| !secret::is_own(object, stored)) {
        let why = format!(
            "the Secret {} already exists, and does not belong to this ChronikUser. Delete it, \
             or create this object under another name with userName: {}",
            object.name_any(),
            wanted::name(object)
        );
        return Err(Verdict::new(Reason::SecretTaken, why));
    }

    let mut actions: Vec<Action> =
        secret::difference(object, found, facts.now).map(Action::WriteSecret).into_iter().collect();
    if let Some(mechanism) = wanted::mechanism(object) {
        let sent = object.status.as_ref().and_then(|status| status.password_revision.clone());
        let is_sent = actions.is_empty() && sent == found.stored.as_ref().map(secret::revision);
        if !is_sent || !account.passwords.contains(&mechanism) {
            actions.push(Action::SetPassword(mechanism));
        }
        let others = account.passwords.iter().copied().filter(|other| *other != mechanism);
        actions.extend(others.map(Action::DeletePassword));
    }
    Ok(actions)
}

/// The actions for an object that is being deleted: they remove its user from the brokers, if possible, and then the
/// finalizer. `Err` says why the deletion has to wait. Kubernetes deletes the Secret with its owner.
fn deletion(object: &ChronikUser, facts: &Facts) -> Result<Vec<Action>, Verdict> {
    if !has_finalizer(object) {
        return Ok(Vec::new());
    }
    // An object that does not manage its user must not remove it.
    if check_name(object, facts).is_err() {
        return Ok(vec![Action::AllowDeletion { kept: None }]);
    }

    let keep = |why: &str| Ok(vec![Action::AllowDeletion { kept: Some(why.to_string()) }]);
    let account = match &facts.cluster {
        // The cluster is in the same namespace and goes with it. The user stays on the volumes, if they are retained.
        _ if facts.parent_deletion == Some(ParentDeletion::Namespace) => {
            return keep("the namespace is being deleted");
        }
        ClusterFacts::Missing => return keep("its cluster does not exist any more"),
        ClusterFacts::BeingDeleted => return keep("its cluster is being deleted"),
        ClusterFacts::Found(cluster) if cluster.paused => Err(paused(object)),
        ClusterFacts::Found(_) => facts.account.clone(),
    };

    match account {
        Ok(account) => {
            // The passwords go first, so that nobody logs in while the ACLs that deny access are being removed. They are
            // only deleted if this object manages passwords, which is when it has a SCRAM mechanism.
            let passwords = account.passwords.iter().copied().filter(|_| wanted::mechanism(object).is_some());
            let mut actions: Vec<Action> = passwords.map(Action::DeletePassword).collect();
            actions.extend(some(account.acls.iter().flatten().cloned()).map(Action::RemoveAcls));
            actions.extend(account.acls.is_none().then_some(Action::RemoveDormantAcls));
            // With no wanted quotas, all existing ones are removed.
            actions.extend(quotas(&BTreeMap::new(), &account));
            actions.push(Action::AllowDeletion { kept: None });
            Ok(actions)
        }
        // The finalizer must not block the deletion of the CRD. The other parent, the namespace, was handled above.
        Err(verdict) if facts.parent_deletion.is_some() => keep(&verdict.message),
        Err(Verdict { reason, message }) => {
            let why = format!(
                "the user cannot be removed yet: {message}. To delete this object and let the user keep its access, remove the \
                 finalizer {}",
                ChronikUser::FINALIZER
            );
            Err(Verdict::new(reason, why))
        }
    }
}

fn paused(object: &ChronikUser) -> Verdict {
    let why = format!("changes wait while the cluster {} has spec.paused", object.cluster());
    Verdict::new(Reason::ClusterPaused, why)
}

/// The items, if there are any.
fn some<T>(items: impl Iterator<Item = T>) -> Option<Vec<T>> {
    Some(items.collect::<Vec<T>>()).filter(|items| !items.is_empty())
}
