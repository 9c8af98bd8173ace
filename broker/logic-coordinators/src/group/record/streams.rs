//! The records of streams groups (KIP-1071). All changes to such a group are made by records, which are applied in the same way
//! when they are created and when they are loaded.

use bytes::{BufMut, Bytes, BytesMut};
use chronik_base_protocol::wire::streams::{self, DescribedTasks, Endpoint, KeyValue, Topology};
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};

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
#[derive(Clone, Debug, PartialEq)]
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

/// `StreamsGroupMemberMetadataValue`
#[derive(Clone, Debug, Default, PartialEq)]
pub(in super::super) struct StreamsMemberValue {
    pub instance_id: Option<StrBytes>,
    pub rack_id: Option<StrBytes>,
    pub client_id: StrBytes,
    pub client_host: StrBytes,
    pub rebalance_timeout_ms: i32,
    pub topology_epoch: i32,
    pub process_id: StrBytes,
    pub user_endpoint: Option<Endpoint>,
    pub client_tags: Vec<KeyValue>,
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
            StreamsKey::Member(id) => {
                StreamsRecord::Member(id, value.map(StreamsMemberValue::decode).transpose()?)
            }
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
            StreamsRecord::Member(id, value) => {
                (MEMBER, Some(id), value.as_ref().map(StreamsMemberValue::encode))
            }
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

impl StreamsMemberValue {
    /// Its strings are written as bytes, which have the same encoding and may be as long as in a request.
    fn encode(&self) -> Bytes {
        let mut writer = Writer::new(VERSION);
        for text in [&self.instance_id, &self.rack_id] {
            match text {
                Some(text) => writer.compact_bytes(text.as_bytes()),
                None => writer.compact_null(),
            }
        }
        writer.compact_bytes(self.client_id.as_bytes());
        writer.compact_bytes(self.client_host.as_bytes());
        writer.i32(self.rebalance_timeout_ms);
        writer.i32(self.topology_epoch);
        writer.compact_bytes(self.process_id.as_bytes());

        writer.i8(if self.user_endpoint.is_some() { 1 } else { -1 });
        if let Some(endpoint) = &self.user_endpoint {
            writer.compact_bytes(endpoint.host.as_bytes());
            writer.i16(endpoint.port.cast_signed());
            writer.tagged(&[]);
        }

        writer.compact_array(self.client_tags.len());
        for tag in &self.client_tags {
            writer.compact_bytes(tag.key.as_bytes());
            writer.compact_bytes(tag.value.as_bytes());
            writer.tagged(&[]);
        }
        writer.tagged(&[]);
        writer.finish()
    }

    fn decode(bytes: &[u8]) -> Result<StreamsMemberValue, RecordError> {
        let mut reader = Reader::new(bytes);
        reader.version("StreamsGroupMemberMetadataValue", VERSION..=VERSION, VERSION)?;
        let mut value = StreamsMemberValue {
            instance_id: reader.string_or_null()?,
            rack_id: reader.string_or_null()?,
            client_id: reader.string()?,
            client_host: reader.string()?,
            rebalance_timeout_ms: reader.i32()?,
            topology_epoch: reader.i32()?,
            process_id: reader.string()?,
            user_endpoint: None,
            client_tags: Vec::new(),
        };

        if reader.i8()? > 0 {
            let endpoint = Endpoint::default().with_host(reader.string()?);
            value.user_endpoint = Some(endpoint.with_port(reader.i16()?.cast_unsigned()));
            reader.tags()?;
        }
        for _ in 0..reader.array()? {
            value
                .client_tags
                .push(KeyValue::default().with_key(reader.string()?).with_value(reader.string()?));
            reader.tags()?;
        }
        reader.tags()?;
        Ok(value)
    }
}

/// For values that are encoded as in the messages.
fn encode_struct(value: &impl Encodable) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_i16(VERSION);
    value.encode(&mut bytes, VERSION).expect("the version has all fields of these structs");
    bytes.freeze()
}

fn decode_struct<T: Decodable>(bytes: &[u8]) -> Result<T, RecordError> {
    Reader::new(bytes).version("a value of a streams group", VERSION..=VERSION, VERSION)?;
    let mut rest = Bytes::copy_from_slice(bytes.get(2..).unwrap_or_default());
    T::decode(&mut rest, VERSION).map_err(|_| RecordError::Malformed)
}

/// The id and the partitions of each subtopology that has tasks in this role.
pub(in super::super) fn in_role(tasks: &Tasks, role: Role) -> impl Iterator<Item = (StrBytes, Vec<i32>)> {
    let found = tasks.iter().filter(move |((its_role, _), _)| *its_role == role);
    found.map(|((_, subtopology), partitions)| (subtopology.clone(), partitions.iter().copied().collect()))
}

/// The tasks as descriptions and records list them.
pub(in super::super) fn task_lists(tasks: &Tasks) -> streams::Assignment {
    let list = |role: Role| {
        in_role(tasks, role)
            .map(|(id, partitions)| {
                DescribedTasks::default().with_subtopology_id(id).with_partitions(partitions)
            })
            .collect()
    };
    streams::Assignment::default()
        .with_active_tasks(list(Role::Active))
        .with_standby_tasks(list(Role::Standby))
}

/// Collects the partitions of subtopologies by their roles.
pub(in super::super) fn tasks_of<'a>(
    lists: impl Iterator<Item = (Role, &'a StrBytes, &'a Vec<i32>)>,
) -> Tasks {
    let mut tasks = Tasks::new();
    for (role, subtopology, partitions) in lists.filter(|(_, _, partitions)| !partitions.is_empty()) {
        tasks.entry((role, subtopology.clone())).or_default().extend(partitions);
    }
    tasks
}

fn decode_target(bytes: &[u8]) -> Result<Tasks, RecordError> {
    let lists: streams::Assignment = decode_struct(bytes)?;
    let active = lists.active_tasks.iter().map(|ids| (Role::Active, ids));
    let standby = lists.standby_tasks.iter().map(|ids| (Role::Standby, ids));
    Ok(tasks_of(active.chain(standby).map(|(role, ids)| (role, &ids.subtopology_id, &ids.partitions))))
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
