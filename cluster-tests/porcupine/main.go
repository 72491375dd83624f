// Command porcupine checks that a ledger of `imprint audit run` is linearizable.
//
// It prints Ok, Illegal or Unknown (the search timed out), and exits with 0 only for Ok.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"math"
	"os"
	"time"

	"github.com/anishathalye/porcupine"
)

const searchTimeout = 2 * time.Minute

// event is one line of a ledger.
type event struct {
	Event   string
	Client  int
	Payload string
	Offset  uint64
	End     uint64
	Last    string
}

// partition is all that the recorded requests can observe of a log.
type partition struct {
	end  uint64
	last string
}

// model is a log. An append without a reply can't have an offset that was acknowledged to another;
// saying so up front spares the search from trying every subset of them at every step.
func model(history []porcupine.Operation) porcupine.Model {
	acknowledged := map[uint64]bool{}
	for _, operation := range history {
		if reply := operation.Output.(event); reply.Event == "appended" {
			acknowledged[reply.Offset] = true
		}
	}
	step := func(state, input, output any) (bool, any) {
		before, request, reply := state.(partition), input.(event), output.(event)
		after := partition{before.end + 1, request.Payload}
		switch reply.Event {
		case "saw":
			return before == partition{reply.End, reply.Last}, before
		case "appended":
			return reply.Offset == before.end, after
		default:
			return !acknowledged[before.end], after
		}
	}
	return porcupine.Model{Init: func() any { return partition{} }, Step: step}
}

// operations pairs requests with replies; line numbers serve as time.
//
// An append without a reply never returns, so it may take effect at any later point, or after
// everything else. Refused appends and unanswered reads have no effect and are left out.
func operations(ledger io.Reader) ([]porcupine.Operation, error) {
	var history []porcupine.Operation
	inFlight := map[int]porcupine.Operation{}
	decoder := json.NewDecoder(ledger)
	for line := int64(1); ; line++ {
		var next event
		if err := decoder.Decode(&next); errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			break
		} else if err != nil {
			return nil, fmt.Errorf("line %d: %w", line, err)
		}
		switch next.Event {
		case "begin":
		case "append", "read":
			inFlight[next.Client] = porcupine.Operation{Input: next, Call: line, Output: event{}, Return: math.MaxInt64}
		case "refused":
			delete(inFlight, next.Client)
		case "appended", "saw":
			operation, found := inFlight[next.Client]
			if !found {
				return nil, fmt.Errorf("line %d: a reply without a request", line)
			}
			delete(inFlight, next.Client)
			operation.Output, operation.Return = next, line
			history = append(history, operation)
		default:
			return nil, fmt.Errorf("line %d: unknown event %q", line, next.Event)
		}
	}
	for _, operation := range inFlight {
		if operation.Input.(event).Event == "append" {
			history = append(history, operation)
		}
	}
	return history, nil
}

func main() {
	log.SetFlags(0)
	if len(os.Args) != 2 {
		log.Fatal("usage: porcupine LEDGER")
	}
	file, err := os.Open(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	history, err := operations(file)
	if err != nil {
		log.Fatal(err)
	}
	result := porcupine.CheckOperationsTimeout(model(history), history, searchTimeout)
	fmt.Printf("%s: %d operations\n", result, len(history))
	if result != porcupine.Ok {
		os.Exit(1)
	}
}
