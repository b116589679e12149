package softlog

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/clienttable"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/proto/transport"
)

const (
	// lingerTimeout is how long a connection waits for further writes. Then it leaves, so that an idle soft master costs
	// nothing, and no recovery waits for it.
	lingerTimeout = time.Second
	// attachTimeout bounds an attach that an owner has accepted, which may have to wait for its journal.
	attachTimeout = 10 * time.Second
)

// Deliverer delivers the writes of a log to the directory's owner, as one of its clients.
type Deliverer struct {
	Log       *Log
	Conn      *nats.Conn
	Directory events.DirectoryID
	Request   api.AttachRequest // identifies the client
	// Settled is called when an outcome is stored.
	Settled func(refused bool)
}

// Deliver connects to the directory's owner, sends it the log's undelivered writes, and stores their outcomes. It
// disconnects when no further write arrives for a while. Each opening of the log has its own epoch, and one call
// delivers only the writes of the oldest epoch that has undelivered ones.
func (d *Deliverer) Deliver(ctx context.Context) error {
	l, req := d.Log, d.Request
	req.Protocol = clientproto.Protocol
	epoch := l.epoch
	if w := l.oldest(); w != nil {
		epoch = w.Epoch
	}
	req.State.Line = epoch
	// Attaching with a new epoch makes the owner forget the outcomes of the previous epoch, so they must be durable
	// here first.
	if err := l.Sync(); err != nil {
		return err
	}

	conn, reply, err := d.dial(ctx, req)
	if err != nil {
		return err
	}
	defer conn.Close()
	stopClosing := context.AfterFunc(ctx, conn.Close)
	defer stopClosing()
	// The reply has the outcomes of the writes that an earlier connection has delivered.
	if err := d.settle(epoch, reply.Last, reply.Outcomes, reply.State.Seen); err != nil {
		return err
	}
	// This client has nothing to replay during the owner's recovery, so the other clients' replays go first.
	if err := call(conn, clientproto.Recovered); err != nil {
		return err
	}

	data := make([]byte, events.PayloadMax)
	for {
		lingering, cancel := context.WithTimeout(ctx, lingerTimeout)
		l.AwaitUndelivered(lingering)
		cancel()
		batch, err := l.batch(epoch)
		if err != nil {
			return err
		}
		if len(batch) == 0 {
			return call(conn, clientproto.Leave)
		}
		outcomes, err := exchange(conn, batch, data)
		if err != nil {
			return err
		}
		lastNumber := batch[len(batch)-1].Number
		lastVersion := outcomes[len(outcomes)-1].Version
		if err := d.settle(epoch, lastNumber, outcomes, lastVersion); err != nil {
			return err
		}
	}
}

// dial attaches to the directory's owner as a client, and returns the connection and the owner's reply.
func (d *Deliverer) dial(ctx context.Context, req api.AttachRequest) (conn *transport.Conn, reply api.AttachReply, err error) {
	ctx, cancel := context.WithTimeout(ctx, attachTimeout)
	defer cancel()
	conn, err = transport.Dial(ctx, d.Conn, func(inbox string) (_ transport.Offer, err error) {
		req.Inbox = inbox
		reply, err = api.ClientAttach.Call(ctx, api.ToHost(d.Conn, d.Directory), req)
		return reply.Offer, err
	})
	if rpc.IsNoResponder(err) {
		err = fault.New(fault.NotReady, "no node that can be reached has the directory open as a primary")
	}
	return conn, reply, err
}

// settle stores in the log what the owner did with the undelivered writes of epoch (one opening of the log), up to the
// write with the number last. A write that has no entry in outcomes is stored like a refused write. at is the owner's
// position, which is recorded with any loss.
func (d *Deliverer) settle(epoch, last uint64, outcomes []clienttable.Outcome, at events.Position) error {
	for w := d.Log.oldest(); w != nil && w.Epoch == epoch && w.Number <= last; w = d.Log.oldest() {
		// A refusal is stored as the constant never. An outcome is missing only if this log was restored from a backup,
		// so that it asks about a write that the owner has already forgotten.
		version := never
		i := slices.IndexFunc(outcomes, func(o clienttable.Outcome) bool { return o.Number == w.Number })
		refused := i >= 0 && outcomes[i].Refused
		if i >= 0 && !refused {
			version = outcomes[i].Version
		}
		if err := d.Log.settle(w.Number, version, at); err != nil {
			return err
		}
		d.Settled(refused)
	}
	return nil
}

