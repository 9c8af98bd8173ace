//! The allowed differences, and their reasons.

use serde_json::Value;

use crate::differences::Difference;
use crate::schema::Versions;

/// Allows differences of an API at a path.
pub struct Rule {
    /// `*` stands for any text.
    pub api: &'static str,
    pub versions: Versions,
    /// As in [`Difference::path`]; `*` stands for any text.
    pub path: &'static str,
    /// Only in cases with such a name; `*` stands for any text.
    pub case: &'static str,
    /// Only with these values, Kafka's and Chronik's, as JSON; `*` stands for any text.
    pub values: [&'static str; 2],
    pub why: &'static str,
}

const ALL: Versions = Versions(0, i16::MAX);

const fn allowed(
    api: &'static str,
    path: &'static str,
    values: [&'static str; 2],
    why: &'static str,
) -> Rule {
    Rule { api, versions: ALL, path, case: "*", values, why }
}

/// Limits a rule to cases with such a name.
const fn in_case(case: &'static str, rule: Rule) -> Rule {
    Rule { case, ..rule }
}

/// In place of a field, an element or a setting that only the other server has.
const ABSENT: &str = "\"(absent)\"";
const TEXT: &str = "\"*\"";

const OF_THE_AUTHORIZER: &str =
    "in Kafka, this is a setting of a plugin, which it lists only where it is set";
const NOT_LISTED: &str = "Kafka has this setting, but does not list it";
const OF_A_DELETED_RECORD: &str = "for the greatest timestamp, Kafka returns a record that is deleted";

/// All rules. The first one that matches applies. In a full run, a rule that is not needed is an error.
pub const RULES: &[Rule] = &[
    allowed("*", "*ErrorMessage", [TEXT, TEXT], "a text for people, which both servers have"),
    allowed("ApiVersions", "ApiKeys[*]", ["*", ABSENT], "Chronik advertises only what it supports"),
    allowed(
        "GetTelemetrySubscriptions",
        "DeltaTemporality",
        ["true", "false"],
        "Chronik asks for cumulative sums, like those of Prometheus",
    ),
    allowed(
        "DescribeConfigs",
        "Results[*].Configs[*]",
        ["*", ABSENT],
        "Chronik does not list settings that have no effect",
    ),
    allowed("DescribeConfigs", "Results[*].Configs[chronik.*]", [ABSENT, "*"], "Chronik's own settings"),
    allowed("CreateTopics", "Topics[*].Configs[chronik.*]", [ABSENT, "*"], "Chronik's own settings"),
    allowed("DescribeConfigs", "*.Documentation", [TEXT, TEXT], "a text for people, which both servers have"),
    allowed("*", "", ["\"(silent)\"", "*"], "Kafka's handler throws an exception and never responds"),
    allowed("*", "*ErrorMessage", ["null", TEXT], "Chronik explains more errors"),
    allowed(
        "DescribeConfigs",
        "Results[4,1].Configs[listener*",
        ["*", "*"],
        "Kafka lists its controller's listener, and protocols that Chronik does not have; Chronik's listeners are fixed",
    ),
    allowed(
        "DescribeConfigs",
        "Results[4,1].Configs[max.connections].Value",
        ["*", "*"],
        "Chronik has a limit by default",
    ),
    allowed(
        "DescribeConfigs",
        "Results[4,1].Configs[socket.listen.backlog.size].Value",
        ["\"50\"", "\"1024\""],
        "a longer queue, so that clients which all reconnect at once are not dropped",
    ),
    allowed(
        "DescribeConfigs",
        "Results[4,1].Configs[group.consumer.regex.refresh.interval.ms]",
        [ABSENT, "*"],
        NOT_LISTED,
    ),
    allowed(
        "DescribeConfigs",
        "Results[4,1].Configs[producer.id.expiration.check.interval.ms]",
        [ABSENT, "*"],
        NOT_LISTED,
    ),
    allowed("DescribeConfigs", "*.Configs[*streams.*task.offset.interval.ms]", [ABSENT, "*"], NOT_LISTED),
    allowed("DescribeConfigs", "*.Configs[*streams.acceptable.recovery.lag]", [ABSENT, "*"], NOT_LISTED),
    allowed(
        "DescribeConfigs",
        "*.Configs[streams.assignor.name].Synonyms.Name",
        [TEXT, TEXT],
        "Chronik has one assignor for streams groups, and no broker setting that lists them",
    ),
    allowed(
        "StreamsGroupHeartbeat",
        "Status.StatusDetail",
        ["\"Internal topics are missing: *\"", "\"Internal topics are missing: *\""],
        "Kafka lists the topics in the order of a hash map",
    ),
    allowed("ApiVersions", "*Features[chronik.version]", [ABSENT, "*"], "Chronik's own feature level"),
    allowed(
        "ApiVersions",
        "ApiKeys[80].MaxVersion",
        ["1", "0"],
        "AddRaftVoter 1 is for Kafka's controllers, which add themselves",
    ),
    allowed(
        "DescribeConfigs",
        "Results[4,1].Configs[log.*",
        ["*", "*"],
        "Chronik has other defaults, and other settings that can be changed at run time",
    ),
    allowed(
        "DescribeConfigs",
        "Results[4,1].Configs[num.replica.fetchers].ReadOnly",
        ["false", "true"],
        "Chronik needs a restart to change it",
    ),
    allowed(
        "DescribeConfigs",
        "Results[4,1].Configs[broker.id].ConfigSource",
        ["4", "5"],
        "Kafka is started with this setting, Chronik does not need it",
    ),
    allowed("DescribeQuorum", "Nodes.Listeners*", ["*", "*"], "Kafka's controller has a listener of its own"),
    allowed(
        "DescribeQuorum",
        "*.ReplicaDirectoryId",
        ["*", "*"],
        "Kafka is started with voters without directory ids",
    ),
    allowed(
        "*",
        "*.Configs[min.insync.replicas].ConfigSource",
        ["3", "5"],
        "the same value: Kafka's format command sets it for the whole cluster (ELR)",
    ),
    allowed(
        "DescribeConfigs",
        "*.Configs[retention.ms].Synonyms",
        [ABSENT, "*"],
        "Kafka's default is in hours, and it omits that synonym",
    ),
    allowed(
        "DescribeConfigs",
        "*.Configs[controller.quorum.bootstrap.servers].Value",
        ["\"\"", "null"],
        "an empty list: Chronik reports that nothing is set",
    ),
    in_case(
        "a value with spaces",
        allowed(
            "CreateTopics",
            "Topics[*].Configs[*].Value",
            [TEXT, TEXT],
            "Chronik removes spaces around a value",
        ),
    ),
    allowed(
        "IncrementalAlterConfigs",
        "Responses.ErrorCode",
        ["-1", "42"],
        "Kafka's server fails at an unknown operation",
    ),
    allowed(
        "ListGroups",
        "Groups[long]",
        ["*", ABSENT],
        "a rejected commit creates no group in Chronik; Kafka has one until its next cleanup",
    ),
    allowed(
        "ApiVersions",
        "*Features[*]",
        ["*", ABSENT],
        "KRaft is a feature of Kafka that Chronik does not have",
    ),
    allowed(
        "*",
        "*ErrorCode",
        ["-1", "42"],
        "Kafka's server fails with an exception; Chronik reports an invalid request",
    ),
    Rule {
        case: "batches*",
        ..allowed(
            "Produce",
            "*ErrorCode",
            ["-1", "76"],
            "an unknown codec: Kafka's server fails with an exception",
        )
    },
    Rule {
        case: "batches*",
        ..allowed(
            "Produce",
            "*ErrorCode",
            ["-1", "87"],
            "records that are not compressed as they claim: Kafka's server fails with an exception",
        )
    },
    Rule {
        case: "batches*",
        ..allowed(
            "Fetch",
            "*Records.Attributes",
            ["64", "0"],
            "only the log cleaner may set the delete horizon: Chronik removes a producer's",
        )
    },
    Rule {
        case: "some b*",
        ..allowed(
            "Fetch",
            "*Records",
            ["{\"Part\":*", ABSENT],
            "Chronik sends only complete batches; a consumer cannot use an incomplete one",
        )
    },
    Rule {
        case: "mutated: SessionId *",
        ..allowed(
            "Fetch",
            "*",
            ["*", "*"],
            "Kafka's server fails with an exception for ids outside its shards; Chronik accepts any id",
        )
    },
    Rule {
        case: "deleted: *",
        ..allowed("ListOffsets", "Topics[deleted-*.Offset", ["2", "*"], OF_A_DELETED_RECORD)
    },
    Rule {
        case: "deleted: *",
        ..allowed("ListOffsets", "Topics[deleted-*.Timestamp", ["*", "-1"], OF_A_DELETED_RECORD)
    },
    Rule {
        case: "deleted: *",
        ..allowed("ListOffsets", "Topics[deleted-*.LeaderEpoch", ["0", "-1"], OF_A_DELETED_RECORD)
    },
    Rule {
        case: "mutated: Topics null",
        ..allowed(
            "DescribeLogDirs",
            "Results.Topics[plain].Partitions[1].PartitionSize",
            ["*", "0"],
            "Chronik does not count deleted records; Kafka does until their segment is deleted",
        )
    },
    allowed(
        "DescribeLogDirs",
        "Results.Topics[__*].Partitions[*].PartitionSize",
        ["*", "*"],
        "Chronik stores fewer records for share groups, and all state of a group in one partition",
    ),
    allowed(
        "DescribeShareGroupOffsets",
        "Groups.Topics[queue-*].Partitions.StartOffset",
        ["0", "4"],
        "the same lag: Kafka stores a new start offset only later",
    ),
    allowed(
        "Share*",
        "*.CurrentLeader.Leader*",
        ["0", "-1"],
        "no hint: with an error, franz-go takes Kafka's 0 for the id of a new leader",
    ),
    in_case(
        "members: *",
        allowed(
            "ShareGroup*",
            "*Epoch",
            ["*", "*"],
            "Kafka needs one more epoch, to create the state of the partitions",
        ),
    ),
    allowed(
        "DescribeTopicPartitions",
        "Topics.ErrorCode",
        ["-1", "17"],
        "an invalid topic name: Kafka's server fails with an exception",
    ),
    allowed(
        "DescribeTopicPartitions",
        "Topics.TopicAuthorizedOperations",
        ["-2147483648", "*"],
        "with an invalid topic name: Kafka's server fails with an exception",
    ),
    allowed(
        "WriteTxnMarkers",
        "Markers.Topics*.ErrorCode",
        ["-1", "47"],
        "an epoch that no producer has: Kafka's server fails with an exception",
    ),
    allowed(
        "EndTxn",
        "ErrorCode",
        ["48", "90"],
        "a commit after an abort: Kafka Streams ends on Kafka's error (KAFKA-20785)",
    ),
    allowed("WriteTxnMarkers", "Markers.Topics*.ErrorCode", ["0", "42"], "a marker without a transaction"),
    allowed("DescribeConfigs", "Results[4,1].Configs[super.users]", [ABSENT, "*"], OF_THE_AUTHORIZER),
    allowed("DescribeConfigs", "Results[4,1].Configs[allow.everyone.*]", [ABSENT, "*"], OF_THE_AUTHORIZER),
    allowed(
        "DescribeConfigs",
        "*.Configs[authorizer.class.name].Value",
        ["\"\"", "null"],
        "no authorizer: Chronik reports that nothing is set",
    ),
    in_case(
        "throttled*",
        allowed(
            "Fetch",
            "Responses",
            [ABSENT, "*"],
            "Kafka drops the response that exceeds a quota; Chronik sends it, so that a large batch gets through",
        ),
    ),
    in_case(
        "authorized*sample",
        allowed("SyncGroup", "ErrorCode", ["23", "30"], "both invalid and denied: Chronik authorizes first"),
    ),
];

/// The index of the first rule that allows a difference.
pub fn find(api: &str, version: i16, case: &str, difference: &Difference) -> Option<usize> {
    RULES.iter().position(|rule| {
        let value = |pattern: &str, value: &Value| glob(pattern, &value.to_string());
        glob(rule.api, api)
            && rule.versions.contains(version)
            && glob(rule.path, &difference.path)
            && glob(rule.case, case)
            && value(rule.values[0], &difference.kafka)
            && value(rule.values[1], &difference.chronik)
    })
}

/// Whether a text matches a pattern, in which `*` stands for any text.
fn glob(pattern: &str, text: &str) -> bool {
    let Some((before, rest)) = pattern.split_once('*') else { return pattern == text };
    let Some(text) = text.strip_prefix(before) else { return false };
    let starts = text.char_indices().map(|(at, _)| at).chain([text.len()]);
    rest.is_empty() || starts.into_iter().any(|at| glob(rest, &text[at..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stars_stand_for_any_text() {
        assert!(glob("*", "") && glob("a*", "a") && glob("*b", "ab") && glob("a*c*e", "abcde"));
        assert!(!glob("a*", "ba") && !glob("*b", "abc") && !glob("", "a") && !glob("a*c*e", "abced"));
    }
}
