package journal

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"sync"

	"tidemark/events"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/clienttable"
	"tidemark/internal/store"
)

// sessionKey tells apart what NBD clients have open.
type sessionKey struct {
	image    events.ImageID
	snapshot events.SnapshotID // 0: the image itself
	readOnly bool
	client   string // its address; empty for a command that uses the image
}

// writes reports whether it is of a client that may write to an image.
func (k sessionKey) writes(image events.ImageID) bool { return k.image == image && !k.readOnly }

// sessions counts what is open of a directory. It outlasts the directory's lives, as a client's handle may.
type sessions struct {
	mu   sync.Mutex
	open map[sessionKey]int
}

func newSessions() *sessions { return &sessions{open: map[sessionKey]int{}} }

// add counts a client in; the returned function counts it out.
func (s *sessions) add(key sessionKey) func() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open[key]++
	return sync.OnceFunc(func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.open[key]--; s.open[key] == 0 {
			delete(s.open, key)
		}
	})
}

// count returns how many sessions are open on what is asked for.
func (s *sessions) count(of func(sessionKey) bool) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := 0
	for key, open := range s.open {
		if of(key) {
			n += open
		}
	}
	return n
}

// keys returns what is open, in no order.
func (s *sessions) keys() []sessionKey {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.open))
}

// listSessions names the NBD clients of the directory's images and snapshots.
func (l *life) listSessions(context.Context, api.Nothing) ([]api.Session, error) {
	all := []api.Session{}
	for _, key := range l.res.sessions.keys() {
		if image, ok := l.Replica.Image(key.image); ok && key.client != "" {
			all = append(all, api.Session{Image: image.Name(), Client: key.client})
		}
	}
	for _, h := range store.Table(l.Replica).Holders(func(clienttable.Hold) bool { return true }) {
		all = append(all, api.Session{Image: nameOf(l.Copy, clienttable.Subject{Image: h.Image}), Client: h.Name, Gateway: true})
	}
	slices.SortFunc(all, func(a, b api.Session) int {
		return cmp.Or(strings.Compare(a.Image, b.Image), strings.Compare(a.Client, b.Client))
	})
	return all, nil
}

// useImage is [life.use], for those who write to images as a client would.
type useImage func(ctx context.Context, image *store.Image, name string, readOnly bool) (*session, error)

// use counts a client of an image in, and returns its handle on the content, in whichever journal that is.
func (l *life) use(ctx context.Context, image *store.Image, name string, readOnly bool) (s *session, err error) {
	closed := l.res.sessions.add(sessionKey{image: image.ID(), readOnly: readOnly, client: nbd.Client(ctx)}) // first: no move or job begins after it
	switch err = l.jobs.admit(image.ID(), readOnly); {
	case err != nil:
	case l.local.moves(image.ID()):
		err = errMoving(name)
	case image.Local():
		s, err = l.local.session(image.ID(), name, closed)
	default:
		s = l.mirrored(image, name, closed)
	}
	if err != nil {
		closed()
		return nil, err
	}
	return s, nil
}

// mirrored returns a handle on what an image holds in the directory's history.
func (l *life) mirrored(image *store.Image, name string, onRelease func()) *session {
	return newSession(sessionConfig{Name: name, Image: image, Copy: l.Copy, Writer: l.writer, Sync: l.synchrony, OnRelease: onRelease})
}

// openForClient opens an image for a gateway or a program.
func (l *life) openForClient(ctx context.Context, image *store.Image, name string, readOnly bool) (nbd.Device, func(), error) {
	s, err := l.use(ctx, image, name, readOnly)
	if err != nil {
		return nil, nil, err
	}
	s.Settled = l.operations.settled
	return underLease(l.res.lease, s), s.release, nil
}
