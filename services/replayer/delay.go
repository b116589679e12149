package replayer

import "time"

// forever is longer than any delay.
const forever = 100 * 365 * 24 * time.Hour

// delay returns how long after it was written at the source a message is applied here, and
// what is closed when that may have changed.
func (f *follower) delay() (time.Duration, <-chan struct{}) {
	changed := f.service.settingsChanged()
	s := f.service.settings(f.dir.ID)
	if s.Paused { // what was received and is held back stays so
		return forever, changed
	}
	return s.Delay, changed
}

// primaryTime returns what the primary's clock says, which writes the time into messages: as it was
// heard last, and what has passed since. So neither a clock that differs here, nor one that is set,
// changes a delay. Before the primary was heard this site's clock has to do.
func (f *follower) primaryTime() time.Time {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.heardAtAll() {
		return time.Now()
	}
	return f.head.At.Time().Add(time.Since(f.headAt))
}
