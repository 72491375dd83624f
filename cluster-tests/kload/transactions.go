package main

import "github.com/twmb/franz-go/pkg/kgo"

// transactions has one producer commit one transaction after another, each with a 1 KiB record for each of three partitions.
func transactions(c cluster, _ float64) figures {
	const partitions = 3
	topic, drop := c.topic(partitions)
	defer drop()
	writer := c.client(kgo.TransactionalID(topic), kgo.ProducerLinger(0), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	defer writer.Close()
	value := random(1024)[0]
	transact := func() {
		must(writer.BeginTransaction())
		var records []*kgo.Record
		for p := range partitions {
			records = append(records, &kgo.Record{Topic: topic, Partition: int32(p), Value: value})
		}
		must(writer.ProduceSync(ctx, records...).FirstErr())
		must(writer.EndTransaction(ctx, kgo.TryCommit))
	}
	transact()
	f := figures{}
	c.measure(f, "", func() int {
		latencies := timeRepeatedly(transact)
		f.addPercentiles("", latencies)
		return partitions * len(latencies)
	}, 0)
	return f
}
