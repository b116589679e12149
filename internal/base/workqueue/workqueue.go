// Package workqueue serves requests that usually take microseconds but may block, such as reads of an image.
package workqueue

import "sync"

// Queue hands requests to a pool of goroutines that grows on demand.
//
// Waking a goroutine costs more than a read from memory. So at most one is being woken at a time, and a goroutine that
// takes a request wakes the next if more are queued. Fast reads are thus served in sequence by one or two goroutines.
// Reads that block start as many goroutines as the limit allows, within microseconds of each other.
//
// Invariant: while requests are queued, a goroutine is being woken or all are busy.
type Queue[R any] struct {
	limit   int     // the most goroutines
	serve   func(R) // serves one request
	running sync.WaitGroup

	mu      sync.Mutex // guards what follows
	work    sync.Cond  // of mu: a goroutine was woken, or closed was set
	queue   []R        // queue[next:] are the waiting requests
	next    int
	started int
	idle    int  // how many of the started goroutines wait for work
	waking  bool // one of them was woken, or is starting, and has not run yet
	closed  bool
}

// New returns a queue that calls serve in at most limit goroutines. They last until [Queue.Close], so their stacks
// need not grow again for each request.
func New[R any](limit int, serve func(R)) *Queue[R] {
	q := &Queue[R]{limit: limit, serve: serve}
	q.work.L = &q.mu
	return q
}

// Push queues a request. It never blocks.
func (q *Queue[R]) Push(r R) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.next > 0 && len(q.queue) == cap(q.queue) {
		// Under steady load the queue is never empty, so compact it instead of growing it.
		n := copy(q.queue, q.queue[q.next:])
		clear(q.queue[n:])
		q.queue = q.queue[:n]
		q.next = 0
	}
	q.queue = append(q.queue, r)
	q.wake()
}

// wake gets one more goroutine to serve the queue: it wakes an idle goroutine, or starts a new one if the limit allows.
// It does nothing while a goroutine is already being woken, because that goroutine will wake the next one if requests
// remain. The caller holds q.mu.
func (q *Queue[R]) wake() {
	switch {
	case q.waking:
	case q.idle > 0:
		q.waking = true
		q.work.Signal()
	case q.started < q.limit:
		q.waking = true
		q.started++
		q.running.Go(q.loop)
	}
}

// loop is one of the queue's goroutines. It serves requests until the queue is closed and empty. Whenever it takes a
// request and others remain, it first wakes another goroutine, because serving the request may block. The waiting
// requests are q.queue[q.next:].
func (q *Queue[R]) loop() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.waking = false
	for {
		for q.next == len(q.queue) {
			if q.closed {
				return
			}
			q.idle++
			q.work.Wait()
			q.idle--
			q.waking = false
		}
		r := q.queue[q.next]
		clear(q.queue[q.next:][:1]) // so that the queue does not keep the request alive
		q.next++
		if q.next == len(q.queue) {
			q.queue = q.queue[:0]
			q.next = 0
		} else {
			q.wake()
		}

		q.mu.Unlock()
		q.serve(r)
		q.mu.Lock()
	}
}

// Close lets the goroutines end once the queue is empty.
func (q *Queue[R]) Close() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	q.work.Broadcast()
}

// Wait waits for the goroutines to end.
func (q *Queue[R]) Wait() { q.running.Wait() }
