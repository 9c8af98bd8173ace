//! The records of streams groups (KIP-1071). All changes to such a group are made by records, which are applied in the same way
//! when they are created and when they are loaded.

use bytes::{BufMut, Bytes, BytesMut};
use chronik_base_protocol::flexible_structs;
use chronik_base_protocol::wire::flexible::Field;
use chronik_base_protocol::wire::streams::{self, Endpoint, KeyValue, TaskIds, Topology};
use kafka_protocol::protocol::StrBytes;

use super::super::epochs::{AssignedSince, Assignment, Current, MemberState};
use super::super::{GroupRecord, RecordError};
use super::TargetEpochValue;
use super::consumer::{decode_partition_epochs, encode_partition_epochs};
use crate::coordinator::{Reader, Writer};

/// The only version of these values.
const VERSION: i16 = 0;

/// `StreamsGroupMetadataKey`
const EPOCH: i16 = 17;
/// `StreamsGroupMemberMetadataKey`
const MEMBER: i16 = 19;
/// `StreamsGroupTargetAssignmentMetadataKey`
const TARGET_EPOCH: i16 = 20;
/// `StreamsGroupTargetAssignmentMemberKey`
const TARGET: i16 = 21;
/// `StreamsGroupCurrentMemberAssignmentKey`
const CURRENT: i16 = 22;
/// `StreamsGroupTopologyKey`
const TOPOLOGY: i16 = 23;

/// Kafka's numbers for the states of members.
const STATES: [(i8, MemberState); 4] = [
    (1, MemberState::Stable),
    (2, MemberState::UnrevokedPartitions),
    (3, MemberState::UnreleasedPartitions),
    (127, MemberState::Unknown),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in super::super) enum Role {
    Active,
    Standby,
}

/// A role and the id of a subtopology. With a partition number, it is a task in that role.
pub(in super::super) type TaskKey = (Role, StrBytes);
pub(in super::super) type Tasks = Assignment<TaskKey>;

/// The kind of a record, with the member id if that is part of the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in super::super) enum StreamsKey {
    Epoch,
    Topology,
    Member(StrBytes),
    TargetEpoch,
    Target(StrBytes),
    Current(StrBytes),
}

/// A decoded record. `None` is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in super::super) enum StreamsRecord {
    Epoch(Option<StreamsEpochValue>),
    Topology(Option<Topology>),
    Member(StrBytes, Option<StreamsMemberValue>),
    TargetEpoch(Option<TargetEpochValue>),
    Target(StrBytes, Option<Tasks>),
    Current(StrBytes, Option<Current<TaskKey>>),
}

/// `StreamsGroupMetadataValue`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) struct StreamsEpochValue {
    pub epoch: i32,
    /// A hash of the topology's topics, and of the settings of the assignor.
    pub metadata_hash: i64,
    /// The topology's epoch if its topics exist as it needs them, or else -1.
    pub validated_topology_epoch: i32,
}

flexible_structs! {
    /// `StreamsGroupMemberMetadataValue`
    StreamsMemberValue {
        instance_id: Option<StrBytes>,
        rack_id: Option<StrBytes>,
        client_id: StrBytes,
        client_host: StrBytes,
        rebalance_timeout_ms: i32,
        topology_epoch: i32,
        process_id: StrBytes,
        user_endpoint: Option<Endpoint>,
        client_tags: Vec<KeyValue>,
    }
}

impl StreamsKey {
    pub fn is_kind(kind: i16) -> bool {
        [EPOCH, MEMBER, TARGET_EPOCH, TARGET, CURRENT, TOPOLOGY].contains(&kind)
    }

    /// Decodes the key after its version, which determines the kind.
    pub fn decode(kind: i16, reader: &mut Reader<'_>) -> Result<(StrBytes, StreamsKey), RecordError> {
        let group = reader.string()?;
        let key = match kind {
            EPOCH => StreamsKey::Epoch,
            TOPOLOGY => StreamsKey::Topology,
            MEMBER => StreamsKey::Member(reader.string()?),
            TARGET_EPOCH => StreamsKey::TargetEpoch,
            TARGET => StreamsKey::Target(reader.string()?),
            CURRENT => StreamsKey::Current(reader.string()?),
            version => return Err(RecordError::Version { what: "a key", version }),
        };
        Ok((group, key))
    }
}

impl StreamsRecord {
    pub fn decode(key: StreamsKey, value: Option<&[u8]>) -> Result<StreamsRecord, RecordError> {
        Ok(match key {
            StreamsKey::Epoch => StreamsRecord::Epoch(value.map(StreamsEpochValue::decode).transpose()?),
            StreamsKey::Topology => StreamsRecord::Topology(value.map(decode_struct).transpose()?),
            StreamsKey::Member(id) => StreamsRecord::Member(id, value.map(decode_struct).transpose()?),
            StreamsKey::TargetEpoch => {
                StreamsRecord::TargetEpoch(value.map(TargetEpochValue::decode).transpose()?)
            }
            StreamsKey::Target(id) => StreamsRecord::Target(id, value.map(decode_target).transpose()?),
            StreamsKey::Current(id) => StreamsRecord::Current(id, value.map(decode_current).transpose()?),
        })
    }

