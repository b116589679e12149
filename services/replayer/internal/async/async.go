// Package async lets the replayer's packages start goroutines that the service waits for.
package async

import "context"

// Background runs work that may outlive its directory. Context ends with the service, which waits for that work.
type Background interface {
	Context() context.Context
	Go(work func())
}
