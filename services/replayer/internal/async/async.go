// Package async has the helpers for goroutines that the replayer's packages share.
package async

import "context"

// Background runs work that may outlive its directory. Context ends with the service, which waits for that work.
type Background interface {
	Context() context.Context
	Go(work func())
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
