package main

import (
	"context"
	"iter"
	"log"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/encoding/protowire"
)

// Values of QueueAction and QueueOutcome. These and the field numbers below are those of imprint/v1/queues.proto.
const (
	actionAccept     = 1
	actionRelease    = 2
	outcomeCommitted = 1
)

// grpcWorker has a connection of its own to the partition's leader.
type grpcWorker struct {
	queue      *jobQueue
	member     string
	connection *grpc.ClientConn
	// identity is its QueueWorker.
	identity message
	// held are the offsets that its next call accepts.
	held []uint64
}

func (q *jobQueue) newGRPCWorker(member string) *grpcWorker {
	connection, err := grpc.NewClient("passthrough:///"+q.cluster.imprint.addresses(clientPort)[q.leader],
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy(), grpc.WithDefaultCallOptions(grpc.ForceCodec(rawCodec{})),
		// Otherwise the client pings the server about once for each reply, to estimate the bandwidth.
		grpc.WithStaticStreamWindowSize(1<<20), grpc.WithStaticConnWindowSize(1<<20))
	must(err)
	return &grpcWorker{queue: q, member: member, connection: connection, identity: message{}.text(1, q.group).text(2, member).text(3, q.topic)}
}

func (w *grpcWorker) next() (uint64, bool) {
	if len(w.held) > 0 {
		w.held = w.receive(1)
	} else {
		w.held = w.receiveWithin(1, time.Second)
	}
	if len(w.held) == 0 {
		return 0, false
	}
	return w.held[0], true
}

// receive accepts the held jobs in the same call. If the reply does not confirm that, as from an older server, Acknowledge follows.
func (w *grpcWorker) receive(most uint64) []uint64 {
	request := message{}.nested(1, w.identity).number(2, most)
	if len(w.held) > 0 {
		request = request.nested(5, message{}.text(1, w.queue.topic).numbers(4, w.held...).number(5, actionAccept))
	}
	reply := w.call("Receive", request)
	for outcomes := range reply.values(8) {
		if outcome, _ := protowire.ConsumeVarint(outcomes); outcome == outcomeCommitted {
			w.held = nil
		}
	}
	if len(w.held) > 0 {
		w.queue.separate.Add(1)
		w.accept()
	}
	return receivedOffsets(reply)
}

func (w *grpcWorker) receiveWithin(most uint64, wait time.Duration) []uint64 {
	return receivedOffsets(w.call("Receive", message{}.nested(1, w.identity).number(2, most).number(4, uint64(wait.Milliseconds()))))
}

func receivedOffsets(reply message) (offsets []uint64) {
	for received := range reply.values(1) {
		var offset uint64
		for value := range received.values(4) {
			offset, _ = protowire.ConsumeVarint(value)
		}
		offsets = append(offsets, offset)
	}
	return offsets
}

func (w *grpcWorker) accept() {
	if len(w.held) > 0 {
		w.call("Acknowledge", w.acknowledgement(actionAccept, w.held...))
		w.held = nil
	}
}

func (w *grpcWorker) release(offset uint64, pause time.Duration) {
	w.call("Acknowledge", w.acknowledgement(actionRelease, offset).number(9, uint64(pause.Milliseconds())))
}

func (w *grpcWorker) acknowledgement(action uint64, offsets ...uint64) message {
	return message{}.text(1, w.queue.group).text(2, w.member).text(3, w.queue.topic).numbers(6, offsets...).number(7, action)
}

func (w *grpcWorker) close() {
	w.call("Leave", message{}.nested(1, w.identity))
	must(w.connection.Close())
}

func (w *grpcWorker) call(method string, request message) (reply message) {
	// Longer than any wait that a request asks for.
	limited, cancel := context.WithTimeout(ctx, 2*patience)
	defer cancel()
	if err := w.connection.Invoke(limited, "/imprint.v1.QueueService/"+method, request, &reply); err != nil {
		log.Fatalf("%s at %s: %v", method, w.queue.cluster.name, err)
	}
	return reply
}

// message is encoded protobuf. The few fields in use do not pay for a code generator.
type message []byte

func (m message) number(field protowire.Number, value uint64) message {
	return protowire.AppendVarint(protowire.AppendTag(m, field, protowire.VarintType), value)
}

func (m message) nested(field protowire.Number, value message) message {
	return protowire.AppendBytes(protowire.AppendTag(m, field, protowire.BytesType), value)
}

func (m message) text(field protowire.Number, value string) message {
	return m.nested(field, message(value))
}

func (m message) numbers(field protowire.Number, values ...uint64) message {
	var packed message
	for _, value := range values {
		packed = protowire.AppendVarint(packed, value)
	}
	return m.nested(field, packed)
}

// values yields the encoded value of each occurrence of a field, without a length prefix.
func (m message) values(field protowire.Number) iter.Seq[message] {
	return func(yield func(message) bool) {
		for rest := m; len(rest) > 0; {
			number, kind, size := protowire.ConsumeField(rest)
			must(protowire.ParseError(size))
			value := rest[protowire.SizeTag(number):size]
			if kind == protowire.BytesType {
				value, _ = protowire.ConsumeBytes(value)
			}
			if rest = rest[size:]; number == field && !yield(value) {
				return
			}
		}
	}
}

// rawCodec passes messages through.
type rawCodec struct{}

func (rawCodec) Name() string { return "proto" }

func (rawCodec) Marshal(request any) ([]byte, error) { return request.(message), nil }

func (rawCodec) Unmarshal(data []byte, reply any) error {
	*reply.(*message) = append(message{}, data...)
	return nil
}
