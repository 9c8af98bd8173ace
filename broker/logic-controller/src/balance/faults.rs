//! The faults of brokers, as a plan names them. Some prevent any plan.

use chronik_logic_data::health::{BrokerFacts, Condition, Fault};
use chronik_logic_data::metadata::{Impairment, MetadataImage};

fn faults(image: &MetadataImage) -> impl Iterator<Item = (i32, Fault)> {
    image.brokers().values().flat_map(|broker| {
        let reported = image.usage().fenced_partitions(broker.broker_id);
        let answer =
            reported.map(|fenced_partitions| Condition { fenced_partitions, ..Condition::recorded(broker) });
        BrokerFacts::new(broker, answer).faults().into_iter().map(|fault| (broker.broker_id.0, fault))
    })
}

/// A plan without one of the brokers would have to be undone when it returns.
fn prevents_plans(fault: Fault) -> bool {
    !matches!(fault, Fault::Impaired(Impairment::Full) | Fault::FencedPartitions(_))
}

fn sentence((id, fault): (i32, Fault)) -> String {
    let remedy = match fault {
        // That is usual for a moment after a start, or a change of the controller.
        Fault::Silent => return format!("Broker {id} has not reported its load yet."),
        Fault::Down => " Start it, or decommission and unregister it.",
        Fault::Impaired(Impairment::Full) => " Free space there, or reassign its partitions.",
        Fault::Impaired(_) | Fault::FencedPartitions(_) | Fault::Drained => "",
    };
    format!("{}.{remedy}", fault.describe(id).replacen("broker", "Broker", 1))
}

pub fn why_no_plan(image: &MetadataImage) -> Option<String> {
    faults(image).find(|(_, fault)| prevents_plans(*fault)).map(sentence)
}

/// One sentence for each fault with which plans are made, although they may not remove it.
pub fn obstacles(image: &MetadataImage) -> impl Iterator<Item = String> {
    faults(image).filter(|(_, fault)| !prevents_plans(*fault)).map(sentence)
}
