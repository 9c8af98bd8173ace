//! Tests of `chronik-logic-data` that need the controller's decisions.

mod large_decisions;
mod metadata;
mod throttles;
