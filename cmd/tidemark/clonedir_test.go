package main

import (
	"io"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

func TestACloneThatCannotBeBuiltIsRemovedAgain(t *testing.T) {
	t.Parallel()
	url := startServe(t, "--data", t.TempDir()).values["nats"]
	c := &cli{natsURL: url, timeout: testTimeout, timeouts: testTimeouts(t), Console: Console{Messages: io.Discard}}
	s := c.client()
	defer s.Close()
	if _, err := Call[api.Pool](t.Context(), s, api.PoolCreate, api.Pool{Pool: "vms"}); err != nil {
		t.Fatal(err)
	}
	source, err := Call[api.Directory](t.Context(), s, api.DirectoryCreate, events.DirectoryName{Pool: "vms", Path: "/db"})
	if err == nil {
		source, err = awaitClone(t.Context(), c, s, source)
	}
	if err != nil {
		t.Fatal(err)
	}
	d, err := Call[api.Directory](t.Context(), s, api.DirectoryClone, api.Clone{
		DirectoryName: events.DirectoryName{Pool: "vms", Path: "/then"}, Source: source.ID, At: api.Reached{Position: events.At(1<<20, 1)},
	})
	if err == nil {
		d, err = awaitClone(t.Context(), c, s, d)
	}
	if err != nil {
		t.Fatal(err)
	}
	if err := abandonClone(t.Context(), c, s, d); !strings.Contains(err.Error(), "vms/then cannot be built: ") || strings.Contains(err.Error(), "nor is it") {
		t.Error(err)
	}
	left, err := Call[api.Directory](t.Context(), s, api.DirectoryResolve, events.DirectoryName{Pool: "vms", Path: "/then"})
	if err == nil && left.State != "unmapping" {
		t.Errorf("it is left: %+v", left)
	}
}
