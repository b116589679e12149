package repair

import (
	"sync"
	"time"
)

const (
	// delayMemory is how long a delay is remembered after it was last observed.
	delayMemory = 2 * retryIntervalMax
	// restFactor is how many times as long as something took in vain it is left alone afterwards.
	restFactor = 4
	// A copy's damage is tried again after retryIntervalMin at first. The interval doubles up to retryIntervalMax.
	retryIntervalMin = 500 * time.Millisecond
	retryIntervalMax = 30 * time.Second
)

// delays remembers for how long each source has kept repairs waiting for one reason, so that a dead or delayed copy
// costs one wait, and not one for each read. The zero value is ready to use.
type delays struct {
	mu       sync.Mutex
	bySource map[string]delay
}

// delay is an unbroken series of requests that brought nothing.
type delay struct {
	since, last time.Time     // when the first began, and when the last ended
	took        time.Duration // the last
	cause       error
}

// observe records the outcome of a request to another copy (source) that lasted from began to now. cause says why the
// request brought nothing, and begins or extends the source's delay, its unbroken series of such requests. A nil cause
// ends the delay.
func (d *delays) observe(source string, cause error, began, now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if cause == nil {
		delete(d.bySource, source)
		return
	}
	known, ok := d.bySource[source]
	if !ok || began.Sub(known.last) > delayMemory {
		known.since = began
	}
	if d.bySource == nil {
		d.bySource = map[string]delay{}
	}
	d.bySource[source] = delay{since: known.since, last: now, took: now.Sub(began), cause: cause}
}

// exceeds reports whether the requests to another copy (source) have been fruitless for at least limit. A series of
// fruitless requests is forgotten delayMemory after its last request.
func (d *delays) exceeds(source string, limit time.Duration, now time.Time) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	known, ok := d.bySource[source]
	remembered := ok && now.Sub(known.last) <= delayMemory
	return remembered && known.last.Sub(known.since) >= limit
}

// skip returns the last error of another copy (source) if that copy should not be asked now, and otherwise nil. A copy
// is skipped if the requests to it have been fruitless for at least limit, and then only for restFactor times as long
// as its last request took. A copy that fails quickly is therefore asked almost every time.
func (d *delays) skip(source string, limit time.Duration, now time.Time) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	known := d.bySource[source]
	hasLasted := known.last.Sub(known.since) >= limit
	tooEarly := now.Sub(known.last) < restFactor*known.took
	if hasLasted && tooEarly {
		return known.cause
	}
	return nil
}
