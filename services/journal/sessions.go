package journal

import (
	"sync"

	"tidemark/events"
	"tidemark/internal/replica"
)

// sessionKey tells apart what NBD clients have open.
type sessionKey struct {
	image    events.ImageID
	snapshot events.SnapshotID // 0: the image itself
	readOnly bool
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

// use counts a client of an image in, and returns its handle on the content, in whichever journal that is.
func (l *life) use(image *replica.Image, name string, readOnly bool) (s *session, err error) {
	closed := l.directory.session(sessionKey{image: image.ID(), readOnly: readOnly}) // first: no move begins after it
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
	return newSession(name, image, l.writer, l.ended)
}
