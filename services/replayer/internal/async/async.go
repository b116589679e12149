// Package async has the helpers for goroutines that the replayer's packages share.
package async

import "context"

// Background runs work that may outlive its directory. Context ends with the service, which waits for that work.
type Background interface {
	Context() context.Context
	Go(work func())
}

// Signal sends on a channel of capacity one without blocking, which wakes its current or next receiver.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// AwaitClosed waits until a channel is closed, or returns ctx's error if ctx ends first.
func AwaitClosed(ctx context.Context, closed <-chan struct{}) error {
	select {
	case <-closed:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
