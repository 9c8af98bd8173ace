//! DescribeLogDirs (35): returns the size of each partition and of the disk (KIP-113, KIP-827).

use chronik_logic_data::metadata::TopicImage;
use chronik_store_disk::capacity::Capacity;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse, TopicName};

use crate::api::access::{Operation, Resource};
use crate::api::by_topic::group_by_topic;
use crate::api::{Api, ApiKey, Close, Reply, Request, text};
use crate::broker::Broker;

pub const API: Api =
    Api { key: ApiKey::DescribeLogDirs, min: 1, max: 5, serve: crate::api::Serve::Call(serve) };

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<DescribeLogDirsRequest>()?;
    if let Err(e) = access.check(Operation::Describe, Resource::Cluster) {
        request.broker.metrics.error(API.key as i16, e.code());
        return request.reply(&DescribeLogDirsResponse::default().with_error_code(e.code()));
    }

    let broker = request.broker.clone();
    request.later(async move {
        // The file system may block.
        let dir = broker.config.data_dir.clone();
        let space = tokio::task::spawn_blocking({
            let dir = dir.clone();
            move || Capacity::read(&dir)
        });
        let space = space.await.ok().and_then(Result::ok);

        let result = DescribeLogDirsResult::default().with_log_dir(text(dir.display().to_string()));
        let result = match space {
            Some(space) => {
                let signed = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
                result
                    .with_topics(topics(&broker, &body))
                    .with_total_bytes(signed(space.size_bytes))
                    .with_usable_bytes(signed(space.free_bytes))
            }
            None => {
                let code = ResponseError::KafkaStorageError.code();
                broker.metrics.error(API.key as i16, code);
                result.with_error_code(code)
            }
        };

        let is_cordoned = broker.metadata.image().is_cordoned(broker.config.broker_id);
        DescribeLogDirsResponse::default().with_results(vec![result.with_is_cordoned(is_cordoned)])
    })
}

/// The requested partitions of this broker, or all of them if the request lists none.
fn topics(broker: &Broker, body: &DescribeLogDirsRequest) -> Vec<DescribeLogDirsTopic> {
    let image = broker.metadata.image();
    match &body.topics {
        None => {
            let all = |topic: &TopicImage| (0..topic.partitions.len() as i32).collect::<Vec<_>>();
            image.topics().filter_map(|topic| describe(broker, topic, &all(topic))).collect()
        }
        Some(topics) => {
            let entries =
                topics.iter().flat_map(|topic| topic.partitions.iter().map(|p| (&topic.topic, *p, ())));
            let each = group_by_topic(entries).into_iter().filter_map(|(topic, partitions)| {
                let partitions: Vec<i32> = partitions.into_iter().map(|(index, ())| index).collect();
                describe(broker, image.topic(topic)?, &partitions)
            });
            each.collect()
        }
    }
}

fn describe(broker: &Broker, topic: &TopicImage, partitions: &[i32]) -> Option<DescribeLogDirsTopic> {
    let described = partitions.iter().filter_map(|index| {
        let id = broker.local_replica(topic, *index).ok()?.id;
        let size = broker.logs.partition(id)?.size_bytes();
        let size = i64::try_from(size).unwrap_or(i64::MAX);
        Some(DescribeLogDirsPartition::default().with_partition_index(*index).with_partition_size(size))
    });
    let partitions: Vec<_> = described.collect();
    let topic = DescribeLogDirsTopic::default().with_name(TopicName(text(topic.name.to_string())));
    (!partitions.is_empty()).then(|| topic.with_partitions(partitions))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use chronik_logic_data::metadata::{ConfigResource, MetadataRecord};

    use super::*;
    use crate::api::testing::Fixture;

    #[tokio::test]
    async fn the_directory_is_described_in_every_version() {
        let fixture = Fixture::with(&[("chronik.data.dir", "/")]).await;
        for version in 1..=4 {
            let request = DescribeLogDirsRequest::default().with_topics(None);
            let response: DescribeLogDirsResponse = fixture.call(version, &request).await;
            let result = &response.results[0];
            assert_eq!((result.error_code, result.log_dir.as_str()), (0, "/"), "version {version}");
            let has_sizes = result.total_bytes > 0 && result.usable_bytes <= result.total_bytes;
            assert_eq!(has_sizes, version >= 4, "version {version}");
        }
    }

    #[tokio::test]
    async fn version_5_says_whether_the_directory_is_cordoned() {
        let fixture = Fixture::with(&[("chronik.data.dir", "/nowhere")]).await;
        // All topics, and no tagged fields.
        let described = fixture.call_raw(API.key as i16, 5, Bytes::from_static(&[0, 0])).await.unwrap();
        let mut expected = vec![0, 0, 0, 43, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 2, 0, 56, 9];
        expected.extend(b"/nowhere\x01");
        expected.extend([255; 16]);
        expected.extend([0, 0, 0]);
        assert_eq!(described, expected);

        let resource = ConfigResource::Broker(fixture.broker.config.broker_id);
        let cordon =
            MetadataRecord::Config { resource, name: "cordoned.log.dirs".into(), value: Some("*".into()) };
        fixture.broker.metadata.change(|_| Ok((vec![cordon.clone()], ()))).await.unwrap();
        let described = fixture.call_raw(API.key as i16, 5, Bytes::from_static(&[0, 0])).await.unwrap();
        assert_eq!(described, [&expected[..expected.len() - 3], &[1, 0, 0]].concat());
    }

    #[tokio::test]
    async fn an_inaccessible_directory_is_a_storage_error() {
        let fixture = Fixture::with(&[("chronik.data.dir", "/nowhere/at/all")]).await;
        let request = DescribeLogDirsRequest::default().with_topics(None);
        let response: DescribeLogDirsResponse = fixture.call(4, &request).await;
        assert_eq!(response.results[0].error_code, 56);
    }
}
