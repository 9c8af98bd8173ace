package main

import (
	"context"
	"time"

	"chronik.example/clients/common"
	"github.com/twmb/franz-go/pkg/kgo"
)

// produce writes to all partitions until it gets SIGTERM, with the client's default settings. The reader expects no compression in a
// topic of that name.
func produce(ctx context.Context, args common.Arguments) error {
	client, err := newClient(
		kgo.SeedBrokers(args.Seeds()...),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(kgo.NoCompression()),
	)
	if err != nil {
		return err
	}
	defer client.Close()
	for index := 0; ctx.Err() == nil; index++ {
		for partition := range args.Partitions {
			record := toSend(common.Expected(args.Topics[0], partition, index))
			client.Produce(context.Background(), record, func(sent *kgo.Record, err error) {
				common.Produced(partition, index, sent.Offset, err)
			})
		}
		time.Sleep(common.ProducePause)
	}
	return client.Flush(context.Background())
}
