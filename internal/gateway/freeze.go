package gateway

import (
	"cmp"
	"context"
	"errors"

	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/clienttable"
	"tidemark/internal/proto/transport"
)

// handleFreeze ends the link's last freeze, and begins the one that the owner orders. The order has only numbers. The
// names are those that the images had when they were opened here, so an owner can freeze nothing else.
func (l *link) handleFreeze(order clientproto.Freeze, err error) error {
	if err != nil || l.freezer == nil {
		return clientproto.ErrMalformed
	}
	if l.thaw != nil {
		close(l.thaw)
		l.thaw = nil
	}
	if len(order.Images) == 0 {
		return nil
	}
	var images []string
	for _, id := range order.Images {
		h := l.holds[clienttable.Subject{Image: id}]
		if h == nil {
			reportThawed(l.conn, order.ID, errors.New("it is closing an image"))
			return nil
		}
		images = append(images, l.state.Directory.Join(h.Name))
	}
	l.thaw = make(chan struct{})
	go l.freeze(l.conn, order.ID, images, l.thaw)
	return nil
}

// freeze has images frozen until thaw is closed or conn ends. It runs without the lock.
func (env *clientEnv) freeze(conn *transport.Conn, id uint64, images []string, thaw <-chan struct{}) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() {
		select {
		case <-conn.Done():
			cancel()
		case <-ctx.Done():
		}
	}()
	frozen := func() { conn.Send(true, (&clientproto.Call{ID: id, Verb: clientproto.Frozen}).Append) }
	reportThawed(conn, id, env.freezer(ctx, images, frozen, thaw))
}

func reportThawed(conn *transport.Conn, id uint64, err error) {
	report := clientproto.Call{ID: id, Verb: clientproto.Thawed}
	if err != nil {
		report.Body = []byte(cmp.Or(err.Error(), "the freeze has failed"))
	}
	conn.Send(true, report.Append)
}