// exchange sends a batch of consecutive writes to the owner, and returns their outcomes in the order of the batch. The
// owner may answer in any order. data is a buffer for the data of one write.
func exchange(conn *transport.Conn, batch []*write, data []byte) (outcomes []clienttable.Outcome, err error) {
	first := batch[0].Number
	for _, w := range batch {
		request, err := w.request(first-1, data)
		if err != nil {
			return nil, err
		}
		// A single write is sent at once. The frames of a larger batch may share one write to the connection.
		conn.Send(len(batch) == 1, request.Append)
	}
	outcomes = make([]clienttable.Outcome, len(batch))
	for range batch {
		body, err := await(conn, clientproto.KindDone)
		if err != nil {
			return nil, err
		}
		done, err := clientproto.DecodeDone(body)
		i := done.Number - first
		if err != nil || i >= uint64(len(batch)) || outcomes[i].Number != 0 { // an outcome must be of this batch, and come once
			return nil, clientproto.ErrMalformed
		}
		outcomes[i] = done.Outcome
	}
	return outcomes, nil
}

// call sends a verb without arguments to the owner, and waits for the answer.
func call(conn *transport.Conn, verb clientproto.Verb) error {
	conn.Send(true, (&clientproto.Call{ID: 1, Verb: verb, Body: []byte("{}")}).Append)
	body, err := await(conn, clientproto.KindAnswer)
	if err != nil {
		return err
	}
	answer, err := clientproto.DecodeAnswer(body)
	return cmp.Or(err, answer.Err)
}

// await returns the body of the next frame of the given kind, and skips other frames. If the owner reports a failed
// request first, await returns that error.
func await(conn *transport.Conn, kind byte) ([]byte, error) {
	for {
		frame, err := conn.Next()
		switch {
		case err != nil:
			return nil, err
		case frame[0] == kind:
			return frame[1:], nil
		case frame[0] == clientproto.KindFailed:
			failed, err := clientproto.DecodeFailed(frame[1:])
			return nil, cmp.Or(err, failed.Err)
		}
	}
}

// batchBytes bounds the data in flight to the owner.
const batchBytes = 4 << 20

// AwaitUndelivered returns true when the log has a write to deliver, and false if ctx ends first. Only one goroutine
// may call it.
func (l *Log) AwaitUndelivered(ctx context.Context) bool {
	for {
		if writes, _ := l.Undelivered(); writes > 0 {
			return true
		}
		select {
		case <-l.wrote:
		case <-ctx.Done():
			return false
		}
	}
}

// oldest returns the first undelivered write; nil if there is none.
func (l *Log) oldest() *write {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if l.settled == len(l.writes) {
		return nil
	}
	return l.writes[l.settled]
}

// batch returns the next writes to deliver: the oldest undelivered writes that belong to epoch (one opening of the
// log). It returns no more than the owner can remember outcomes for. It syncs the log, because writes must be durable
// here before they are delivered, and so must the outcomes of earlier writes before the owner may forget them.
func (l *Log) batch(epoch uint64) ([]*write, error) {
	l.mu.RLock()
	undelivered := l.writes[l.settled:]
	n := 0
	bytes := uint64(0)
	for n < min(len(undelivered), clienttable.OutcomesMax) && undelivered[n].Epoch == epoch && bytes < batchBytes {
		bytes += undelivered[n].dataBytes()
		n++
	}
	batch := slices.Clone(undelivered[:n])
	l.mu.RUnlock()
	return batch, l.Sync()
}

// request encodes an undelivered write for the owner, using data as the buffer. answered tells the owner that the
// outcomes of the writes up to that number are stored here. The request names the version that the write expects of
// each object. If that version comes from an earlier write whose outcome is not known yet, the request refers back to
// that write, and the owner fills in the version.
func (w *write) request(answered uint64, data []byte) (clientproto.Soft, error) {
	e := events.Entry{Request: events.Request{Number: w.Number, Answered: answered}, Before: make([]events.Position, len(w.before))}
	for i, b := range w.before {
		e.Before[i] = b.Version
		if b.Earlier != 0 {
			e.Before[i] = clientproto.Back(w.Number - b.Earlier)
		}
	}
	var err error
	switch w.Kind {
	case written:
		err = w.read(data[:w.Length], w.Offset)
		e.Event = events.Written{Image: w.Image, Offset: w.Offset, Data: data[:w.Length]}
	case zeroed:
		e.Event = events.Zeroed{Image: w.Image, Offset: w.Offset, Length: w.Length}
	default:
		e.Event = events.Discarded{Image: w.Image, Offset: w.Offset, Length: w.Length}
	}
	return clientproto.Soft{
		Name: w.name, Size: w.Size, ObjectSize: w.ObjectSize, ImageVersion: w.ImageVersion, Request: events.EncodeEntry(e),
	}, err
}
