package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"chronik.example/clients/common"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// group continues at the committed offsets of the topic's group, reads the new records, and commits them.
func group(ctx context.Context, args common.Arguments) error {
	topic := args.Topics[0]
	id, end := topic+".group", args.End()
	client, err := newClient(
		kgo.SeedBrokers(args.Seeds()...),
		kgo.ConsumerGroup(id),
		kgo.ConsumeTopics(topic),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.DisableAutoCommit(),
		kgo.HeartbeatInterval(200*time.Millisecond),
		kgo.FetchMaxWait(100*time.Millisecond),
	)
	if err != nil {
		return err
	}
	defer client.Close()
	admin := kadm.NewClient(client)
	if err := checkCommitted(ctx, admin, args, id, args.First); err != nil {
		return err
	}
	taken := common.NewTaking(args)
	for !taken.Complete() {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return fmt.Errorf("%s has read only up to %s: %w", id, taken.Seen(), err)
		}
		for have := range fetches.RecordsAll() {
			if err := taken.Take(fromRead(have)); err != nil {
				return err
			}
		}
	}
	if args.Records > 0 {
		if err := client.CommitUncommittedOffsets(ctx); err != nil {
			return fmt.Errorf("commit of %s: %w", id, err)
		}
	}
	if err := checkCommitted(ctx, admin, args, id, end); err != nil {
		return err
	}
	if err := client.LeaveGroupContext(ctx); err != nil {
		return fmt.Errorf("leaving %s: %w", id, err)
	}
	described, err := admin.DescribeGroups(ctx, id)
	if err != nil || described[id].Err != nil || described[id].State != "Empty" {
		return fmt.Errorf("%s is %+v, %v", id, described[id], err)
	}
	return nil
}

func checkCommitted(ctx context.Context, admin *kadm.Client, args common.Arguments, id string, want int) error {
	offsets, err := admin.FetchOffsets(ctx, id)
	if err != nil {
		return fmt.Errorf("offsets of %s: %w", id, err)
	}
	for partition := range args.Partitions {
		got, found := offsets.Lookup(args.Topics[0], int32(partition))
		if found != (want > 0) || (found && got.At != int64(want)) {
			return fmt.Errorf("%s has committed %+v in partition %d, expected %d", id, got, partition, want)
		}
	}
	return nil
}

// member reads its partitions, until it gets SIGTERM.
func member(ctx context.Context, args common.Arguments) error {
	self := common.NewMember(args)
	var assigned []int32
	add := func(_ context.Context, _ *kgo.Client, more map[string][]int32) {
		assigned = append(assigned, more[self.Topic]...)
		self.Assigned(assigned)
	}
	remove := func(_ context.Context, _ *kgo.Client, less map[string][]int32) {
		assigned = slices.DeleteFunc(assigned, func(partition int32) bool {
			return slices.Contains(less[self.Topic], partition)
		})
		self.Assigned(assigned)
	}
	options := []kgo.Opt{
		kgo.SeedBrokers(args.Seeds()...),
		kgo.ConsumerGroup(self.Group),
		kgo.ConsumeTopics(self.Topic),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		// Nothing is revoked between a poll and its commit.
		kgo.BlockRebalanceOnPoll(),
		kgo.OnPartitionsAssigned(add),
		kgo.OnPartitionsRevoked(remove),
		kgo.OnPartitionsLost(remove),
	}
	if !self.Default() {
		balancer := kgo.CooperativeStickyBalancer()
		if self.Ranges() {
			balancer = kgo.RangeBalancer()
		}
		options = append(options,
			kgo.DisableAutoCommit(),
			kgo.Balancers(balancer),
			kgo.SessionTimeout(6*time.Second),
			kgo.HeartbeatInterval(200*time.Millisecond),
			kgo.FetchMaxWait(100*time.Millisecond),
		)
	}
	client, err := newClient(options...)
	if err != nil {
		return err
	}
	commit := func(ctx context.Context) {
		if err := client.CommitUncommittedOffsets(ctx); err != nil {
			fmt.Println("not committed:", err)
		}
	}
	for ctx.Err() == nil {
		fetches := client.PollFetches(ctx)
		for _, failed := range fetches.Errors() {
			// After the loss of its session, the client joins again by itself.
			var session *kgo.ErrGroupSession
			if ctx.Err() == nil && !errors.As(failed.Err, &session) {
				fmt.Println("not read:", failed.Partition, failed.Err)
			}
		}
		for have := range fetches.RecordsAll() {
			self.Took(have.Partition, have.Offset)
		}
		if !self.Default() {
			commit(ctx)
		}
		client.AllowRebalance()
	}
	if self.Default() {
		// The client does that by itself only every 5 s.
		commit(context.Background())
	}
	client.CloseAllowingRebalance()
	return nil
}
