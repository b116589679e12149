//go:build medium || long

package node_test

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/tier"
)

// TestConnectionsUsedUp lets strangers take every connection that a site's NATS may have. Its clients write as before,
// a restart would not help and is not requested, and a refused caller gets the reason.
func TestConnectionsUsedUp(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := harness.NewSite(t, "east")
	s.Within = []string{"sh", "-c", `ulimit -n 240 && exec "$@"`, "sh"} // a quarter of them for connections
	s.Start()
	images := []string{"vms/a/disk", "vms/b/disk"}
	for _, image := range images {
		s.CreateImage(image, "8MiB")
	}
	first := s.Dial(images[0])
	defer harness.HangUp(first)
	strangers := harness.TakeConnections(t, s)

	const writes = 100
	ctx, cancel := context.WithTimeout(t.Context(), harness.WaitTimeout)
	defer cancel()
	second := s.Dial(images[1]) // whose journal has no connection of its own yet
	defer harness.HangUp(second)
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
		if code, _ := harness.Get(t, "http://"+s.HTTP+path); code != http.StatusOK {
			t.Errorf("%s answers %d", path, code)
		}
	}
	r := s.Run("status", "-o", "json")
	if e := r.Problem(t); r.Code != 6 || !strings.Contains(e.Message, "in use") {
		t.Errorf("want exit code 6 and the reason: %s", r)
	}
	for _, nc := range strangers[:10] {
		nc.Close()
	}
	harness.Await(t, harness.WaitTimeout, "status gets in, and warns", func() error {
		r := s.Run("status")
		return harness.Unless(r.Code == 0 && strings.Contains(r.Stdout, "connections that NATS may have are in use"), "%s", r)
	})
	if log := harness.TailOf(s.Log); !strings.Contains(log, "connections that NATS may have here are in use") {
		t.Errorf("the log does not name the limit: %s", log)
	}
}
