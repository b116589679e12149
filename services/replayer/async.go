package replayer

import "context"

// background runs work that may outlive its directory. Context ends with the service, which waits for that work.
type background interface {
	Context() context.Context
	Go(work func())
}

// signal wakes who waits at a channel with room for one, now or next.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// awaitClosed waits until a channel is closed, or returns ctx's error if that ends first.
func awaitClosed(ctx context.Context, closed <-chan struct{}) error {
	select {
	case <-closed:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
