package bus_test

import (
	"bytes"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/stream/bus"
)

// twoOutsideServers returns the URL of a cluster that somebody else runs. Its user may do only what streams of one
// replica need.
func twoOutsideServers(t *testing.T) (url string) {
	t.Helper()
	var routes []string
	var held []net.Listener
	for range 2 {
		l := must(new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0"))(t)
		routes, held = append(routes, l.Addr().String()), append(held, l)
	}
	for i, route := range routes {
		opts := &server.Options{}
		err := opts.ProcessConfigString(fmt.Sprintf(`server_name: s%d, listen: "127.0.0.1:-1", jetstream { store_dir: %q }
			authorization { users: [{ user: u, permissions: { publish: { deny: "$JS.FC.>" }, subscribe: "_INBOX.>" }}] }
			no_auth_user: u
			cluster { name: theirs, listen: %q, routes: ["nats://%s"] }`, i, t.TempDir(), route, strings.Join(routes, `", "nats://`)))
		if err != nil {
			t.Fatal(err)
		}
		opts.NoSigs, opts.NoLog = true, true
		s := must(server.NewServer(opts))(t)
		_ = held[i].Close()
		s.Start()
		t.Cleanup(func() {
			s.Shutdown()
			s.WaitForShutdown()
		})
		url = s.ClientURL()
	}
	return url
}

// A site of one replica in an outside cluster needs nothing that a replicated one does, and is not taken for one.
func TestOutsideCluster(t *testing.T) {
	sitetest.Medium(t)
	t.Parallel()
	url := twoOutsideServers(t)
	var denied atomic.Bool
	single := connect(t, bus.Config{URL: url, Options: []nats.Option{
		nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) { denied.Store(true) }),
	}})
	replicating := connect(t, bus.Config{URL: url, Replicas: 2})
	replicated := events.Stream{Name: "TWO", Subjects: []string{"two"}}
	sitetest.Eventually(t, "the cluster makes streams", func() bool {
		return replicating.EnsureStreams(within(t), []events.Stream{replicated}) == nil
	})

	l, subject := newLog(t, single, 0)
	for i := range uint64(8) {
		must(l.Append(within(t), subject, bytes.Repeat([]byte{7}, 400<<10), i))(t)
	}
	if err := l.ReadTo(within(t), 1, 8, func(bus.Message) error { return nil }); err != nil || denied.Load() {
		t.Errorf("with one replica: %v; something was denied: %v", err, denied.Load())
	}
	_, err := replicating.OpenLog(within(t), events.Stream{Name: l.Name(), Subjects: []string{subject}})
	if fault.CodeOf(err) != fault.NotReady {
		t.Errorf("a log with too few replicas was opened for writing: %v", err)
	}
	err = connect(t, bus.Config{URL: url, Replicas: 3}).EnsureStreams(within(t), []events.Stream{{Name: "THREE"}})
	if !strings.Contains(fmt.Sprint(err), "start the one that is away") {
		t.Errorf("a stream for more servers than are known: %v", err)
	}

	must(single.State(within(t), replicated.Name))(t)
	sitetest.Eventually(t, "who meets a replicated stream listens for elections", denied.Load)
}
