package main

import (
	"context"
	"log"

	"github.com/twmb/franz-go/pkg/kgo"
)

// copyTopic copies exactly once, until an error. The name is the group and the transactional id.
func copyTopic(seeds kgo.Opt, from, to, name string) error {
	session, err := kgo.NewGroupTransactSession(seeds, kgo.TransactionalID(name), kgo.ConsumerGroup(name), kgo.InstanceID(name),
		kgo.ConsumeTopics(from), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	check(err)
	defer session.Close()
	ctx := context.Background()
	// This aborts the transaction of a killed instance, whose offsets would hold up the group.
	if _, _, err := session.Client().ProducerID(ctx); err != nil {
		return err
	}
	for {
		fetches := session.PollFetches(ctx)
		fetches.EachError(func(_ string, _ int32, err error) { log.Print(err) })
		if err := session.Begin(); err != nil {
			return err
		}
		first := kgo.AbortingFirstErrPromise(session.Client())
		fetches.EachRecord(func(record *kgo.Record) {
			session.Produce(ctx, &kgo.Record{Topic: to, Key: record.Value, Value: record.Value}, first.Promise())
		})
		committed, err := session.End(ctx, first.Err() == nil)
		if err != nil {
			return err
		}
		if !committed {
			log.Print("aborted a transaction; the first error of its writes: ", first.Err())
		}
	}
}
