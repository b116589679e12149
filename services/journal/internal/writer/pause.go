package writer

import "context"

// Accepting reports whether the writer accepts changes, now or after a pause.
func (w *Writer) Accepting() bool { return w.Err() == nil }

// Err returns why the writer no longer accepts changes, or nil.
func (w *Writer) Err() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.failure
}

// Reject makes all further changes fail with err. [Writer.Run] continues.
func (w *Writer) Reject(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.failure == nil {
		w.failure = err
	}
	w.changed.Broadcast()
}

// Pause blocks new changes, and returns when all placed ones have left the writer. The caller then has exclusive use of
// the writer until it calls [Writer.Resume].
func (w *Writer) Pause() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.paused++
	w.wake() // send the batch that is being delayed
	for (w.exclusive || len(w.queue) > 0 || w.publisher != publisherNone) && w.failure == nil {
		w.changed.Wait()
	}
	if w.failure != nil {
		w.paused--
		w.changed.Broadcast()
		return w.failure
	}
	w.exclusive = true
	return nil
}

func (w *Writer) Resume() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.paused--
	w.exclusive = false
	w.changed.Broadcast()
	w.wake()
}

// Drain returns when every change that has a position is safe and applied, or has failed.
func (w *Writer) Drain(ctx context.Context) error {
	if err := w.Pause(); err != nil {
		return err
	}
	w.Resume()
	return w.applier.Drain(ctx)
}
