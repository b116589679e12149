package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"tidemark/internal/base/wait"
	"tidemark/internal/proto/clientproto"
	"tidemark/internal/proto/clienttable"
	"tidemark/internal/proto/transport"
)

// handleFreeze executes the owner's order to freeze the users of some images, through the hooks of this host. err is
// the error from decoding the order. Every order first ends the previous freeze, so an order without images only thaws.
// A freeze that cannot be done is reported to the owner, and is no error.
//
// The order has only image ids. The hooks get the names that those images had when they were opened here, so an owner
// can freeze nothing else.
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
	opens := map[*hold]int{} // to detect an NBD client that opens an image during the freeze
	for _, id := range order.Images {
		h := l.holds[clienttable.Subject{Image: id}]
		if h == nil {
			reportThawed(l.conn, order.ID, errors.New("it is closing an image"))
			return nil
		}
		if err := l.checkNameIsUnique(h); err != nil {
			reportThawed(l.conn, order.ID, err)
			return nil
		}
		name := l.state.Directory.Join(h.Name)
		users := slices.Sorted(maps.Keys(h.guests))
		// A tether does not count as a device, because its process is among the users already.
		isWritableDevice := func(m *mapping) bool { return m.hold == h && !m.ReadOnly && !m.isTether() }
		if slices.ContainsFunc(l.state.Mapped, isWritableDevice) {
			if !h.shared { // only the device can write
				images = append(images, name)
				continue
			}
			users = append(users, "a device")
		}
		if len(users) > 1 {
			err := fmt.Errorf("%s has several NBD clients, and a hook can vouch for only one: %s", name, strings.Join(users, ", "))
			reportThawed(l.conn, order.ID, err)
			return nil
		}
		images = append(images, name)
		opens[h] = h.opens
	}
	l.thaw = make(chan struct{})
	go l.freeze(l.conn, order.ID, images, opens, l.thaw)
	return nil
}

// freeze keeps the users of the named images frozen until thaw is closed or conn ends. It tells the owner when they are
// frozen and when they are thawed, under the id of the owner's order. opens has the number of writable sessions that
// each image had ever had when the freeze began. A session that opens later is not frozen, so the freeze then counts as
// failed. freeze is called without the link's lock.
func (l *link) freeze(conn *transport.Conn, id uint64, images []string, opens map[*hold]int, thaw <-chan struct{}) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() {
		if wait.Receive(ctx, conn.Done()) {
			cancel()
		}
	}()
	// true sends the frame at once, instead of batching it with further ones.
	frozen := func() { conn.Send(true, (&clientproto.Call{ID: id, Verb: clientproto.Frozen}).Append) }
	err := l.freezer(ctx, images, frozen, thaw)
	l.mu.Lock()
	defer l.unlock()
	for h, before := range opens {
		if h.opens != before {
			err = cmp.Or(err, errors.New("another NBD client has opened an image meanwhile"))
		}
	}
	reportThawed(conn, id, err)
}

// reportThawed tells the owner that a freeze has ended, and why it has failed if err is not nil.
func reportThawed(conn *transport.Conn, id uint64, err error) {
	report := clientproto.Call{ID: id, Verb: clientproto.Thawed}
	if err != nil {
		report.Body = []byte(cmp.Or(err.Error(), "the freeze has failed"))
	}
	conn.Send(true, report.Append)
}