    pub fn encode(&self, group: &str) -> GroupRecord {
        let (kind, member, value) = match self {
            StreamsRecord::Epoch(value) => (EPOCH, None, value.as_ref().map(StreamsEpochValue::encode)),
            StreamsRecord::Topology(value) => (TOPOLOGY, None, value.as_ref().map(encode_struct)),
            StreamsRecord::Member(id, value) => (MEMBER, Some(id), value.as_ref().map(encode_struct)),
            StreamsRecord::TargetEpoch(value) => {
                (TARGET_EPOCH, None, value.as_ref().map(TargetEpochValue::encode))
            }
            StreamsRecord::Target(id, value) => {
                (TARGET, Some(id), value.as_ref().map(|tasks| encode_struct(&task_lists(tasks))))
            }
            StreamsRecord::Current(id, value) => (CURRENT, Some(id), value.as_ref().map(encode_current)),
        };

        let mut key = Writer::new(kind);
        key.string(group);
        if let Some(member) = member {
            key.string(member);
        }
        GroupRecord { key: key.finish(), value }
    }
}

impl StreamsEpochValue {
    fn encode(&self) -> Bytes {
        let mut writer = Writer::new(VERSION);
        writer.i32(self.epoch);
        writer.i64(self.metadata_hash);
        writer.tagged(&[(0, &self.validated_topology_epoch.to_be_bytes())]);
        writer.finish()
    }

    fn decode(bytes: &[u8]) -> Result<StreamsEpochValue, RecordError> {
        let mut reader = Reader::new(bytes);
        reader.version("StreamsGroupMetadataValue", VERSION..=VERSION, VERSION)?;
        let (epoch, metadata_hash) = (reader.i32()?, reader.i64()?);
        let mut validated_topology_epoch = -1;
        reader.tagged(|tag, field| {
            if tag == 0 {
                validated_topology_epoch = field.i32()?;
            }
            Ok(())
        })?;
        Ok(StreamsEpochValue { epoch, metadata_hash, validated_topology_epoch })
    }
}

/// For values that are encoded as in the messages.
fn encode_struct(value: &impl Field) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_i16(VERSION);
    value.put(&mut bytes, VERSION);
    bytes.freeze()
}

fn decode_struct<T: Field>(bytes: &[u8]) -> Result<T, RecordError> {
    Reader::new(bytes).version("a value of a streams group", VERSION..=VERSION, VERSION)?;
    let mut rest = Bytes::copy_from_slice(bytes.get(2..).unwrap_or_default());
    T::get(&mut rest, VERSION).map_err(|_| RecordError::Malformed)
}

/// The tasks as messages and records list them.
pub(in super::super) fn task_lists(tasks: &Tasks) -> streams::Assignment {
    let mut lists = streams::Assignment::default();
    for ((role, subtopology), partitions) in tasks {
        let list = match role {
            Role::Active => &mut lists.active_tasks,
            Role::Standby => &mut lists.standby_tasks,
        };
        list.push(TaskIds {
            subtopology_id: subtopology.clone(),
            partitions: partitions.iter().copied().collect(),
        });
    }
    lists
}

/// The reverse of [`task_lists`].
pub(in super::super) fn tasks_of(active: &[TaskIds], standby: &[TaskIds]) -> Tasks {
    let mut tasks = Tasks::new();
    for (role, list) in [(Role::Active, active), (Role::Standby, standby)] {
        for ids in list.iter().filter(|ids| !ids.partitions.is_empty()) {
            tasks.entry((role, ids.subtopology_id.clone())).or_default().extend(&ids.partitions);
        }
    }
    tasks
}

fn decode_target(bytes: &[u8]) -> Result<Tasks, RecordError> {
    let lists: streams::Assignment = decode_struct(bytes)?;
    Ok(tasks_of(&lists.active_tasks, &lists.standby_tasks))
}

/// `StreamsGroupCurrentMemberAssignmentValue`
fn encode_current(current: &Current<TaskKey>) -> Bytes {
    let mut writer = Writer::new(VERSION);
    writer.i32(current.epoch);
    writer.i32(current.previous_epoch);
    writer
        .i8(STATES.iter().find(|(_, state)| *state == current.state).map_or(i8::MAX, |(number, _)| *number));

    for tasks in [&current.assigned, &current.pending_revocation] {
        for role in [Role::Active, Role::Standby] {
            let in_role = || tasks.iter().filter(|((its_role, _), _)| *its_role == role);
            writer.compact_array(in_role().count());
            for ((_, subtopology), partitions) in in_role() {
                writer.compact_string(subtopology);
                encode_partition_epochs(&mut writer, partitions);
            }
        }
        // There are no warm-up tasks.
        writer.compact_array(0);
    }
    writer.tagged(&[]);
    writer.finish()
}

fn decode_current(bytes: &[u8]) -> Result<Current<TaskKey>, RecordError> {
    let mut reader = Reader::new(bytes);
    reader.version("StreamsGroupCurrentMemberAssignmentValue", VERSION..=VERSION, VERSION)?;
    let (epoch, previous_epoch, number) = (reader.i32()?, reader.i32()?, reader.i8()?);
    let state =
        STATES.iter().find(|(known, _)| *known == number).map_or(MemberState::Unknown, |found| found.1);

    let assigned = decode_tasks(&mut reader, epoch)?;
    let pending_revocation = decode_tasks(&mut reader, epoch)?;
    reader.tags()?;
    Ok(Current { epoch, previous_epoch, state, assigned, pending_revocation })
}

/// Reads the three lists of active, standby and warm-up tasks. The last ones are dropped.
fn decode_tasks(reader: &mut Reader<'_>, member_epoch: i32) -> Result<AssignedSince<TaskKey>, RecordError> {
    let mut tasks = AssignedSince::new();
    for role in [Some(Role::Active), Some(Role::Standby), None] {
        for _ in 0..reader.array()? {
            let subtopology = reader.string()?;
            let partitions = decode_partition_epochs(reader, member_epoch)?;
            if let Some(role) = role.filter(|_| !partitions.is_empty()) {
                tasks.entry((role, subtopology)).or_default().extend(partitions);
            }
        }
    }
    Ok(tasks)
}
