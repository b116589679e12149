package integration_test

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// Requests of one connection have one caller id, which no other connection has, with or without a custom inbox prefix.
func TestCallerDistinguishesConnections(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	serve(t, at.Bus.Conn(), rpc.On("test.who", func(ctx context.Context, _ api.Nothing) (string, error) { return rpc.Caller(ctx), nil }))
	known := map[string]bool{rpc.Caller(t.Context()): true} // no caller
	for _, options := range [][]nats.Option{nil, nil, {nats.CustomInboxPrefix("_INBOX.KEY")}, {nats.CustomInboxPrefix("_INBOX.KEY")}} {
		nc, err := nats.Connect(at.Server.URL(), options...)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(nc.Close)
		first, err := callPlain[string](within(t), nc, "test.who", api.Nothing{})
		if err != nil || known[first] {
			t.Fatalf("%v: asker %q, and there were %v", err, first, known)
		}
		known[first] = true
		for range 3 {
			if again, err := callPlain[string](within(t), nc, "test.who", api.Nothing{}); err != nil || again != first {
				t.Errorf("%v: asker %q, and %q before", err, again, first)
			}
		}
	}
}

// TestLong: a caller that requests progress receives it for longer than its silence timeout. Other callers get only the
// answer.
func TestLong(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	nc := conn(t)
	var asked atomic.Int64
	release := make(chan struct{})
	serve(t, nc, rpc.OnLong("test.copy", func(ctx context.Context, q question, onProgress func(rpc.Progress)) (answer, error) {
		if _, bounded := ctx.Deadline(); bounded {
			t.Error("a long request has a deadline")
		}
		if q.Count == 0 {
			return answer{}, fault.New(fault.Busy, "nothing to copy")
		}
		asked.Add(1)
		onProgress(rpc.Progress{Objects: 3, ObjectsTotal: 5})
		<-release
		return answer{"copied " + q.Name}, nil
	}))
	onProgress := func(rpc.Progress) { t.Error("progress of what failed at once") }
	if _, err := callLong[answer](within(t), nc, "test.copy", question{}, time.Minute, onProgress); fault.CodeOf(err) != fault.Busy {
		t.Errorf("a refusal: %v", err)
	}
	news := 0
	got, err := callLong[answer](within(t), nc, "test.copy", question{"disk", 1}, 4*time.Second, func(p rpc.Progress) {
		if p.Objects != 3 || p.ObjectsTotal != 5 {
			t.Errorf("progress %+v", p)
		}
		if news++; news == 5 { // by now more time has passed than it would wait in silence
			close(release)
		}
	})
	if err != nil || got.Text != "copied disk" || news < 5 {
		t.Errorf("answered %+v, %v, after %d messages", got, err, news)
	}
	if got, err := callPlain[answer](within(t), nc, "test.copy", question{"x", 1}); err != nil || got.Text != "copied x" {
		t.Errorf("asked without progress: %+v, %v", got, err)
	}
}

