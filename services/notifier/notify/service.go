package notify

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync"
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
	// recordsFolder, in the data folder, has a file for each receiver.
	recordsFolder = "notify"
	// requestTimeout bounds a request to the site, without whose answer a message still goes out.
	requestTimeout = 2 * time.Second
)

// Config has the receivers of --notify and --heartbeat. Their IDs and names must differ.
type Config struct{ Receivers, Heartbeats []receiver.Receiver }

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
	workers  []worker
	last     atomic.Pointer[overview.Assessment]
	assessed wait.Signal
}

// New returns a service that sends nothing before Run.
func New(d Deps) *Service {
	s := &Service{deps: d, started: time.Now().UnixNano()}
	for _, r := range d.Config.Receivers {
		w := &sender{
			Receiver: withTimeout(r, d.Timeout), origin: origin{site: d.Node.Site.Name, node: d.Node.Name, url: d.Node.URL}, of: connection{d.Conn},
			log: d.Log.With("receiver", r.Name), file: filepath.Join(d.Node.Data, recordsFolder, r.ID), started: s.started,
		}
		w.load()
		s.workers = append(s.workers, w)
	}
	for _, r := range d.Config.Heartbeats {
		s.workers = append(s.workers, &heartbeat{
			Receiver: withTimeout(r, d.Timeout), log: d.Log.With("receiver", r.Name), local: s.warnings, next: time.Now().Add(heartbeatDelay),
		})
	}
	return s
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

// Run sends, and answers requests, until ctx ends.
func (s *Service) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	handlers := []rpc.Handler{api.NotifyList.Handle(s.list)}
	for _, w := range s.workers {
		tests := make(chan chan<- api.ReceiverTest)
		running.Go(func() { s.drive(ctx, w, tests) })
		handlers = append(handlers, api.NotifyTest.At(w.describe(false).ID).Handle(func(ctx context.Context, _ api.Nothing) (api.ReceiverTest, error) {
			result := make(chan api.ReceiverTest, 1)
			select {
			case tests <- result:
				return <-result, nil
			case <-ctx.Done():
				return api.ReceiverTest{}, ctx.Err()
			}
		}))
	}
	stop, err := rpc.Serve(ctx, s.deps.Conn, s.deps.Log, handlers...)
	if err != nil {
		return fmt.Errorf("answer requests about messages: %w", err)
	}
	defer stop()
	<-ctx.Done()
	return nil
}

// drive gives a worker the assessments and the requests for a test, from the first assessment on.
func (s *Service) drive(ctx context.Context, w worker, tests <-chan chan<- api.ReceiverTest) {
	assessed := s.assessed.Watch()
	if !wait.Receive(ctx, assessed) {
		return
	}
	for {
		select {
		case <-assessed:
			assessed = s.assessed.Watch()
			w.step(ctx, *s.last.Load())
		case reply := <-tests:
			result := w.test(ctx, *s.last.Load())
			result.Node = s.deps.Node.Name
			reply <- result
		case <-ctx.Done():
			return
		}
	}
}

func (s *Service) list(_ context.Context, request api.NotifyListRequest) (api.NodeReceivers, error) {
	receivers := lists.Map(s.workers, func(w worker) api.Receiver { return w.describe(request.Records) })
	return api.NodeReceivers{Node: s.deps.Node.Name, Started: s.started, Receivers: receivers}, nil
}

func (s *Service) warnings() []overview.Warning {
	return overview.ReceiverWarnings(api.NodeReceivers{Receivers: lists.Map(s.workers, func(w worker) api.Receiver { return w.describe(false) })})
}

func resultOf(err error) api.ReceiverTest {
	if err != nil {
		return api.ReceiverTest{Error: err.Error()}
	}
	return api.ReceiverTest{Sent: true}
}

// connection implements queries.
type connection struct{ nc *nats.Conn }

func (c connection) records(ctx context.Context) []api.NodeReceivers {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	nodes, _ := overview.FetchReceivers(ctx, c.nc, api.NotifyListRequest{Records: true})
	return nodes
}

func (c connection) directories(ctx context.Context) []api.Directory {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	directories, _ := overview.FetchDirectories(ctx, c.nc)
	return directories
}
