package e2e_test

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/harness/sitetest"
)

// TestConnectionsUsedUp lets strangers take every connection that a site's NATS may have. Its clients write as before,
// a restart would not help and is not requested, and a refused caller gets the reason.
func TestConnectionsUsedUp(t *testing.T) {
	sitetest.Long(t)
	t.Parallel()
	s := newSite(t, "east")
	s.within = []string{"sh", "-c", `ulimit -n 240 && exec "$@"`, "sh"} // a quarter of them for connections
	s.start()
	images := []string{"vms/a/disk", "vms/b/disk"}
	for _, image := range images {
		s.createImage(image, "8MiB")
	}
	first := s.dial(images[0])
	defer hangUp(first)
	strangers := takeConnections(t, s)

	const writes = 100
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	second := s.dial(images[1]) // whose journal has no connection of its own yet
	defer hangUp(second)
	began := time.Now()
	for i := range uint64(writes) {
		for _, conn := range []interface {
			WriteAt(ctx context.Context, p []byte, off uint64, fua bool) error
		}{first, second} {
			if err := conn.WriteAt(ctx, make([]byte, 4096), i*4096, false); err != nil {
				t.Fatal(err)
			}
		}
	}
	sitetest.Prompt(t, "200 writes while nobody else gets in", began, time.Second)

	for _, path := range []string{"/healthz", "/readyz"} {
		if code, _ := get(t, "http://"+s.http+path); code != http.StatusOK {
			t.Errorf("%s answers %d", path, code)
		}
	}
	r := s.run("status", "-o", "json")
	if e := r.problem(t); r.code != 6 || !strings.Contains(e.Message, "in use") {
		t.Errorf("want exit code 6 and the reason: %s", r)
	}
	for _, nc := range strangers[:10] {
		nc.Close()
	}
	await(t, waitTimeout, "status gets in, and warns", func() error {
		r := s.run("status")
		return unless(r.code == 0 && strings.Contains(r.stdout, "connections that NATS may have are in use"), "%s", r)
	})
	if log := tailOf(s.log); !strings.Contains(log, "connections that NATS may have here are in use") {
		t.Errorf("the log does not name the limit: %s", log)
	}
}

// takeConnections connects to a site's NATS until it takes no more.
func takeConnections(t *testing.T, s *site) (all []*nats.Conn) {
	t.Helper()
	for {
		nc, err := nats.Connect(s.url(), nats.NoReconnect(), nats.Timeout(waitTimeout))
		if err != nil {
			t.Logf("%d strangers came in; the next: %v", len(all), err)
			return all
		}
		t.Cleanup(nc.Close)
		all = append(all, nc)
	}
}