func TestLongUnanswered(t *testing.T) {
	t.Parallel()
	nc := conn(t)
	onProgress := func(rpc.Progress) {}
	_, err := callLong[answer](within(t), nc, "test.none", question{}, time.Minute, onProgress)
	if fault.CodeOf(err) != fault.Timeout || !rpc.IsNoResponder(err) {
		t.Errorf("no responder: %v", err)
	}
	if _, err := nc.SubscribeSync("test.silent"); err != nil {
		t.Fatal(err)
	}
	_, err = callLong[answer](within(t), nc, "test.silent", question{}, 20*time.Millisecond, onProgress)
	if fault.CodeOf(err) != fault.Timeout || rpc.IsNoResponder(err) {
		t.Errorf("silence: %v", err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err = callLong[answer](ctx, nc, "test.silent", question{}, time.Minute, onProgress); err == nil {
		t.Error("a call that was given up has an answer")
	}
}

// An answer that no message could hold arrives, and so do refusals and small ones.
func TestAnswersInParts(t *testing.T) {
	t.Parallel()
	nc := conn(t)
	serve(t, nc, rpc.On("test.list", func(_ context.Context, n int) ([]string, error) {
		if n < 0 {
			return nil, fault.New(fault.NotFound, "there is no list of %d", n)
		}
		list := make([]string, n)
		for i := range list {
			list[i] = strings.Repeat("x", 1000)
		}
		return list, nil
	}))
	for _, n := range []int{0, 1, 525, 10_000} {
		list, err := callQuery[[]string](within(t), nc, "test.list", n)
		if err != nil || len(list) != n {
			t.Errorf("a list of %d: %d, %v", n, len(list), err)
		}
	}
	if _, err := callQuery[[]string](within(t), nc, "test.list", -1); fault.CodeOf(err) != fault.NotFound {
		t.Errorf("a refusal: %v", err)
	}
	if _, err := callQuery[[]string](within(t), nc, "test.nobody", 1); !rpc.IsNoResponder(err) {
		t.Errorf("nobody: %v", err)
	}
}

// TestHungMember: of two members one hangs. Every request is answered by the other, and what
// the one gets when it is back is not carried out again.
func TestHungMember(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	site := sitetest.Start(t, "east")
	link := sitetest.NewLink(t, site.Server.URL())
	hung, err := nats.Connect(link.URL)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(hung.Close)
	nc := site.Bus.Conn()
	const timeout = 30 * time.Second
	var done [2]atomic.Int64
	for i, member := range []*nats.Conn{hung, nc} {
		serve(t, member, rpc.On("test.work", func(context.Context, question) (answer, error) {
			done[i].Add(1)
			return answer{"done"}, nil
		}))
	}
	ask := map[string]func() (answer, error){
		"taken": func() (answer, error) { return callTaken[answer](within(t), nc, "test.work", question{}) },
		"parts": func() (answer, error) { return callQuery[answer](within(t), nc, "test.work", question{}) },
	}
	all := func(n int) {
		t.Helper()
		var asking sync.WaitGroup
		for what, f := range ask {
			for range n {
				asking.Go(func() {
					if got, err := f(); err != nil || got.Text != "done" {
						t.Errorf("%s: %+v, %v", what, got, err)
					}
				})
			}
		}
		asking.Wait()
	}
	all(40)
	if a, b := done[0].Load(), done[1].Load(); a+b != 80 || a == 0 || b == 0 {
		t.Errorf("both are well, and did %d and %d of 80", a, b)
	}
	link.Slow(1500*time.Millisecond, 0)
	all(10)
	done0 := done[0].Load()
	if n := done0 + done[1].Load(); n != 100 {
		t.Errorf("one hangs, and %d were carried out of 100", n)
	}
	if err := hung.FlushTimeout(timeout); err != nil { // all that was sent to it has come
		t.Fatal(err)
	}
	link.Slow(0, 0)
	sitetest.Eventually(t, "it works again", func() bool { all(1); return done[0].Load() > done0 })
	if n := done[0].Load() + done[1].Load(); n%2 != 0 || done[0].Load() > done0+2 {
		t.Errorf("after the first 100, which came in pairs, %d were carried out; by the one that hung %d, before %d", n-100, done[0].Load(), done0)
	}
}

// TestTaken: a caller that times out can tell whether the request was taken up.
func TestTaken(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	nc := conn(t)
	begun, release := make(chan struct{}), make(chan struct{})
	serve(t, nc, rpc.On("test.work", func(context.Context, question) (answer, error) {
		close(begun)
		<-release
		return answer{"done"}, nil
	}))
	defer close(release)
	if _, err := nc.QueueSubscribe("test.hang", "tidemark", func(*nats.Msg) {}); err != nil {
		t.Fatal(err)
	}
	for subject, taken := range map[string]bool{"test.work": true, "test.hang": false, "test.nobody": false} {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		if taken { // the caller gives up as soon as it is, however long that takes
			cancel()
			ctx, cancel = context.WithCancel(within(t))
			go func() { <-begun; cancel() }()
		}
		_, err := callTaken[answer](ctx, nc, subject, question{})
		cancel()
		if fault.CodeOf(err) != fault.Timeout || errors.Is(err, rpc.ErrTaken) != taken || rpc.IsNoResponder(err) != (subject == "test.nobody") {
			t.Errorf("%s: %v", subject, err)
		}
	}
}

func callPlain[Reply any](ctx context.Context, nc *nats.Conn, subject string, request any) (Reply, error) {
	return call[Reply](ctx, nc, subject, request, rpc.Options{Exchange: rpc.Plain})
}

func callQuery[Reply any](ctx context.Context, nc *nats.Conn, subject string, request any) (Reply, error) {
	return call[Reply](ctx, nc, subject, request, rpc.Options{Exchange: rpc.Query})
}

func callTaken[Reply any](ctx context.Context, nc *nats.Conn, subject string, request any) (Reply, error) {
	return call[Reply](ctx, nc, subject, request, rpc.Options{Exchange: rpc.Taken})
}

func callLong[Reply any](ctx context.Context, nc *nats.Conn, subject string, request any, silence time.Duration, onProgress func(rpc.Progress)) (Reply, error) {
	return call[Reply](ctx, nc, subject, request, rpc.Options{Exchange: rpc.Long, Silence: silence, OnProgress: onProgress})
}

func call[Reply any](ctx context.Context, nc *nats.Conn, subject string, request any, o rpc.Options) (reply Reply, err error) {
	err = rpc.Call(ctx, nc, subject, request, &reply, o)
	return reply, err
}

// lateDialer reaches no server until it is opened.
type lateDialer struct{ open atomic.Bool }

func (d *lateDialer) Dial(network, address string) (net.Conn, error) {
	if !d.open.Load() {
		return nil, errors.New("the server is not up yet")
	}
	return net.Dial(network, address)
}

// A driver of volumes may get its first request before its site has admitted it.
func TestRequestWaitsForTheFirstConnect(t *testing.T) {
	t.Parallel()
	at := sitetest.Start(t, "east")
	serve(t, at.Bus.Conn(), rpc.On("test.early", func(context.Context, api.Nothing) (string, error) { return "heard", nil }))
	for _, exchange := range []rpc.Exchange{rpc.Plain, rpc.Query} {
		var dialer lateDialer
		nc, err := nats.Connect(at.Server.URL(), nats.SetCustomDialer(&dialer), nats.RetryOnFailedConnect(true),
			nats.MaxReconnects(-1), nats.ReconnectWait(time.Millisecond))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(nc.Close)
		var answer string
		call := func(ctx context.Context) error {
			return rpc.Call(ctx, nc, "test.early", api.Nothing{}, &answer, rpc.Options{Exchange: exchange})
		}

		ended, cancel := context.WithCancel(t.Context())
		cancel()
		if err := call(ended); !errors.Is(err, context.Canceled) {
			t.Errorf("exchange %d has not waited: %v", exchange, err)
		}
		dialer.open.Store(true)
		if err := call(within(t)); err != nil || answer != "heard" {
			t.Errorf("exchange %d: %q, %v", exchange, answer, err)
		}
	}
}
