use proptest::prelude::*;
use uuid::Uuid;

use super::*;

fn topic(number: u8) -> TopicId {
    TopicId(Uuid::from_u128(number.into()))
}

/// Partition counts by topic, and members: id, instance id, subscribed topics, and current partitions.
#[derive(Clone, Debug)]
struct Case {
    counts: Vec<i32>,
    members: Vec<(StrBytes, Option<StrBytes>, BTreeSet<TopicId>, Partitions)>,
}

impl Case {
    fn new(counts: &[i32], members: &[&[u8]]) -> Case {
        let members = members.iter().enumerate().map(|(number, topics)| {
            let id = StrBytes::from_string(format!("m{number}"));
            (id, None, topics.iter().map(|number| topic(*number)).collect(), Partitions::new())
        });
        Case { counts: counts.to_vec(), members: members.collect() }
    }

    fn solve(&self, assignor: AssignorKind) -> Vec<Partitions> {
        let subscribed_topics: BTreeSet<_> =
            self.members.iter().flat_map(|(_, _, topics, _)| topics).collect();
        let topics = self.counts.iter().zip(0..).map(|(count, number)| (topic(number), *count));
        let topics: BTreeMap<_, _> = topics.filter(|(topic, _)| subscribed_topics.contains(topic)).collect();
        let subscribers = self.members.iter().map(|(id, instance_id, subscribed, current)| Subscriber {
            id,
            instance_id: instance_id.as_ref(),
            topics: Rc::new(subscribed.iter().filter(|topic| topics.contains_key(topic)).copied().collect()),
            current,
        });
        Problem { subscribers: subscribers.collect(), topics: topics.clone() }.solve(assignor)
    }

    /// Makes the assignments the members' current ones.
    fn apply(&mut self, assignments: Vec<Partitions>) {
        for (member, assignment) in self.members.iter_mut().zip(assignments) {
            member.3 = assignment;
        }
    }

    /// Checks that every subscribed partition has exactly one owner, which is subscribed to it.
    fn check(&self, assignments: &[Partitions]) {
        assert_eq!(assignments.len(), self.members.len());
        let mut owners = BTreeMap::new();
        for ((id, _, topics, _), assignment) in self.members.iter().zip(assignments) {
            for (topic, partitions) in assignment {
                assert!(topics.contains(topic), "{id} is not subscribed to {topic}");
                assert!(!partitions.is_empty());
                for partition in partitions {
                    assert_eq!(
                        owners.insert((*topic, *partition), id),
                        None,
                        "{topic}-{partition} has two owners"
                    );
                }
            }
        }
        for (count, number) in self.counts.iter().zip(0..) {
            if self.members.iter().any(|(_, _, topics, _)| topics.contains(&topic(number))) {
                for partition in 0..*count {
                    assert!(
                        owners.contains_key(&(topic(number), partition)),
                        "{number}-{partition} is not assigned"
                    );
                }
            }
        }
    }
}

fn size(assignment: &Partitions) -> usize {
    assignment.values().map(BTreeSet::len).sum()
}

fn partitions(all: &[(u8, &[i32])]) -> Partitions {
    partitions_of(
        all.iter().flat_map(|(number, partitions)| partitions.iter().map(move |p| (topic(*number), *p))),
    )
}

#[test]
fn range_gives_the_same_range_of_each_topic() {
    let case = Case::new(&[4, 4, 3], &[&[0, 1, 2], &[0, 1, 2], &[0, 1, 2]]);
    let assignments = case.solve(AssignorKind::Range);
    assert_eq!(assignments[0], partitions(&[(0, &[0, 1]), (1, &[0, 1]), (2, &[0])]));
    assert_eq!(assignments[1], partitions(&[(0, &[2]), (1, &[2]), (2, &[1])]));
    assert_eq!(assignments[2], partitions(&[(0, &[3]), (1, &[3]), (2, &[2])]));
}

#[test]
fn range_puts_static_members_first_by_their_instance_ids() {
    let mut case = Case::new(&[3], &[&[0], &[0], &[0]]);
    case.members[1].1 = Some(StrBytes::from_static_str("z"));
    case.members[2].1 = Some(StrBytes::from_static_str("a"));
    let assignments = case.solve(AssignorKind::Range);
    let firsts = [partitions(&[(0, &[2])]), partitions(&[(0, &[1])]), partitions(&[(0, &[0])])];
    assert_eq!(assignments, firsts);
}

#[test]
fn more_members_than_partitions_leave_some_without() {
    for assignor in [AssignorKind::Range, AssignorKind::Uniform] {
        let case = Case::new(&[2], &[&[0], &[0], &[0]]);
        let assignments = case.solve(assignor);
        case.check(&assignments);
        assert_eq!(assignments.iter().map(size).collect::<Vec<_>>(), [1, 1, 0]);
    }
}

