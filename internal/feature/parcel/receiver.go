package parcel

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/memory"
	"tidemark/internal/host"
	"tidemark/internal/job"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
)

const (
	// openMax bounds the parcels that a service receives at a time, and so their memory.
	openMax = 32
	// While guests write, a copy pauses after stepBytes, for pauseFactor times as long as those took to reach the disk.
	// pauseMax keeps the pauses of all pending messages far below answerTimeout.
	stepBytes, pauseFactor, pauseMax = 1 << 20, 4, time.Second
)

// Receiver receives parcels during one opening of a copy. It has a goroutine for each.
type Receiver struct {
	copy    *host.Copy
	closed  chan struct{}
	running sync.WaitGroup

	mu    sync.Mutex
	open  map[uint64]*delivery // by the parcel's ID; nil once it is closed
	heard time.Time            // when the last step arrived
}

// NewReceiver returns the receiver of a copy.
func NewReceiver(c *host.Copy) *Receiver {
	return &Receiver{copy: c, closed: make(chan struct{}), open: map[uint64]*delivery{}}
}

// Feature returns the receiver as a feature of its copy.
func (r *Receiver) Feature() host.Feature {
	return host.Feature{
		Stage:    host.Recovered,
		Start:    func(context.Context) func() { return r.close },
		Handlers: []rpc.Handler{api.ParcelStep.Handle(r.copy.Dir.ID, r.step)},
	}
}

// close drops the parcels that are not sealed.
func (r *Receiver) close() {
	r.mu.Lock()
	r.open = nil
	r.mu.Unlock()
	close(r.closed)
	r.running.Wait()
}

// silence returns the time since the last step of any parcel.
func (r *Receiver) silence() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	return time.Since(r.heard)
}

// delivery is the receiving of one parcel.
type delivery struct {
	steps chan api.ParcelStepRequest
	ended chan struct{}
	// Valid once it has ended.
	sealed bool
	err    error
}

func errGone() error {
	return fault.New(fault.NotFound, "a copy was closed, or has given up what it had received")
}

// step answers [api.ParcelStep]. It passes the step to the goroutine that receives the parcel (the delivery). The steps
// that open the parcel or keep it alive return at once. The steps that seal or drop it wait for the delivery's result.
func (r *Receiver) step(_ context.Context, request api.ParcelStepRequest) (none api.Nothing, _ error) {
	d := r.find(request)
	if d == nil {
		return none, errGone()
	}
	select {
	case d.steps <- request:
		if request.Step == api.ParcelOpen || request.Step == api.ParcelKeep {
			return none, nil
		}
		<-d.ended // any other step ends the delivery
	case <-d.ended:
	}
	abandoned := d.err == nil && !d.sealed
	if abandoned && request.Step != api.ParcelDrop {
		return none, errGone()
	}
	return none, d.err
}

// find returns the delivery (the receiving of one parcel) that a request is about. For a request that opens a new
// parcel, it starts the delivery. It returns nil if there is no delivery and none can be started.
func (r *Receiver) find(request api.ParcelStepRequest) *delivery {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.heard = time.Now()
	if d := r.open[request.ID]; d != nil || request.Step != api.ParcelOpen {
		return d
	}
	if r.open == nil || request.Messages > 0 { // the receiver is closed, or would miss the first messages
		return nil
	}
	d := &delivery{steps: make(chan api.ParcelStepRequest), ended: make(chan struct{})}
	r.open[request.ID] = d
	r.running.Go(func() {
		d.sealed, d.err = r.receive(request.Parcel, d.steps)
		close(d.ended)
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.open, request.ID)
	})
	return d
}

// receive writes the data messages of a parcel to the store as they arrive, and handles the sender's steps. It reports
// true if the sender has sealed the parcel, which makes the complete parcel durable. It gives up at the first error, or
// if the sender drops the parcel or falls silent. It subscribes to the data before it accepts the first step, so a
// sender whose opening step was answered loses no message.
func (r *Receiver) receive(p api.Parcel, steps <-chan api.ParcelStepRequest) (sealed bool, err error) {
	s := r.copy.Dir.Service
	defer s.Parcels.Add(-1)
	if int(s.Parcels.Add(1)) > memory.Cap(openMax, s.Memory.Budget().Objects) {
		return false, fault.New(fault.Busy, "too many images are being filled")
	}
	parcel, err := r.copy.Store.NewParcel(p.Entry(), p.ObjectSize)
	if err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, parcel.Close()) }()

	messages := make(chan *nats.Msg, pendingMax+1)
	sub, err := s.Bus.Conn().ChanSubscribe(p.Subject(r.copy.Dir.ID), messages)
	if err != nil {
		return false, err
	}
	defer func() { _ = sub.Unsubscribe() }() // fails only with the connection

	check := time.NewTicker(keepInterval)
	defer check.Stop()
	pace := pacer{load: s.Load, drain: parcel.Drain, sleep: time.Sleep}
	for heard := time.Now(); err == nil && time.Since(heard) < senderTimeout; {
		select {
		case m := <-messages:
			if err = r.write(parcel, m, p.Messages); err == nil {
				err = pace.wrote(len(m.Data), time.Now())
			}
			p.Messages++
		case request := <-steps:
			heard = time.Now()
			switch {
			case request.Step == api.ParcelOpen, request.Step == api.ParcelKeep: // these only show that the sender is alive
			case request.Step != api.ParcelSeal: // the parcel is dropped
				return false, nil
			case request.Parcel != p: // the sender's count of messages must equal p.Messages, the number that have arrived
				return false, errMessage(p.Messages)
			default:
				return true, parcel.Seal()
			}
		case <-check.C:
			err = parcel.CheckWanted()
		case <-r.closed:
			return false, nil
		}
	}
	return false, err
}

// write stores the writes of one data message in the parcel, and answers the sender with nothing or with the error's
// text. number is the expected number of the message. write fails if the disk has no room for background work.
func (r *Receiver) write(parcel *store.Parcel, m *nats.Msg, number uint64) error {
	s := r.copy.Dir.Service
	err := s.Space.FitsBackground(uint64(len(m.Data)))
	if err == nil {
		s.Space.Wrote(len(m.Data))
		err = eachWrite(m.Data, number, parcel.Write)
	}
	var answer []byte
	if err != nil {
		answer = fmt.Appendf(nil, "node %s: %v", s.Node.Name, err)
	}
	if rpc.Answerable(m.Reply) {
		_ = m.Respond(answer) // if the answer is lost, the sender times out and gives the parcel up
	}
	return err
}

// pacer makes a parcel yield to the guests of its node, as background work in a journal does.
type pacer struct {
	load    *job.Load
	drain   func() error
	sleep   func(time.Duration)
	stepped int // bytes
}

// wrote counts written bytes. After each stepBytes, if guests write, it waits for the disk and then pauses.
func (p *pacer) wrote(bytes int, now time.Time) error {
	p.stepped += bytes
	if p.stepped < stepBytes {
		return nil
	}
	p.stepped = 0
	if !p.load.GuestsWrite(now) {
		return nil
	}

	err := p.drain()
	took := time.Since(now)
	pause := p.load.SharedPause(job.Rule{PauseFactor: pauseFactor, PauseMax: pauseMax}, took, time.Now())
	p.sleep(pause)
	return err
}
