package bus

import (
	"sync"
	"time"
)

// missingStreamTimeout is how long a bus doubts that a known stream is gone. A deletion whose advisory the bus has missed
// is noticed that much later.
const missingStreamTimeout = 5 * time.Second

// knownStreams are the streams of a cluster that a bus has found, and of whose deletion it has not heard.
//
// While a stream has no leader, each of its servers answers requests about it. A server that has just replaced its store
// reports the stream as not found, until it has created its replica. A service that believed that would exit, or
// rebuild a sound copy.
type knownStreams struct {
	mu           sync.Mutex
	missingSince map[string]time.Time // zero if the stream was found last
}

func (k *knownStreams) add(stream string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.missingSince == nil {
		k.missingSince = map[string]time.Time{}
	}
	k.missingSince[stream] = time.Time{}
}

// confirm records that a stream has answered a request, so that earlier "not found" replies no longer count towards
// missingStreamTimeout.
func (k *knownStreams) confirm(stream string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.missingSince[stream].IsZero() {
		k.missingSince[stream] = time.Time{}
	}
}

func (k *knownStreams) forget(stream string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	delete(k.missingSince, stream)
}

// doubt records that a server has reported a stream as not found, and reports whether the caller should ask again. A
// server that has just replaced its store gives that reply for streams that exist. So if this bus has found the stream
// before, the reply is believed only after it has persisted for missingStreamTimeout.
func (k *knownStreams) doubt(stream string, now time.Time) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	switch since, known := k.missingSince[stream]; {
	case !known:
		return false
	case since.IsZero(): // this is the first such reply since the stream was last found
		k.missingSince[stream] = now
	case now.Sub(since) > missingStreamTimeout:
		delete(k.missingSince, stream)
		return false
	}
	return true
}