#[test]
fn members_keep_an_extra_partition() {
    let mut case = Case::new(&[5], &[&[0], &[0]]);
    case.members[0].3 = partitions(&[(0, &[0, 1])]);
    case.members[1].3 = partitions(&[(0, &[2, 3, 4])]);
    let assignments = case.solve(AssignorKind::Uniform);
    assert_eq!(assignments, [case.members[0].3.clone(), case.members[1].3.clone()]);
}

#[test]
fn duplicate_and_missing_partitions_are_resolved() {
    let mut case = Case::new(&[3], &[&[0], &[0]]);
    case.members[0].3 = partitions(&[(0, &[0, 7]), (5, &[0])]);
    case.members[1].3 = partitions(&[(0, &[0, 1])]);
    let assignments = case.solve(AssignorKind::Uniform);
    case.check(&assignments);
    assert!(assignments[0][&topic(0)].contains(&0) && assignments[1][&topic(0)].contains(&1));
}

#[test]
fn empty_input_is_handled() {
    for assignor in [AssignorKind::Range, AssignorKind::Uniform] {
        assert_eq!(Case::new(&[3], &[]).solve(assignor), []);
        assert_eq!(Case::new(&[3], &[&[], &[]]).solve(assignor), [Partitions::new(), Partitions::new()]);
        assert_eq!(Case::new(&[0], &[&[0]]).solve(assignor), [Partitions::new()]);
    }
}

fn cases() -> impl Strategy<Value = Case> {
    let subscriptions = proptest::collection::vec(proptest::collection::btree_set(0u8..4, 0..4), 1..8);
    (proptest::collection::vec(0i32..12, 4), subscriptions).prop_map(|(counts, subscriptions)| {
        let subscriptions: Vec<Vec<u8>> =
            subscriptions.into_iter().map(|topics| topics.into_iter().collect()).collect();
        Case::new(&counts, &subscriptions.iter().map(Vec::as_slice).collect::<Vec<_>>())
    })
}

/// The number of partitions that members have gained.
fn moved(before: &[Partitions], after: &[Partitions]) -> usize {
    let moved = before.iter().zip(after).flat_map(|(before, after)| {
        after.iter().map(|(topic, partitions)| match before.get(topic) {
            Some(before) => partitions.difference(before).count(),
            None => partitions.len(),
        })
    });
    moved.sum()
}

proptest! {
    #[test]
    fn every_partition_is_assigned_once_and_stays(mut case in cases(), range: bool) {
        let assignor = if range { AssignorKind::Range } else { AssignorKind::Uniform };
        let assignments = case.solve(assignor);
        case.check(&assignments);
        case.apply(assignments.clone());
        prop_assert_eq!(case.solve(assignor), assignments);
    }

    #[test]
    fn uniform_is_balanced_with_equal_subscriptions(counts in proptest::collection::vec(0i32..12, 4), members in 1usize..9) {
        let case = Case::new(&counts, &vec![&[0u8, 1, 2, 3][..]; members]);
        let assignments = case.solve(AssignorKind::Uniform);
        let sizes: Vec<_> = assignments.iter().map(size).collect();
        prop_assert!(sizes.iter().max().unwrap() - sizes.iter().min().unwrap() <= 1, "{:?}", sizes);
    }

    /// No member has two partitions more than another subscriber of one of its topics.
    #[test]
    fn uniform_is_balanced_with_different_subscriptions(case in cases()) {
        let assignments = case.solve(AssignorKind::Uniform);
        for (giver, assignment) in assignments.iter().enumerate() {
            for (taker, (_, _, topics, _)) in case.members.iter().enumerate() {
                let better = size(assignment) > size(&assignments[taker]) + 1 && assignment.keys().any(|topic| topics.contains(topic));
                prop_assert!(!better, "{} has {:?}, {} only {:?}", giver, assignment, taker, &assignments[taker]);
            }
        }
    }

    /// When a member leaves or joins a group with equal subscriptions, no more partitions move than necessary.
    #[test]
    fn uniform_moves_as_few_partitions_as_possible(counts in proptest::collection::vec(0i32..12, 4), members in 2usize..9, leaves in 0usize..8) {
        let mut case = Case::new(&counts, &vec![&[0u8, 1, 2, 3][..]; members]);
        let assignments = case.solve(AssignorKind::Uniform);
        case.apply(assignments.clone());
        let gone = case.members.remove(leaves % members);
        let mut before = assignments;
        before.remove(leaves % members);
        let after = case.solve(AssignorKind::Uniform);
        case.check(&after);
        prop_assert_eq!(moved(&before, &after), size(&gone.3));
        case.apply(after.clone());
        case.members.push((gone.0, None, gone.2, Partitions::new()));
        let again = case.solve(AssignorKind::Uniform);
        case.check(&again);
        let came = size(again.last().unwrap());
        let mut extended = after;
        extended.push(Partitions::new());
        prop_assert_eq!(moved(&extended, &again), came);
    }
}
