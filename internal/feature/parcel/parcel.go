// Package parcel fills an empty image of a new directory past the journal (docs/internals/adr/0044-parcels.md).
//
//	[Sender]            [Owner]                 [Receiver] of each copy
//	begin  ───────────► is the directory new?
//	open   ───────────────────────────────────► creates a parcel, and subscribes
//	data, keep … ─────────────────────────────► writes, and answers each
//	commit ───────────► seal ─────────────────► has it all? syncs it
//	                    the same copies still?
//	                    logs ImageFilled ─────► the store links the parcel
//
// Each message of data is published once, and NATS takes it to all copies. Nothing is repeated: after any failure the
// caller writes the image through the journal. That is right even if a commit has succeeded unnoticed, because it
// writes the same bytes.
package parcel

import (
	"context"
	"encoding/binary"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/sync/errgroup"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/record"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

const (
	// keepInterval is how often a sender and the copies check that a parcel can still succeed.
	keepInterval = time.Second
	// answerTimeout is how long a copy may take for a step or a message. One that has died is noticed sooner.
	answerTimeout = 30 * time.Second
	// senderTimeout is how long a copy keeps the parcel of a silent sender.
	senderTimeout = 2 * answerTimeout
)

// A message is the CRC-32C of its rest (4 bytes), its number from zero (8), and writes. A write is its offset (8), its
// length (4), and its data. Numbers are big-endian. The answer is empty, or the text of an error.
const (
	messageHeadBytes = 12
	writeHeadBytes   = 12
)

func appendWrite(message, data []byte, offset uint64) []byte {
	message = binary.BigEndian.AppendUint64(message, offset)
	message = binary.BigEndian.AppendUint32(message, uint32(len(data)))
	return append(message, data...)
}

// finishMessage fills in the head of a message.
func finishMessage(message []byte, number uint64) {
	binary.BigEndian.PutUint64(message[4:], number)
	binary.BigEndian.PutUint32(message, record.Checksum(0, message[4:]))
}

// eachWrite decodes a data message of a parcel, and calls write for each write in it. It fails if the message is
// damaged, or does not have the expected number, which means that a message was lost.
func eachWrite(message []byte, number uint64, write func(data []byte, offset uint64) error) error {
	if len(message) < messageHeadBytes {
		return errMessage(number)
	}
	intact := binary.BigEndian.Uint32(message) == record.Checksum(0, message[4:])
	if !intact || binary.BigEndian.Uint64(message[4:]) != number {
		return errMessage(number)
	}

	for rest := message[messageHeadBytes:]; len(rest) > 0; {
		if len(rest) < writeHeadBytes {
			return errMessage(number)
		}
		end := writeHeadBytes + uint64(binary.BigEndian.Uint32(rest[8:]))
		if end > uint64(len(rest)) {
			return errMessage(number)
		}
		if err := write(rest[writeHeadBytes:end], binary.BigEndian.Uint64(rest)); err != nil {
			return err
		}
		rest = rest[end:]
	}
	return nil
}

func errMessage(number uint64) error {
	return fault.New(fault.Corrupt, "message %d was lost or damaged", number)
}

// stepAll sends a step of a parcel's protocol (open, keep alive, seal or drop) to the owner's copy and to all standbys
// of the plan at once. It waits for all answers, and returns the first error.
func stepAll(ctx context.Context, nc *nats.Conn, id events.DirectoryID, plan api.ParcelPlan, step api.ParcelVerb) error {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	var group errgroup.Group
	for _, node := range append([]string{""}, plan.Standbys...) { // the owner's seat names no node
		group.Go(func() error {
			to := api.ToSeat(nc, events.SeatID{Directory: id, Node: node})
			err := api.ParcelStep.Do(ctx, to, api.ParcelStepRequest{Parcel: plan.Parcel, Step: step})
			seat := "node " + node
			if node == "" {
				seat = "the directory's owner"
			}
			switch {
			case err == nil:
				return nil
			case rpc.IsNoResponder(err), ctx.Err() != nil:
				return fault.New(fault.Timeout, "%s does not answer", seat)
			}
			return fmt.Errorf("%s: %w", seat, err)
		})
	}
	return group.Wait()
}
