package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"chronik.example/clients/common"
	"github.com/twmb/franz-go/pkg/kgo"
)

// work is a member of a share group until it gets SIGTERM.
func work(ctx context.Context, args common.Arguments) error {
	// The partitions whose acknowledgements have failed since the last poll.
	var failed sync.Map
	client, err := newClient(
		kgo.SeedBrokers(args.Seeds()...),
		kgo.ShareGroup(args.Topics[1]),
		kgo.ConsumeTopics(args.Topics[0]),
		kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) {
			for _, result := range results {
				if result.Err != nil {
					failed.Store(result.Partition, true)
				}
			}
		}),
	)
	if err != nil {
		return err
	}
	defer client.Close()
	for ctx.Err() == nil {
		fmt.Println("poll", time.Now().UnixMilli())
		waiting, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
		fetches := client.PollFetches(waiting)
		cancel()
		if err := fetches.Err0(); err != nil && !errors.Is(err, waiting.Err()) {
			fmt.Println("error", err)
		}
		failed.Clear()
		var accepted []*kgo.Record
		for _, record := range fetches.Records() {
			fmt.Println("got", record.Partition, record.Offset)
			switch kind := record.Offset % 100; {
			case kind == 10:
				record.Ack(kgo.AckReject)
			case kind == 20:
				record.Ack(kgo.AckRelease)
			default:
				if kind == 50 && record.DeliveryCount() == 1 {
					time.Sleep(2500 * time.Millisecond)
				}
				record.Ack(kgo.AckAccept)
				accepted = append(accepted, record)
			}
		}
		if client.FlushAcks(ctx) != nil {
			break
		}
		for _, record := range accepted {
			if _, hasFailed := failed.Load(record.Partition); !hasFailed {
				fmt.Println("confirmed", record.Partition, record.Offset, time.Now().UnixMilli())
			}
		}
	}
	return nil
}
