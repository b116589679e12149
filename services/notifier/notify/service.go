package notify

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/site"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
	"tidemark/services/notifier/notify/receiver"
)

const (
	// recordsFolder, in the data folder, has a file for each receiver, and for each login that has been refused.
	recordsFolder = "notify"
	// requestTimeout bounds a request to the site, without whose answer a message still goes out.
	requestTimeout = 2 * time.Second
	// readTimeout is how long a request for the receivers waits for their files to be read again. A caller that has
	// the answer of one notifier waits only twice as long for the next.
	readTimeout = 50 * time.Millisecond
)

// Config has the receivers of --notify and --heartbeat.
type Config struct{ Receivers, Heartbeats *receiver.List }

// Deps are the dependencies of the service.
type Deps struct {
	Conn   *nats.Conn
	Node   site.Node
	Log    *slog.Logger
	Config Config
	// Timeout bounds one attempt to send.
	Timeout time.Duration
}

// worker serves one receiver. Each has a goroutine, so that a receiver that hangs delays no other.
type worker interface {
	describe(withRecord bool) api.Receiver
	step(context.Context, overview.Assessment)
	test(context.Context, overview.Assessment) api.ReceiverTest
}

// Service sends messages and heartbeats.
type Service struct {
	deps     Deps
	started  int64
	last     atomic.Pointer[overview.Assessment]
	assessed wait.Signal
	// reads asks Run to read the files of receivers again. Run then closes the channel that it has got.
	reads chan chan<- struct{}
	// running is replaced by Run, and never modified.
	running atomic.Pointer[[]*running]
}

// New returns a service that sends nothing before Run.
func New(d Deps) *Service {
	return &Service{deps: d, started: time.Now().UnixNano(), reads: make(chan chan<- struct{})}
}

func withTimeout(r receiver.Receiver, timeout time.Duration) receiver.Receiver {
	send := r.Send
	r.Send = func(ctx context.Context, m receiver.Message) error {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return send(ctx, m)
	}
	return r
}

// Observe passes on an assessment, and does not block.
func (s *Service) Observe(a overview.Assessment) {
	s.last.Store(&a)
	s.assessed.Notify()
}

// Run sends messages and heartbeats to the configured receivers, and answers requests about them, until ctx ends. After
// each assessment of the site, it reads the files that list the receivers again, so that a change needs no restart.
func (s *Service) Run(ctx context.Context) error {
	defer func() {
		for _, r := range s.workers() {
			r.stop()
		}
	}()
	if err := s.reconcile(ctx); err != nil {
		return err
	}
	stop, err := rpc.Serve(ctx, s.deps.Conn, s.deps.Log, api.NotifyList.Handle(s.list))
	if err != nil {
		return fmt.Errorf("answer requests about messages: %w", err)
	}
	defer stop()
	for {
		select {
		case <-s.assessed.Watch():
			err = s.reconcile(ctx)
		case done := <-s.reads:
			err = s.reconcile(ctx)
			close(done)
		case <-ctx.Done():
			return nil
		}
		if err != nil && ctx.Err() == nil {
			s.deps.Log.Warn("a new receiver cannot be used yet; trying again", "error", err)
		}
	}
}

// list serves [api.NotifyList], which returns this node's receivers. For a person's command, it first has the files
// that list the receivers read again, so that `notify test` uses a file that has just been corrected. It skips that for
// the requests of other notifiers, which set Records.
func (s *Service) list(ctx context.Context, request api.NotifyListRequest) (api.NodeReceivers, error) {
	if !request.Records {
		ctx, cancel := context.WithTimeout(ctx, readTimeout)
		defer cancel()
		done := make(chan struct{})
		select {
		case s.reads <- done:
			wait.Receive(ctx, done)
		case <-ctx.Done():
		}
	}
	return s.describe(request.Records), nil
}

func (s *Service) describe(withRecords bool) api.NodeReceivers {
	receivers := lists.Map(s.workers(), func(r *running) api.Receiver { return r.worker.describe(withRecords) })
	return api.NodeReceivers{Node: s.deps.Node.Name, Started: s.started, Receivers: receivers}
}

func (s *Service) warnings() []overview.Warning { return overview.ReceiverWarnings(s.describe(false)) }

func resultOf(err error) api.ReceiverTest {
	if err != nil {
		return api.ReceiverTest{Error: err.Error(), LoginRefused: receiver.IsRefused(err)}
	}
	return api.ReceiverTest{Sent: true}
}

// connection implements queries.
type connection struct{ nc *nats.Conn }

func (c connection) records(ctx context.Context) []api.NodeReceivers {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	nodes, _ := api.NotifyList.Call(ctx, c.nc, api.NotifyListRequest{Records: true})
	return nodes
}

func (c connection) directories(ctx context.Context) []api.Directory {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	directories, _ := overview.FetchDirectories(ctx, c.nc)
	return directories
}
