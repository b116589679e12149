package frontlog

import (
	"time"

	"tidemark/internal/base/wait"
)

// WhenFlushed serves a client's flush: it calls done once all messages up to a sequence survive power loss. If the
// ring, the front log's local file, holds all those messages that the journal has not synced, it syncs only the ring,
// which is faster. Otherwise it waits for a sync of the journal.
func (l *Log) WhenFlushed(sequence uint64, done func(error)) {
	l.mu.Lock()
	l.demand.countFlush()
	switch {
	case sequence <= l.cover.durable(): // nothing needs a sync
		l.mu.Unlock()
		done(nil)
		// A sync of the ring is enough if the ring has all the messages, and the journal has not refused one for good.
	case sequence <= l.cover.covered && l.state == open && refusalOf(l.stuck) == "":
		l.waiters = append(l.waiters, done)
		if len(l.queue) > 0 {
			wait.Wake(l.wake)
		}
		if !l.syncing {
			l.syncing = true
			l.flushing.Go(l.flush)
		}
		l.mu.Unlock()
	default:
		l.mu.Unlock()
		l.cfg.WhenSafe(done)
	}
}

// ExpectFlush is called after a write is answered. If the client has been flushing after each write, ExpectFlush starts
// to write the ring (the front log's local file) back to disk. The writeback then runs while the client's flush is
// still in transit.
func (l *Log) ExpectFlush() {
	l.mu.Lock()
	r := l.ring
	expected := l.state == open && !l.syncing && l.demand.flushesEach()
	if expected {
		l.flushing.Add(1)
		defer l.flushing.Done()
	}
	l.mu.Unlock()
	if expected {
		r.StartSync()
	}
}

// flush syncs the ring, the front log's local file, and answers the clients' flushes that wait for that, until none is
// left. One sync serves all flushes that arrived before it.
func (l *Log) flush() {
	for {
		l.mu.Lock()
		waiters := l.waiters
		covered := l.cover.covered
		l.waiters = nil
		l.syncing = len(waiters) > 0
		l.mu.Unlock()
		if len(waiters) == 0 {
			return
		}

		if l.syncRing(covered) != nil { // the journal's sync answers the flushes instead
			for _, done := range waiters {
				l.cfg.WhenSafe(done)
			}
			continue
		}

		l.mu.Lock()
		l.counts.Flushes += uint64(len(waiters))
		l.mu.Unlock()
		for _, done := range waiters {
			done(nil)
		}
	}
}

// syncRing makes the frames up to a sequence durable. After a failed sync it never syncs the ring again, because the kernel may
// have dropped the unwritten pages, and a second sync would report success.
func (l *Log) syncRing(sequence uint64) error {
	l.ringSync.Lock()
	defer l.ringSync.Unlock()
	l.mu.Lock()
	r, cover, err := l.ring, l.cover, l.syncErr
	whole := cover.covered // an unfinished message may get further pieces
	if whole > 0 && whole == l.unfinished.sequence {
		whole--
	}
	l.mu.Unlock()
	if err != nil || sequence <= cover.flushed {
		return err
	}

	began, needed := time.Now(), cover.synced < cover.frames
	if needed {
		if err = r.Sync(); err != nil {
			l.fail(err)
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if needed {
		l.syncTook = time.Since(began)
	}
	if l.syncErr = err; err == nil {
		l.cover.flushed = max(l.cover.flushed, whole)
		l.cover.synced = cover.frames
	}
	return err
}
