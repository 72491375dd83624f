// Produces or consumes with franz-go.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	seeds, topic := kgo.SeedBrokers(strings.Split(os.Args[2], ",")...), os.Args[3]
	if os.Args[1] == "produce" {
		produce(seeds, topic)
		return
	}
	if os.Args[1] == "schemas" {
		useRegistry(os.Args[2], os.Args[3])
		return
	}
	if os.Args[1] == "transcode" {
		transcode(os.Args[2], os.Args[3])
		return
	}
	if os.Args[1] == "member" {
		member(seeds, topic, os.Args[4], os.Args[5], os.Args[6])
		return
	}
	for os.Args[1] == "copy" {
		log.Print(copyTopic(seeds, topic, os.Args[4], os.Args[5]))
	}
	count, err := strconv.Atoi(os.Args[len(os.Args)-1])
	check(err)
	if os.Args[1] == "commit" {
		commitWithKafkaGo(strings.Split(os.Args[2], ","), topic, os.Args[4], count)
		return
	}
	if os.Args[1] == "purge" {
		produceAroundPurge(seeds, topic, count)
		return
	}
	consume(seeds, topic, os.Args[4], count)
}

func produce(seeds kgo.Opt, topic string) {
	codecs := map[string]kgo.CompressionCodec{
		"none":   kgo.NoCompression(),
		"gzip":   kgo.GzipCompression(),
		"snappy": kgo.SnappyCompression(),
		"lz4":    kgo.Lz4Compression(),
		"zstd":   kgo.ZstdCompression(),
	}
	options := []kgo.Opt{seeds}
	if codec, ok := codecs[os.Getenv("COMPRESSION")]; ok {
		options = append(options, kgo.ProducerBatchCompression(codec))
	}
	client, err := kgo.NewClient(options...)
	check(err)
	defer client.Close()
	var records []*kgo.Record
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		fields := strings.Split(lines.Text(), "\t")
		millis, err := strconv.ParseInt(fields[1], 10, 64)
		check(err)
		record := kgo.KeyStringRecord(fields[0], fields[3])
		record.Topic, record.Timestamp = topic, time.UnixMilli(millis)
		for _, header := range strings.Split(fields[2], ",") {
			name, value, _ := strings.Cut(header, "=")
			record.Headers = append(record.Headers, kgo.RecordHeader{Key: name, Value: []byte(value)})
		}
		records = append(records, record)
	}
	check(lines.Err())
	check(client.ProduceSync(context.Background(), records...).FirstErr())
}

func consume(seeds kgo.Opt, topic, group string, count int) {
	client, err := kgo.NewClient(seeds, kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic))
	check(err)
	defer client.Close()
	for count > 0 {
		fetches := client.PollFetches(context.Background())
		check(fetches.Err())
		for _, record := range fetches.Records() {
			var headers []string
			for _, header := range record.Headers {
				headers = append(headers, header.Key+"="+string(header.Value))
			}
			fmt.Printf("%s\t%d\t%s\t%s\n", record.Key, record.Timestamp.UnixMilli(), strings.Join(headers, ","), record.Value)
			count--
		}
	}
	check(client.CommitUncommittedOffsets(context.Background()))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
