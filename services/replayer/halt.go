package replayer

import (
	"context"

	"tidemark/internal/api"
)

// unlessPaused has a copy follow while it is not paused, until ctx ends or follow comes to an end of its own.
// In between it stands still: it is kept, open and served, and asks and tells nobody.
func (f *follower) unlessPaused(ctx context.Context, follow func(context.Context) error) error {
	for ctx.Err() == nil {
		going, stop := f.until(ctx, func(s Settings) bool { return s.Paused })
		var err error
		if going.Err() == nil {
			err = follow(going)
		}
		paused := going.Err() != nil
		stop()
		if err != nil || !paused || ctx.Err() != nil {
			return err
		}
		f.dir.Log.Info("paused")
		f.setPaused(true)
		resumed, stop := f.until(ctx, func(s Settings) bool { return !s.Paused })
		<-resumed.Done()
		stop()
		f.setPaused(false)
	}
	return nil
}

// until returns a context that ends as soon as something holds of the directory's settings.
func (f *follower) until(ctx context.Context, holds func(Settings) bool) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	changed := f.service.settingsChanged()
	if holds(f.service.settings(f.dir.ID)) {
		cancel()
		return ctx, cancel
	}
	go func() {
		for ctx.Err() == nil {
			select {
			case <-changed:
			case <-ctx.Done():
				return
			}
			changed = f.service.settingsChanged()
			if holds(f.service.settings(f.dir.ID)) {
				cancel()
			}
		}
	}()
	return ctx, cancel
}

func (f *follower) setPaused(paused bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.paused = paused
}

// describeHalt says of a copy that stands still on purpose why it does. It is called under the lock.
func (f *follower) describeHalt(s *api.Status) {
	switch {
	case f.paused:
		s.State, s.Progress = string(Stopped), nil
		if f.own != nil { // else it says why it cannot be opened
			s.Error = ""
		}
	case f.inLine.waits:
		s.Place = f.service.line.ahead(f.dir.ID) + 1
		s.State, s.Error = string(f.state), api.InLine(s.Place) // a retry that has come so far has succeeded
	}
}

func (f *follower) isHalted() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.halted()
}

// halted reports whether the copy stands still on purpose. It is called under the lock.
func (f *follower) halted() bool { return f.paused || f.inLine.waits }
