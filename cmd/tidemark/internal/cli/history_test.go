package cli

import (
	"io"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/proto/api"
)

func TestMinutesAndOperationsAreListedInOrder(t *testing.T) {
	t.Parallel()
	const minute = events.Instant(time.Minute)
	var text strings.Builder
	table := term.NewTable(&text, 0)
	aroundRows(table, api.Activity{
		Minutes: []api.Minute{
			{Time: minute, Before: events.At(1, 1), Writes: 2, Bytes: 1024},
			{Time: 2 * minute, Before: events.At(1, 5), Discarded: 2048},
		},
		Operations: []api.Operation{{Time: minute * 3 / 2, Before: events.At(1, 3), What: "image disk removed"}},
	})
	if err := table.Flush(); err != nil {
		t.Fatal(err)
	}
	want := `TIME                  BEFORE  WHAT
1970-01-01T00:01:00Z  1.1     writes in this minute: 2, 1KiB
1970-01-01T00:01:30Z  1.3     image disk removed
1970-01-01T00:02:00Z  1.5     writes in this minute: 0, 0B; 2KiB discarded or zeroed
`
	if text.String() != want {
		t.Errorf("got\n%s", &text)
	}
}

func TestACloneThatCannotBeBuiltIsRemovedAgain(t *testing.T) {
	t.Parallel()
	url := startServe(t, "--data", t.TempDir()).values["nats"]
	c := &cli{natsURL: url, timeout: testTimeout, timeouts: testTimeouts(t), Messages: io.Discard}
	s := c.client()
	defer s.Close()
	if err := api.PoolCreate.Do(t.Context(), s, api.Pool{Pool: "vms"}); err != nil {
		t.Fatal(err)
	}
	source, err := api.DirectoryCreate.Call(t.Context(), s, events.DirectoryName{Pool: "vms", Path: "/db"})
	if err == nil {
		source, err = awaitClone(t.Context(), c, s, source)
	}
	if err != nil {
		t.Fatal(err)
	}
	d, err := api.DirectoryClone.Call(t.Context(), s, api.Clone{
		Pool: "vms", Path: "/then", Source: source.ID, At: api.ResolvedPoint{Position: events.At(1<<20, 1)},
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
	left, err := api.DirectoryResolve.Call(t.Context(), s, events.DirectoryName{Pool: "vms", Path: "/then"})
	if err == nil && left.State != "unmapping" {
		t.Errorf("it is left: %+v", left)
	}
}
