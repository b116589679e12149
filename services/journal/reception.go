package journal

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/clienttable"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/proto/transport"
	"tidemark/internal/store"
)

const (
	// enteringMax is how much of the line of operations clients may fill: after a restart they all come at once.
	enteringMax = 8
	// clientsMax bounds the clients of a directory, and clientNameMax their names, in bytes.
	clientsMax    = 16384
	clientNameMax = 255
)

// reception serves the gateways and programs of a directory during one life. What it knows of them is in the
// replica's client table. That is changed, and a client is let in, only in a turn of the operations; so whoever has
// the turn sees the table as the journal's end has it, but for changes of data.
type reception struct {
	cfg      attachConfig
	table    *store.Clients
	rights   *rights
	window   *window
	began    time.Time
	entering chan struct{}
	// commitOnSharing is that of the policy, where each write can afford to look.
	commitOnSharing atomic.Bool
	marked          bool // see [bootMark]; guarded by the turn
	// unlogged says that the journal had no room to tell of a recovery. A mark that names no boot stands in for that
	// until the next opening. Guarded by the turn.
	unlogged bool

	mu      sync.Mutex
	present map[events.ClientID]*attachment // each one's latest, also when it has ended
	closed  bool
	running sync.WaitGroup
}

// attachConfig is what a [Server] needs from an open directory.
type attachConfig struct {
	*host.Copy
	Writer    *writer
	Ops       *operations
	Snapshots *snapshotOperations
	Sessions  *sessions
	// Claim returns the latest claim of this opening.
	Claim func() *events.TagClaimed
	// BlockedByJob reports whether a job keeps writers from an image.
	BlockedByJob func(events.ImageID) bool
	// OpenImage and OpenSnapshot open a device as for an NBD client. release closes the image without a sync.
	OpenImage    func(ctx context.Context, image *store.Image, name string, readOnly bool) (_ nbd.Device, release func(), _ error)
	OpenSnapshot func(ctx context.Context, image *store.Image, name events.ImageName) (nbd.Device, error)
	// Confirmed returns err if that is not nil. Otherwise it waits for another site, if the directory is synchronous.
	Confirmed func(ctx context.Context, err error) error
	// Boot identifies this boot of the machine; see [ThisBoot].
	Boot string
	// NATS is the URL of the node's NATS server. Clients that connect to it from this machine are offered a socket.
	NATS string
	// Durable is set if a logged entry survives a power loss of this machine even before it is synced here.
	Durable bool
	// AcceptTimeout is how long a client may take to accept its connection. After AwayTimeout without one it is away.
	AcceptTimeout, AwayTimeout time.Duration
}

// newReception returns a server that admits no client until [Server.Listen] is called.
func newReception(cfg attachConfig) *reception {
	r := &reception{
		cfg: cfg, table: store.Table(cfg.Replica), window: newWindow(), began: time.Now(),
		entering: make(chan struct{}, enteringMax), present: map[events.ClientID]*attachment{},
	}
	r.rights = &rights{
		clients: r, table: r.table, copy: cfg.Copy, writer: cfg.Writer, sessions: cfg.Sessions, awayAfter: cfg.AwayTimeout,
		direct: map[events.ImageID][]*directRight{}, activity: map[events.ImageID]*activity{},
	}
	r.commitOnSharing.Store(r.table.Policy().CommitOnSharing)
	return r
}

// open lets clients attach, and begins a recovery if one is due. The returned function serves them until ctx ends.
func (r *reception) open(ctx context.Context) (run func() error, err error) {
	// By itself: those who wait for their turn are not to hold up other requests.
	stop, err := r.cfg.Dir.Serve(ctx, rpc.On(api.HostSubject(r.cfg.Dir.ID, api.ClientAttach), r.attach))
	if err != nil {
		return nil, err
	}
	return func() error {
		r.sweep(ctx)
		r.recover(ctx)
		<-ctx.Done()
		stop()
		r.mu.Lock()
		r.closed = true
		r.mu.Unlock()
		r.running.Wait()
		return nil
	}, nil
}

// alone is [operations.alone] for the affairs of clients.
func (r *reception) alone(ctx context.Context, f func(context.Context) error) error {
	select {
	case r.entering <- struct{}{}:
		defer func() { <-r.entering }()
	case <-ctx.Done():
		return fault.New(fault.Timeout, "too many clients wait for the directory: %w", ctx.Err())
	}
	return r.cfg.Ops.alone(ctx, f)
}

// note logs notices, and returns when the table shows them. It is called in a turn.
func (r *reception) note(notices ...events.Notice) error {
	for _, n := range notices {
		if err := r.log(n.Entry()); err != nil {
			return err
		}
		if n.What == events.ClientEvicted {
			r.cfg.Dir.Log.Warn("a client is evicted", "client", n.Client.String(), "why", n.Text)
			r.cfg.Dir.NoteWith(n.Client.String(), events.Evicted, n.Text)
		}
	}
	return nil
}

func (r *reception) log(e events.Entry) error {
	logged, err := r.cfg.Writer.logSafe(e)
	if err != nil {
		return err
	}
	return r.cfg.Ops.applied(logged.position)
}

// attachment returns a client's latest one, or nil.
func (r *reception) attachment(id events.ClientID) *attachment {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.present[id]
}

// away returns for how long a client has had no pipe, counted from the beginning of this life at most.
func (r *reception) away(id events.ClientID) (_ time.Duration, isAway bool) {
	a := r.attachment(id)
	switch {
	case a == nil:
		return time.Since(r.began), true
	case wait.Fired(a.ended):
		return time.Since(a.left), true
	}
	return 0, false
}

