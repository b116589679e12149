package driver

import (
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"tidemark/internal/volume"
)

// locks refuses a call for a volume on which another call works. Kubernetes repeats a call after a timeout, while the
// first may still run.
type locks struct {
	mu    sync.Mutex
	users map[volume.ID]int // the number of readers, or exclusive
}

const exclusive = -1

// lock is for a call that changes a volume.
func (l *locks) lock(id volume.ID) (unlock func(), _ error) { return l.add(id, exclusive) }

// share is for a call that needs a volume to stay, such as one of many that copy from it.
func (l *locks) share(id volume.ID) (unlock func(), _ error) { return l.add(id, 1) }

// add locks a volume, and returns the function that unlocks it. n is 1 for a shared lock, or the constant exclusive. If
// another call holds a conflicting lock, add does not wait, but fails with Aborted.
func (l *locks) add(id volume.ID, n int) (unlock func(), _ error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if users := l.users[id]; users == exclusive || (users > 0 && n == exclusive) {
		return nil, status.Errorf(codes.Aborted, "another call is working on volume %s", id)
	}
	if l.users == nil {
		l.users = map[volume.ID]int{}
	}
	l.users[id] += n
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.users[id] -= n
		if l.users[id] == 0 {
			delete(l.users, id)
		}
	}, nil
}
