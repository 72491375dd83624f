package main

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// A replayer fetches one broker's partitions of a topic with Java's default sizes. It reads only the headers of the batches, since
// hundreds of real consumers on the same machine would leave the servers no CPU time.
type replayer struct {
	socket  net.Conn
	input   *bufio.Reader
	topic   string
	offsets map[int32]int64
}

// replayers connects each of so many readers to each leader.
func (c cluster) replayers(topic string, readers int) (all []*replayer) {
	client := c.client()
	defer client.Close()
	metadata, err := admin(client).Metadata(ctx, topic)
	must(err)
	for range readers {
		for _, broker := range metadata.Brokers {
			offsets := map[int32]int64{}
			for index, partition := range metadata.Topics[topic].Partitions {
				if partition.Leader == broker.NodeID {
					offsets[index] = 0
				}
			}
			if len(offsets) > 0 {
				socket, err := net.Dial("tcp", net.JoinHostPort(broker.Host, fmt.Sprint(broker.Port)))
				must(err)
				all = append(all, &replayer{socket, bufio.NewReaderSize(socket, 128<<10), topic, offsets})
			}
		}
	}
	return all
}

// replay starts each partition again at its end, and returns how many records it has read.
func (r *replayer) replay(until time.Time) (records int) {
	for time.Now().Before(until) {
		r.request()
		// The size, correlation id and throttle time, and the one topic.
		r.skip(4 + 4 + 4 + 4 + 2 + len(r.topic))
		for range r.number(4) {
			records += r.readPartition()
		}
	}
	return records
}

// stall asks for more than the socket's buffers hold, and reads nothing.
func (r *replayer) stall(until time.Time) int {
	for range 32 {
		r.request()
	}
	time.Sleep(time.Until(until))
	return 0
}

func (r *replayer) request() {
	request, topic := kmsg.NewPtrFetchRequest(), kmsg.FetchRequestTopic{Topic: r.topic}
	for index, offset := range r.offsets {
		topic.Partitions = append(topic.Partitions, kmsg.FetchRequestTopicPartition{Partition: index, FetchOffset: offset, PartitionMaxBytes: 1 << 20})
	}
	request.Version, request.MaxWaitMillis, request.MinBytes, request.MaxBytes = 4, 500, 1, 50<<20
	request.Topics = append(request.Topics, topic)
	_, err := r.socket.Write(kmsg.NewRequestFormatter().AppendRequest(nil, request, 0))
	must(err)
}

func (r *replayer) readPartition() (records int) {
	const lengthEnd, lastDeltaEnd = 12, 27
	index := int32(r.number(4))
	must(kerr.ErrorForCode(int16(r.number(2))))
	end := r.number(8)
	// The last stable offset, and no aborted transactions.
	r.skip(8 + 4)
	left := r.number(4)
	for left >= lastDeltaEnd {
		header, err := r.input.Peek(lastDeltaEnd)
		must(err)
		length := lengthEnd + int(binary.BigEndian.Uint32(header[lengthEnd-4:]))
		if length > left {
			break
		}
		count := int(binary.BigEndian.Uint32(header[lastDeltaEnd-4:])) + 1
		r.offsets[index] = int64((int(binary.BigEndian.Uint64(header)) + count) % end)
		r.skip(length)
		records, left = records+count, left-length
	}
	r.skip(left)
	return records
}

func (r *replayer) number(bytes int) int {
	var field [8]byte
	_, err := io.ReadFull(r.input, field[8-bytes:])
	must(err)
	return int(binary.BigEndian.Uint64(field[:]))
}

func (r *replayer) skip(bytes int) {
	_, err := r.input.Discard(bytes)
	must(err)
}
