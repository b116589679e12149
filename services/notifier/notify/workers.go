package notify

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
	"tidemark/services/notifier/notify/receiver"
)

// wanted is what the flags ask of one worker.
type wanted struct {
	receiver.Receiver
	isHeartbeat bool
	// problem is set for a value of a flag that cannot be used. The receiver then has only an ID and a name.
	problem string
}

func (w wanted) equal(other wanted) bool {
	return w.Equal(other.Receiver) && w.problem == other.problem
}

// read returns the receivers that --notify and --heartbeat ask for now, after reading the files that those flags name
// again. A value that cannot be used is returned too, with its problem.
func (c Config) read() (all []wanted) {
	add := func(list *receiver.List, isHeartbeat bool) {
		receivers, problems := list.Read()
		for _, r := range receivers {
			all = append(all, wanted{Receiver: r, isHeartbeat: isHeartbeat})
		}
		for _, p := range problems {
			all = append(all, wanted{Receiver: receiver.Receiver{ID: p.ID, Name: p.Name}, isHeartbeat: isHeartbeat, problem: p.Err.Error()})
		}
	}
	add(c.Receivers, false)
	add(c.Heartbeats, true)
	return all
}

// running is a worker with its goroutine.
type running struct {
	wanted
	worker worker
	login  *login // nil if the URL has none
	// stop returns when the worker has saved its record.
	stop func()
}

func (s *Service) workers() []*running {
	if all := s.running.Load(); all != nil {
		return *all
	}
	return nil
}

// reconcile starts and stops workers, so that there is one for each receiver that --notify and --heartbeat name now. It
// does not disturb a worker whose URL is unchanged. If a worker cannot be started, reconcile goes on with the others,
// and returns that error.
func (s *Service) reconcile(ctx context.Context) (failure error) {
	all := s.deps.Config.read()
	before := s.workers()
	for _, r := range before {
		if !slices.ContainsFunc(all, r.equal) {
			// Stop it before any worker starts, because a new worker for this receiver loads the file that this one writes.
			r.stop()
		}
	}
	var after []*running
	for _, w := range all {
		r, exists := lists.Find(before, func(r *running) bool { return r.equal(w) })
		if !exists {
			r = s.newWorker(w, slices.Concat(before, after))
			if err := s.start(ctx, r); err != nil {
				failure = err
				continue
			}
		}
		after = append(after, r)
	}
	s.running.Store(&after)
	return failure
}

// newWorker returns the worker for a receiver, without starting it. It sends messages or calls a heartbeat, or only
// reports the error if the receiver's configuration is unusable. If one of the other workers has the same user and
// password, both share one count of refused logins.
func (s *Service) newWorker(w wanted, others []*running) *running {
	node := s.deps.Node
	log := s.deps.Log.With("receiver", w.Name)
	folder := filepath.Join(node.Data, recordsFolder)
	r := &running{wanted: w}
	if w.problem != "" {
		log.Warn("a file of receivers is wrong; reading it again until it is right", "error", w.problem)
		r.worker = unusable{ID: w.ID, Name: w.Name, Heartbeat: w.isHeartbeat, Error: w.problem, Unusable: true}
		return r
	}

	to := withTimeout(w.Receiver, s.deps.Timeout)
	if w.Login != (receiver.Login{}) {
		if other, shares := lists.Find(others, func(other *running) bool { return other.Login == w.Login }); shares {
			r.login = other.login
		} else {
			// Account and Password are hashes, so the file's name reveals no secret.
			r.login = loadLogin(w.Login, filepath.Join(folder, "login-"+w.Login.Account+w.Login.Password), log)
		}
		to = r.login.guard(to)
	}

	if w.isHeartbeat {
		r.worker = &heartbeat{Receiver: to, log: log, local: s.warnings, next: time.Now().Add(heartbeatDelay)}
		return r
	}
	messages := &sender{
		Receiver: to, origin: origin{site: node.Site.Name, node: node.Name, url: node.URL}, login: r.login,
		of: connection{s.deps.Conn}, log: log, file: filepath.Join(folder, w.ID), started: s.started,
	}
	messages.load()
	r.worker = messages
	return r
}

// start runs a worker, and answers the requests to test it.
func (s *Service) start(ctx context.Context, r *running) error {
	ctx, cancel := context.WithCancel(ctx)
	tests := make(chan chan<- api.ReceiverTest)
	ended := make(chan struct{})
	// A test runs in the worker's goroutine, so the handler only passes the request on.
	handleTest := func(ctx context.Context, _ api.Nothing) (api.ReceiverTest, error) {
		result := make(chan api.ReceiverTest, 1)
		select {
		case tests <- result:
			return <-result, nil
		case <-ctx.Done():
			return api.ReceiverTest{}, ctx.Err()
		}
	}
	stop, err := rpc.Serve(ctx, s.deps.Conn, s.deps.Log, api.NotifyTest.At(r.ID).Handle(handleTest))
	if err != nil {
		cancel()
		return fmt.Errorf("answer requests about messages: %w", err)
	}

	go func() {
		defer close(ended)
		defer stop()
		s.drive(ctx, r.worker, tests)
	}()
	r.stop = func() {
		cancel()
		<-ended
	}
	return nil
}

// drive gives a worker the assessments and the requests for a test, from the service's first assessment on.
func (s *Service) drive(ctx context.Context, w worker, tests <-chan chan<- api.ReceiverTest) {
	assessed := s.assessed.Watch()
	if s.last.Load() == nil && !wait.Receive(ctx, assessed) {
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

// unusable is the worker of a file that is missing or malformed. It only reports that.
type unusable api.Receiver

func (u unusable) describe(bool) api.Receiver              { return api.Receiver(u) }
func (unusable) step(context.Context, overview.Assessment) {}

func (u unusable) test(context.Context, overview.Assessment) api.ReceiverTest {
	return api.ReceiverTest{Error: u.Error}
}
