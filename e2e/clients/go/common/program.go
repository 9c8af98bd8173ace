package common

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// Arguments are the command line that all clients share.
type Arguments struct {
	Bootstrap                  string
	Partitions, First, Records int
	Topics                     []string
}

// Seeds are the servers to connect to first.
func (args Arguments) Seeds() []string { return strings.Split(args.Bootstrap, ",") }

// End is the index after the last record to write or read.
func (args Arguments) End() int { return args.First + args.Records }

// Expected are all records of a topic to write or read, the partitions interleaved.
func (args Arguments) Expected(topic string) []Record {
	var records []Record
	for index := args.First; index < args.End(); index++ {
		for partition := range args.Partitions {
			records = append(records, Expected(topic, partition, index))
		}
	}
	return records
}

// Command is one command of a program. It ends when its context does: after a timeout or, for members, at SIGTERM.
type Command func(ctx context.Context, args Arguments) error

// Main runs the given command, and turns an error into one line and exit code 1.
func Main(commands map[string]Command) {
	if len(os.Args) < 2 || commands[os.Args[1]] == nil {
		fmt.Fprintln(os.Stderr, "usage: COMMAND --bootstrap ... TOPIC...")
		os.Exit(2)
	}
	name := os.Args[1]
	var args Arguments
	flags := flag.NewFlagSet(name, flag.ExitOnError)
	flags.StringVar(&args.Bootstrap, "bootstrap", "", "HOST:PORT,...")
	flags.IntVar(&args.Partitions, "partitions", 1, "partitions of each topic")
	flags.IntVar(&args.First, "first", 0, "index of the first record to write")
	flags.IntVar(&args.Records, "records", 0, "records of each partition")
	_ = flags.Parse(os.Args[2:])
	args.Topics = flags.Args()

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	if slices.Contains([]string{"member", "produce", "transform", "work"}, name) {
		ctx, cancel = signal.NotifyContext(context.Background(), syscall.SIGTERM)
	}
	defer cancel()
	if err := commands[name](ctx, args); err != nil {
		fmt.Fprintln(os.Stderr, "MISMATCH:", err)
		os.Exit(1)
	}
	if name == "admin" {
		fmt.Println("admin: done")
	} else {
		fmt.Printf("%s: %d records of %d topics\n", name, len(args.Topics)*args.Partitions*args.Records, len(args.Topics))
	}
}

// Taking checks what a group reads: from each partition of the topic, the records from the committed offset on.
type Taking struct {
	mutex   sync.Mutex
	args    Arguments
	next    []int
	missing int
}

// NewTaking starts at the first record to read.
func NewTaking(args Arguments) *Taking {
	next := slices.Repeat([]int{args.First}, args.Partitions)
	return &Taking{args: args, next: next, missing: args.Partitions * args.Records}
}

// Take compares a record with the one that comes next.
func (t *Taking) Take(have Record) error {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if t.next[have.Partition] >= t.args.End() {
		return fmt.Errorf("%s/%d: an extra record after %d", have.Topic, have.Partition, t.args.End())
	}
	if err := Compare(have, t.next[have.Partition]); err != nil {
		return err
	}
	t.next[have.Partition]++
	t.missing--
	return nil
}

// Complete tells whether all records were read.
func (t *Taking) Complete() bool {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return t.missing == 0
}

// Seen tells how far each partition was read.
func (t *Taking) Seen() string {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return fmt.Sprint(t.next)
}

// Committed checks what a read_committed consumer reads from a topic with transactions: from each partition the records from
// the first on, each once. Only their values are compared: offsets have gaps.
type Committed struct {
	Topic string
	Seen  []int
}

// Take compares a value with the next record's.
func (c *Committed) Take(partition int, value []byte) error {
	want := Expected(c.Topic, partition, c.Seen[partition]).Value
	if !bytes.Equal(value, want) {
		return fmt.Errorf("%s/%d record %d: %.200q, expected %.200q", c.Topic, partition, c.Seen[partition], value, want)
	}
	c.Seen[partition]++
	return nil
}

// CheckComplete checks that so many records were read from each partition.
func (c *Committed) CheckComplete(want int) error {
	if slices.ContainsFunc(c.Seen, func(seen int) bool { return seen != want }) {
		return fmt.Errorf("%s has %v committed records, expected %d each", c.Topic, c.Seen, want)
	}
	return nil
}

// Member prints a group member's assignment and the records that it reads.
type Member struct {
	Topic, Group string
	mutex        sync.Mutex
	said         string
}

// NewMember creates a member of the group that the arguments name after the topic.
func NewMember(args Arguments) *Member {
	return &Member{Topic: args.Topics[0], Group: args.Topics[1]}
}

// Ranges tells whether to use the range assignor, which all clients support.
func (m *Member) Ranges() bool { return strings.HasSuffix(m.Group, ".range") }

// Default tells whether to leave everything to the client, as most users do.
func (m *Member) Default() bool { return strings.HasSuffix(m.Group, ".default") }

// Assigned prints the partitions, if they have changed.
func (m *Member) Assigned(partitions []int32) {
	slices.Sort(partitions)
	said := "assigned"
	for _, partition := range partitions {
		said += fmt.Sprintf(" %d", partition)
	}
	m.mutex.Lock()
	defer m.mutex.Unlock()
	if said != m.said {
		m.said = said
		fmt.Println(said)
	}
}

// Took prints a record that was read.
func (m *Member) Took(partition int32, offset int64) {
	fmt.Printf("took %d %d\n", partition, offset)
}

// ProducePause is the time between two records of a partition, for producers that run until SIGTERM.
const ProducePause = 50 * time.Millisecond

// Produced prints that a record was acknowledged at the next offset of its partition, or what else became of it.
func Produced(partition, index int, offset int64, err error) {
	if err == nil && offset == int64(index) {
		fmt.Printf("acked %d %d\n", partition, index)
	} else {
		fmt.Printf("not acked %d %d: offset %d, error %v\n", partition, index, offset, err)
	}
}
