package harness

import (
	"context"
	"testing"

	"github.com/nats-io/nats.go"
	"golang.org/x/sync/errgroup"
)

func (c *Cluster) WriteAt(node *Site, image string) {
	ctx, cancel := context.WithTimeout(c.T.Context(), WaitTimeout)
	defer cancel()
	conn := node.Dial(image)
	defer HangUp(conn)
	if err := conn.WriteAt(ctx, []byte{1}, 0, true); err != nil {
		c.T.Fatal(err)
	}
}

// AtAll calls f for each number up to n, several at a time.
func AtAll(t *testing.T, s *Site, n int, f func(nc *nats.Conn, i int) error) {
	t.Helper()
	nc, err := nats.Connect(s.URL())
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	var group errgroup.Group
	group.SetLimit(16)
	for i := range n {
		group.Go(func() error { return f(nc, i) })
	}
	if err := group.Wait(); err != nil {
		t.Fatal(err)
	}
}
