package attach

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
	"tidemark/services/journal/internal/ops"
	"tidemark/services/journal/internal/writer"
)

const (
	// lockWaitersMax bounds the clients' share of the operation queue, because they all reconnect at once after a restart.
	lockWaitersMax = 8
	// clientsMax bounds the clients of a directory, and clientNameMax their names, in bytes.
	clientsMax    = 16384
	clientNameMax = 255
)

// Server serves the gateways and programs of a directory while it is open.
type Server struct {
	cfg       AttachConfig
	table     *store.Clients
	rights    *rights
	window    *recoveryWindow
	started   time.Time
	lockSlots chan struct{}
	// commitOnSharing caches that field of the client policy, which each write reads.
	commitOnSharing atomic.Bool
	bootMarked      bool // see [bootMark]; guarded by the operation lock
	// recoveryUnlogged is set if the journal had no space to record the start of a recovery. An empty boot mark stands in
	// for the record until the next opening. It is guarded by the operation lock.
	recoveryUnlogged bool

	mu      sync.Mutex
	conns   map[events.ClientID]*clientConn // each client's latest connection, even if it has ended
	closed  bool
	running sync.WaitGroup
}

// AttachConfig is what a [Server] needs from an open directory.
type AttachConfig struct {
	*host.Copy
	Writer    *writer.Writer
	Ops       *ops.Runner
	Snapshots *ops.Snapshots
	Sessions  *ops.Sessions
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

// NewServer returns a server that admits no client until [Server.Listen] is called.
func NewServer(cfg AttachConfig) *Server {
	r := &Server{
		cfg: cfg, table: store.Table(cfg.Replica), window: newRecoveryWindow(), started: time.Now(),
		lockSlots: make(chan struct{}, lockWaitersMax), conns: map[events.ClientID]*clientConn{},
	}
	r.rights = &rights{
		clients: r, table: r.table, copy: cfg.Copy, writer: cfg.Writer, sessions: cfg.Sessions, awayTimeout: cfg.AwayTimeout,
		direct: map[events.ImageID][]*DirectRight{}, activity: map[events.ImageID]*activity{},
	}
	r.commitOnSharing.Store(r.table.Policy().CommitOnSharing)
	return r
}

// Listen starts to accept clients, after [Server.BeginRecovery]. The returned function serves them until ctx ends.
func (r *Server) Listen(ctx context.Context) (run func() error, err error) {
	// Served separately, so that clients that wait for the operation lock do not delay other requests.
	stop, err := r.cfg.Dir.Serve(ctx, rpc.On(api.HostSubject(r.cfg.Dir.ID, api.ClientAttach), r.attach))
	if err != nil {
		return nil, err
	}
	return func() error {
		r.removeOrphans(ctx)
		r.finishRecovery(ctx)
		<-ctx.Done()
		stop()
		r.mu.Lock()
		r.closed = true
		r.mu.Unlock()
		r.running.Wait()
		return nil
	}, nil
}

// withLock is [ops.Runner.WithLock] with a bound on the waiting clients.
func (r *Server) withLock(ctx context.Context, f func(context.Context) error) error {
	select {
	case r.lockSlots <- struct{}{}:
		defer func() { <-r.lockSlots }()
	case <-ctx.Done():
		return fault.New(fault.Timeout, "too many clients wait for the directory: %w", ctx.Err())
	}
	return r.cfg.Ops.WithLock(ctx, f)
}

// logNotices logs notices, and returns when the table shows them. The caller holds the operation lock.
func (r *Server) logNotices(notices ...events.Notice) error {
	for _, n := range notices {
		if err := r.logEntry(n.Entry()); err != nil {
			return err
		}
		if n.What == events.ClientEvicted {
			r.cfg.Dir.Log.Warn("a client is evicted", "client", n.Client.String(), "why", n.Text)
			r.cfg.Dir.NoteWith(n.Client.String(), events.Evicted, n.Text)
		}
	}
	return nil
}

func (r *Server) logEntry(e events.Entry) error {
	logged, err := r.cfg.Writer.LogSafe(e)
	if err != nil {
		return err
	}
	return r.cfg.Ops.AwaitApplied(logged.Position)
}

// connOf returns a client's latest connection, or nil.
func (r *Server) connOf(id events.ClientID) *clientConn {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.conns[id]
}

// away returns how long a client has been disconnected, at most since the server was created.
func (r *Server) away(id events.ClientID) (_ time.Duration, isAway bool) {
	a := r.connOf(id)
	switch {
	case a == nil:
		return time.Since(r.started), true
	case wait.Fired(a.ended):
		return time.Since(a.endedAt), true
	}
	return 0, false
}

// disconnect ends a client's connection. Afterwards none of its requests is placed any more, and the table shows all
// that were. The caller holds the operation lock.
func (r *Server) disconnect(ctx context.Context, id events.ClientID) error {
	a := r.connOf(id)
	if a == nil {
		return nil
	}
	a.cancel()
	<-a.ended
	if !a.hadRequest {
		return nil
	}
	if err := r.cfg.Writer.Drain(ctx); err != nil {
		return err
	}
	a.hadRequest = false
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

func (r *Server) attach(ctx context.Context, req api.AttachRequest) (api.AttachReply, error) {
	if req.Probe {
		return r.history().probe(req.Standing)
	}
	if err := checkAttach(req); err != nil {
		return api.AttachReply{}, err
	}
	if err := r.cfg.Writer.LogOutage(); err != nil {
		return api.AttachReply{}, ops.InDirectory(r.cfg.Dir.Name, err)
	}
	var reply api.AttachReply
	err := r.withLock(ctx, func(openCtx context.Context) (err error) {
		reply, err = r.admit(openCtx, req)
		return err
	})
	if err != nil {
		return api.AttachReply{}, ops.InDirectory(r.cfg.Dir.Name, err)
	}
	return reply, nil
}

// admit admits a client. ctx ends when the directory closes. The caller holds the operation lock.
func (r *Server) admit(ctx context.Context, req api.AttachRequest) (reply api.AttachReply, err error) {
	l := &r.cfg
	here := r.history()
	if reply.Common, err = here.common(req.Standing); err != nil {
		return reply, err
	}
	if r.idInUse(req) {
		return reply, fault.New(fault.Busy, "another process is connected as client %v: each needs a data folder of its own, and no copy", req.Client)
	}
	if err := errors.Join(r.disconnect(ctx, req.Client), r.markBoot()); err != nil {
		return reply, err
	}
	c, err := r.register(req, here)
	if err != nil {
		return reply, err
	}
	a := newClientConn(r, req, c)
	if reply.Common < req.Standing.Seen {
		a.gap = reply.Common
		if err := errors.Join(r.suspectLoss(a.gap), r.claimAbove(req.Standing.Seen.Tag())); err != nil {
			return reply, err
		}
	}
	offered, err := transport.Make(ctx, l.Dir.Service.Bus.Conn(), api.HostSubject(l.Dir.ID, api.ClientPipe), req.Inbox, l.NATS)
	if err != nil {
		return reply, err
	}
	reply.Offer, reply.Last, reply.Outcomes = offered.Offer, c.Last, c.Outcomes
	a.admitted = l.Tail.Marks().Logged.Position
	reply.Standing = here.stateForClient(a.admitted)
	reply.Standing.Line, reply.Standing.Joined = c.Line, c.Joined
	r.start(ctx, a, offered)
	return reply, nil
}

// idInUse reports whether another process is connected under a client's ID. A connection that replays during the
// recovery window may be blocked by the replay order, and then cannot detect that its process has died. It yields to a
// process with the same client log, which, unlike an older copy of that log, has recorded the admission.
func (r *Server) idInUse(req api.AttachRequest) bool {
	a, c := r.connOf(req.Client), r.table.Get(req.Client)
	if a == nil || a.incarnation == req.Incarnation || wait.Fired(a.ended) {
		return false
	}
	return !r.window.isOpen.Load() || a.replayed.Load() || c == nil || c.Line != req.Standing.Line || req.Standing.Seen < a.admitted
}

// register returns a client's record, and creates one if necessary.
func (r *Server) register(req api.AttachRequest, here history) (*clienttable.Client, error) {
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
		if err := r.pruneClients(); err != nil {
			return nil, err
		}
		notices = append(notices, events.Notice{What: events.ClientJoined, Client: req.Client, Line: req.Standing.Line, Text: printable(req.Name)})
		if here.has(req.Standing.Joined) { // it is no longer known which of its last requests were executed
			notices[0].Last = max(req.Committed, req.Floor)
			evict("it was cleared while it was away")
		} else if req.Floor > 0 {
			evict(lostBeyondReplay(0, req.Floor))
		}
	}
	if err := r.logNotices(notices...); err != nil {
		return nil, err
	}
	return r.table.Get(req.Client), nil
}

// start serves a client until its connection or ctx ends.
func (r *Server) start(ctx context.Context, a *clientConn, offered *transport.Offered) {
	ctx, a.cancel = context.WithCancel(ctx)
	a.openHolds(ctx)
	r.window.join(a.id)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.conns[a.id] = a
	if r.closed { // ctx has ended, so this does not block
		a.serve(ctx, offered)
		return
	}
	r.running.Go(func() { a.serve(ctx, offered) })
}
