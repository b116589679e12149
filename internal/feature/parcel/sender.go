package parcel

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
)

const (
	// A message is sent once it has messageBytes, and a write is cut into pieces of pieceBytes. Their sum fits the limit of
	// any NATS server.
	messageBytes, pieceBytes = 256 << 10, 256 << 10
	// pendingMax bounds the missing answers of all copies together, and so the messages that wait at the slowest.
	pendingMax = 24
	// beginTimeout bounds the requests before the first data. Little is lost by giving up then.
	beginTimeout = 5 * time.Second
	// dropTimeout bounds the cleanup, which the copies also do by themselves.
	dropTimeout = time.Second
)

// Sender sends parcels to the copies of a directory.
type Sender struct {
	Conn      *nats.Conn
	Directory events.DirectoryID
	// GaveUp is told why a parcel has failed after it had begun.
	GaveUp func(cause error)
}

// Fill tries to fill an empty image by a parcel, with the content that write produces. If done is false and there is no
// error, no parcel was possible or it has failed, and the caller must write the same content through the journal.
// Failures of the parcel are not returned: an error comes from ctx or from write.
func (s Sender) Fill(ctx context.Context, image string, write func(context.Context, nbd.Device) error) (done bool, err error) {
	beginning, cancel := context.WithTimeout(ctx, beginTimeout)
	defer cancel()
	plan, err := api.ParcelBegin.Call(beginning, api.ToHost(s.Conn, s.Directory), api.ImageRequest{Image: image})
	if err != nil {
		return false, ctx.Err() // any other failure leaves the image to the journal
	}
	if s.step(beginning, plan, api.ParcelOpen) == nil {
		if done, err = s.send(ctx, plan, write); done {
			return true, nil
		}
	}

	dropping, cancel := context.WithTimeout(context.WithoutCancel(ctx), dropTimeout)
	defer cancel()
	_ = s.step(dropping, plan, api.ParcelDrop) // if this fails, the copies drop the parcel by themselves after a timeout
	if ctx.Err() != nil {
		return false, ctx.Err()
	}
	return false, err
}

func (s Sender) step(ctx context.Context, plan api.ParcelPlan, step api.ParcelVerb) error {
	return stepAll(ctx, s.Conn, s.Directory, plan, step)
}

// send streams the content that write produces to all copies, which must have opened the parcel, and then commits the
// parcel. It reports whether the commit has succeeded. A failure of the parcel goes to s.GaveUp and is not returned, so
// that the caller falls back to the journal. An error of write itself is returned.
func (s Sender) send(ctx context.Context, plan api.ParcelPlan, write func(context.Context, nbd.Device) error) (done bool, _ error) {
	answers, err := s.Conn.SubscribeSync(s.Conn.NewInbox())
	if err != nil {
		return false, err
	}
	defer func() { _ = answers.Unsubscribe() }() // fails only with the connection

	// Check in the background that all copies still take the parcel.
	var keeping sync.WaitGroup
	defer keeping.Wait()
	sending, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	keeping.Go(func() {
		for range wait.Every(sending, keepInterval) {
			if err := s.step(sending, plan, api.ParcelKeep); err != nil {
				fail(err)
			}
		}
	})

	d := &device{Sender: s, ctx: sending, fail: fail, plan: plan, answers: answers, message: make([]byte, messageHeadBytes)}
	err = write(sending, d)
	switch {
	case sending.Err() != nil: // the parcel has failed, or ctx has ended
		err = context.Cause(sending)
	case err != nil:
		return false, err
	default:
		err = d.commit(ctx)
	}
	if err != nil && ctx.Err() == nil {
		s.GaveUp(err)
	}
	return err == nil, nil
}

// device is a parcel as an [nbd.Device] that can only be written. It answers at once, and only the commit makes anything
// durable.
type device struct {
	Sender
	ctx     context.Context //nolint:containedctx // ends with the parcel's first failure, in whichever write
	fail    context.CancelCauseFunc
	answers *nats.Subscription

	mu      sync.Mutex
	plan    api.ParcelPlan
	message []byte // the next
	pending int    // answers
}

// Write implements [nbd.Device]. It blocks while the copies lag.
func (d *device) Write(_ context.Context, p []byte, off uint64, _ bool, done func(error)) {
	d.mu.Lock()
	for len(p) > 0 && d.ctx.Err() == nil {
		n := min(len(p), pieceBytes)
		d.message = appendWrite(d.message, p[:n], off)
		p = p[n:]
		off += uint64(n)
		if len(d.message) >= messageBytes {
			d.publish(pendingMax)
		}
	}
	d.mu.Unlock()
	done(context.Cause(d.ctx))
}

// publish sends the buffered writes to all copies as one message. It then waits for their answers. The parameter
// pending is how many answers may still be outstanding when publish returns. After an error, it cancels the whole
// parcel.
func (d *device) publish(pending int) {
	finishMessage(d.message, d.plan.Messages)
	err := d.Conn.PublishRequest(d.plan.Subject(d.Directory), d.answers.Subject, d.message)
	d.message = d.message[:messageHeadBytes]
	d.pending += 1 + len(d.plan.Standbys) // the owner and each standby answer
	d.plan.Messages++

	// The timeout is longer than that of the periodic keep-alive step. So if a copy falls silent, that step fails first, and
	// its error names the node.
	ctx, cancel := context.WithTimeout(d.ctx, answerTimeout+2*keepInterval)
	defer cancel()
	for ; err == nil && d.pending > pending; d.pending-- {
		var answer *nats.Msg
		answer, err = d.answers.NextMsgWithContext(ctx)
		if err == nil && len(answer.Data) > 0 { // the text of a copy's error
			err = fmt.Errorf("%.500s", answer.Data)
		}
	}
	if errors.Is(err, context.DeadlineExceeded) {
		err = errors.New("a copy has not confirmed its data")
	}
	if err != nil {
		d.fail(err)
	}
}

// commit sends the rest, and has the owner commit the parcel. No write may be under way.
func (d *device) commit(ctx context.Context) error {
	d.publish(0)
	if d.ctx.Err() != nil {
		return context.Cause(d.ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	return api.ParcelCommit.Do(ctx, api.ToHost(d.Conn, d.Directory), d.plan.Parcel)
}

// unsupported fails the parcel, so that a writer which needs more than writes gets the journal.
func (d *device) unsupported() error {
	d.fail(errors.ErrUnsupported)
	return errors.ErrUnsupported
}

// The rest of [nbd.Device].

func (d *device) Info() nbd.Info { return nbd.Info{Size: d.plan.Size} }

func (d *device) Flush(_ context.Context, done func(error)) { done(nil) }

func (d *device) Zero(_ context.Context, _ nbd.ZeroRequest, done func(error)) { done(d.unsupported()) }

func (d *device) ReadAt(context.Context, []byte, uint64) error { return d.unsupported() }

func (d *device) Bitmaps(context.Context) []nbd.Bitmap { return nil }

func (d *device) Ended() <-chan struct{} { return d.ctx.Done() }

func (d *device) Close(context.Context) error { return nil }

func (d *device) Extents(context.Context, uint64, uint64) ([]nbd.Extent, error) {
	return nil, d.unsupported()
}
