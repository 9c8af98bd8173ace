//! The life cycle of a certificate authority. Its key is replaced in three steps: the new one is trusted, it signs, and the
//! old one is dropped.

use anyhow::{Context, Result, ensure};
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::files::Files;
use crate::certificates::{Authority, CA_CERTIFICATE, CA_KEY};

const SIGNER: [&str; 2] = [CA_CERTIFICATE, CA_KEY];
const NEXT: [&str; 2] = ["next.crt", "next.key"];
const OLD: &str = "old.crt";
const LOADED_AT: &str = "loaded-at";
/// The Event reasons of the steps that can be requested.
pub const RENEWED: &str = "AuthorityRenewed";
pub const KEY_TRUSTED: &str = "KeyTrusted";

/// The content of an authority's Secret.
#[derive(Clone, Default)]
pub struct Keys {
    /// Missing while a lost key is replaced.
    pub signer: Option<Authority>,
    /// The new key, which is already trusted, but does not sign yet.
    pub next: Option<Authority>,
    /// Certificates that are still trusted.
    pub old: String,
    /// Since when all brokers have had the files of this step.
    pub loaded_at: Option<Timestamp>,
}

/// What the next step depends on.
#[derive(Clone, Copy, Default)]
pub struct StepInput {
    pub now: Timestamp,
    pub overlap: SignedDuration,
    pub renewal_requested: bool,
    pub replacement_requested: bool,
    /// Whether all brokers have the files of this step.
    pub is_loaded: bool,
    /// Whether the cluster is paused. The Secrets of users are not updated then, so clients could not load a new key.
    pub is_paused: bool,
}

impl Keys {
    pub fn read(files: &Files) -> Result<Keys> {
        let authority = |[certificate, key]: [&str; 2]| {
            let load = |text: &String| {
                Authority::load(text, files.get(key).with_context(|| format!("it has no {key}"))?)
            };
            files.get(certificate).map(load).transpose()
        };
        let signer = authority(SIGNER)?;
        let next = authority(NEXT)?;
        ensure!(signer.is_some() || next.is_some(), "it has no {CA_CERTIFICATE}");
        let loaded_at = files.get(LOADED_AT).and_then(|time| time.parse().ok());
        Ok(Keys { signer, next, old: files.get(OLD).cloned().unwrap_or_default(), loaded_at })
    }

    pub fn files(&self) -> Files {
        let mut files = Files::new();
        for ([certificate, key], authority) in [(SIGNER, &self.signer), (NEXT, &self.next)] {
            if let Some(own) = authority.as_ref().map(Authority::own).cloned() {
                files.extend([(certificate.into(), own.certificate), (key.into(), own.key)]);
            }
        }
        files.extend((!self.old.is_empty()).then(|| (OLD.into(), self.old.clone())));
        files.extend(self.loaded_at.map(|time| (LOADED_AT.into(), time.to_string())));
        files
    }

    /// The certificates to trust.
    pub fn trust(&self) -> String {
        self.signer.iter().chain(&self.next).map(|one| &*one.own().certificate).chain([&*self.old]).collect()
    }

    /// Takes the step that is due, and returns reason and note of its Event.
    pub fn advance(&mut self, at: StepInput) -> Result<Option<(&'static str, &'static str)>> {
        let is_replacing = self.next.is_some() || !self.old.is_empty();
        let is_step_due = at.is_loaded && self.step_at(at.overlap).is_some_and(|time| time <= at.now);

        let event = if self.signer.is_none() && !is_replacing {
            self.signer = Some(Authority::new(at.now)?);
            ("AuthorityCreated", "was created")
        } else if at.replacement_requested && self.next.is_none() {
            self.next = Some(Authority::new(at.now)?);
            (KEY_TRUSTED, "has a new key, which is trusted and does not sign yet")
        } else if let Some(signer) =
            self.signer.as_mut().filter(|signer| at.renewal_requested || signer.needs_renewal(at.now))
        {
            *signer = signer.renewed(at.now)?;
            (RENEWED, "was renewed with the same key; the certificates that it has signed are reissued")
        } else if at.is_paused {
            // The overlap begins again after the pause.
            self.loaded_at = None;
            return Ok(None);
        } else if !is_step_due {
            // The overlap begins when all brokers have the files of this step.
            self.loaded_at = self.loaded_at.or((is_replacing && at.is_loaded).then_some(at.now));
            return Ok(None);
        } else if let Some(next) = self.next.take() {
            self.old.extend(self.signer.replace(next).map(|old| old.own().certificate.clone()));
            ("KeyInUse", "signs with its new key; the old one is still trusted")
        } else {
            self.old.clear();
            ("KeyDropped", "has dropped its old key, which is no longer trusted")
        };

        self.loaded_at = None;
        Ok(Some(event))
    }

    fn step_at(&self, overlap: SignedDuration) -> Option<Timestamp> {
        self.loaded_at?.checked_add(overlap).ok()
    }

    /// What comes next, while the key is replaced.
    pub fn next_step(&self, at: StepInput) -> Option<String> {
        let step = match (&self.next, self.old.is_empty()) {
            (Some(_), _) => "the new key begins to sign",
            (None, false) => "the old key is dropped",
            (None, true) => return None,
        };
        Some(match self.step_at(at.overlap) {
            Some(time) => format!("{step} at {time:.0}"),
            None if at.is_paused => format!("spec.paused has to be removed before {step}"),
            None => format!("all brokers have to load their certificates before {step}"),
        })
    }
}
