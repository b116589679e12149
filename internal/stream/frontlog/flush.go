package frontlog

// WhenFlushed calls done once everything up to a sequence survives power loss. It syncs the ring if that has all the
// messages that are not safe, and otherwise the journal.
func (l *Log) WhenFlushed(sequence uint64, done func(error)) {
	l.mu.Lock()
	l.demand.flush()
	switch {
	case sequence <= l.cover.durable():
		l.mu.Unlock()
		done(nil)
	case sequence <= l.cover.covered && l.state == open && refusalOf(l.stuck) == "":
		l.waiters = append(l.waiters, done)
		if len(l.queue) > 0 {
			signal(l.wake)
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

// ExpectFlush is called after a write is answered. If the client flushes after each write, it starts writeback while
// that flush is in transit.
func (l *Log) ExpectFlush() {
	l.mu.Lock()
	r, expected := l.ring, l.state == open && !l.syncing && l.demand.flushesEach()
	if expected {
		l.flushing.Add(1)
		defer l.flushing.Done()
	}
	l.mu.Unlock()
	if expected {
		r.StartSync()
	}
}

// flush syncs the ring while there are waiters. One sync serves all that arrived before it. No sync follows a failed
// one: it would not report the pages that the kernel has dropped.
func (l *Log) flush() {
	var err error
	for {
		l.mu.Lock()
		waiters, r, cover := l.waiters, l.ring, l.cover
		l.waiters, l.syncing = nil, len(waiters) > 0
		l.mu.Unlock()
		if len(waiters) == 0 {
			return
		}
		if err == nil && cover.flushed < cover.covered {
			if err = r.Sync(); err != nil {
				l.fail(err)
			}
		}
		if err != nil {
			for _, done := range waiters {
				l.cfg.WhenSafe(done)
			}
			continue
		}
		l.mu.Lock()
		l.cover.flushed = cover.covered
		l.counts.Flushes += uint64(len(waiters))
		l.mu.Unlock()
		for _, done := range waiters {
			done(nil)
		}
	}
}
