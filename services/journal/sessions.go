package journal

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"sync"

	"tidemark/events"
	"tidemark/internal/api"
	"tidemark/internal/nbd"
	"tidemark/internal/replica"
)

// sessionKey tells apart what NBD clients have open.
type sessionKey struct {
	image    events.ImageID
	snapshot events.SnapshotID // 0: the image itself
	readOnly bool
	client   string // its address; empty for a command that uses the image
}

// session counts a client in; the returned function counts it out.
func (d *directory) session(key sessionKey) func() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.sessions[key]++
	return sync.OnceFunc(func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		if d.sessions[key]--; d.sessions[key] == 0 {
			delete(d.sessions, key)
		}
	})
}

// count returns how many sessions are open on what is asked for.
func (d *directory) count(of func(sessionKey) bool) int {
	d.mu.Lock()
	defer d.mu.Unlock()
	n := 0
	for key, open := range d.sessions {
		if of(key) {
			n += open
		}
	}
	return n
}

// listSessions names the NBD clients of the directory's images and snapshots.
func (l *life) listSessions(context.Context, api.Nothing) ([]api.Session, error) {
	l.directory.mu.Lock()
	keys := slices.Collect(maps.Keys(l.directory.sessions))
	l.directory.mu.Unlock()
	all := []api.Session{}
	for _, key := range keys {
		if image, ok := l.Replica.Image(key.image); ok && key.client != "" {
			all = append(all, api.Session{Image: image.Name(), Client: key.client})
		}
	}
	slices.SortFunc(all, func(a, b api.Session) int {
		return cmp.Or(strings.Compare(a.Image, b.Image), strings.Compare(a.Client, b.Client))
	})
	return all, nil
}

// use counts a client of an image in, and returns its handle on the content, in whichever journal that is.
func (l *life) use(ctx context.Context, image *replica.Image, name string, readOnly bool) (s *session, err error) {
	closed := l.directory.session(sessionKey{image: image.ID(), readOnly: readOnly, client: nbd.Client(ctx)}) // first: no move begins after it
	switch {
	case l.local.moves(image.ID()):
		err = errMoving(name)
	case image.Local():
		s, err = l.local.session(image.ID(), name)
	default:
		s = l.mirrored(image, name)
	}
	if err != nil {
		closed()
		return nil, err
	}
	s.close = closed
	return s, nil
}

// mirrored returns a handle on what an image holds in the directory's history.
func (l *life) mirrored(image *replica.Image, name string) *session {
	return newSession(name, image, l.writer, l.Ended())
}
