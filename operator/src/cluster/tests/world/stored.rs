//! An object that the model keeps as the operator has written it.

use std::any::Any;
use std::fmt;
use std::sync::{Arc, OnceLock};

use serde::de::DeserializeOwned;
use serde_json::Value;

/// Parsing is slow without optimisation, so it is done once for each version of an object.
pub struct Stored {
    pub json: Value,
    typed: OnceLock<Box<dyn Any + Send + Sync>>,
}

impl Stored {
    pub fn new(json: Value) -> Arc<Stored> {
        Arc::new(Stored { json, typed: OnceLock::new() })
    }

    pub fn typed<K: DeserializeOwned + Send + Sync + 'static>(&self) -> &K {
        self.typed.get_or_init(|| Box::new(K::deserialize(&self.json).unwrap())).downcast_ref().unwrap()
    }
}

impl PartialEq for Stored {
    fn eq(&self, other: &Stored) -> bool {
        self.json == other.json
    }
}

impl Eq for Stored {}

impl fmt::Debug for Stored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.json["kind"], self.json["metadata"]["name"])
    }
}