// dismiss ends a client's pipe. Nothing more of it gets a place in the log, and the table shows all that did. It is
// called in a turn.
func (r *reception) dismiss(ctx context.Context, id events.ClientID) error {
	a := r.attachment(id)
	if a == nil {
		return nil
	}
	a.cancel()
	<-a.ended
	if !a.asked {
		return nil
	}
	if err := r.cfg.Writer.Drain(ctx); err != nil {
		return err
	}
	a.asked = false
	return nil
}

func checkAttach(req api.AttachRequest) error {
	switch {
	case req.Protocol != clientproto.Protocol:
		return fault.New(fault.Usage, "the client speaks protocol %d and this node %d: update the older one", req.Protocol, clientproto.Protocol)
	case req.Client == 0 || req.Standing.Line == 0 || len(req.Name) > clientNameMax:
		return fault.New(fault.Usage, "a client has an id, a line, and a name of at most %d bytes", clientNameMax)
	case !strings.HasPrefix(req.Inbox, "_INBOX.") || strings.ContainsAny(req.Inbox, " \t\r\n*>"):
		return fault.New(fault.Usage, "%.100q is no inbox", req.Inbox)
	}
	return nil
}

func (r *reception) attach(ctx context.Context, req api.AttachRequest) (api.AttachReply, error) {
	if req.Probe {
		return r.history().probe(req.Standing)
	}
	if err := checkAttach(req); err != nil {
		return api.AttachReply{}, err
	}
	if err := r.cfg.Writer.LogOutage(); err != nil {
		return api.AttachReply{}, InDirectory(r.cfg.Dir.Name, err)
	}
	var reply api.AttachReply
	err := r.alone(ctx, func(life context.Context) (err error) {
		reply, err = r.admit(life, req)
		return err
	})
	if err != nil {
		return api.AttachReply{}, InDirectory(r.cfg.Dir.Name, err)
	}
	return reply, nil
}

// admit lets a client in. ctx is the life's.
func (r *reception) admit(ctx context.Context, req api.AttachRequest) (reply api.AttachReply, err error) {
	l := &r.cfg
	here := r.history()
	if reply.Common, err = here.common(req.Standing); err != nil {
		return reply, err
	}
	if r.taken(req) {
		return reply, fault.New(fault.Busy, "another process is connected as client %v: each needs a data folder of its own, and no copy", req.Client)
	}
	if err := errors.Join(r.dismiss(ctx, req.Client), r.markBoot()); err != nil {
		return reply, err
	}
	c, err := r.enrol(req, here)
	if err != nil {
		return reply, err
	}
	a := newAttachment(r, req, c)
	if reply.Common < req.Standing.Seen {
		a.gap = reply.Common
		if err := errors.Join(r.suspectLoss(a.gap), r.outnumber(req.Standing.Seen.Tag())); err != nil {
			return reply, err
		}
	}
	offered, err := transport.Make(ctx, l.Dir.Service.Bus.Conn(), api.HostSubject(l.Dir.ID, api.ClientPipe), req.Inbox, l.NATS)
	if err != nil {
		return reply, err
	}
	reply.Offer, reply.Last, reply.Outcomes = offered.Offer, c.Last, c.Outcomes
	a.admitted = l.Tail.Marks().Logged.Position
	reply.Standing = here.standing(a.admitted)
	reply.Standing.Line, reply.Standing.Joined = c.Line, c.Joined
	r.start(ctx, a, offered)
	return reply, nil
}

// taken reports whether another process is connected under a client's id. A pipe that replays in the window may be
// waiting for its turn, and then does not show that its process has died: it gives way to one with the same log,
// which knows of its admission as an earlier copy does not.
func (r *reception) taken(req api.AttachRequest) bool {
	a, c := r.attachment(req.Client), r.table.Get(req.Client)
	if a == nil || a.incarnation == req.Incarnation || wait.Fired(a.ended) {
		return false
	}
	return !r.window.isOpen.Load() || a.replayed.Load() || c == nil || c.Line != req.Standing.Line || req.Standing.Seen < a.admitted
}

// enrol returns a client's record, a new one if it has none.
func (r *reception) enrol(req api.AttachRequest, here history) (*clienttable.Client, error) {
	c := r.table.Get(req.Client)
	var notices []events.Notice
	evict := func(why string) {
		notices = append(notices, events.Notice{What: events.ClientEvicted, Client: req.Client, Text: why})
	}
	switch {
	case c != nil && c.Line == req.Standing.Line:
		if c.Last < req.Floor && (c.EvictedAt < r.cfg.Claim().Mark.Position || !c.Evicted || len(c.Holds) > 0) {
			evict(lostBeyondReplay(c.Last, req.Floor))
		}
	default:
		if err := r.makeRoom(); err != nil {
			return nil, err
		}
		notices = append(notices, events.Notice{What: events.ClientJoined, Client: req.Client, Line: req.Standing.Line, Text: printable(req.Name)})
		if here.has(req.Standing.Joined) { // which of its last requests were carried out is not known any more
			notices[0].Last = max(req.Committed, req.Floor)
			evict("it was cleared while it was away")
		} else if req.Floor > 0 {
			evict(lostBeyondReplay(0, req.Floor))
		}
	}
	if err := r.note(notices...); err != nil {
		return nil, err
	}
	return r.table.Get(req.Client), nil
}

// start serves a client until its pipe or ctx ends.
func (r *reception) start(ctx context.Context, a *attachment, offered *transport.Offered) {
	ctx, a.cancel = context.WithCancel(ctx)
	a.openHolds(ctx)
	r.window.join(a.id)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.present[a.id] = a
	if r.closed { // ctx has ended, so this does not wait
		a.serve(ctx, offered)
		return
	}
	r.running.Go(func() { a.serve(ctx, offered) })
}
