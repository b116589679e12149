package host

import (
	"context"

	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// ServiceFeature is the part of a feature that concerns the whole node.
type ServiceFeature struct {
	// Run works until ctx ends.
	Run      func(ctx context.Context)
	Handlers []rpc.Handler
	// Report adds to the service's report. It may be nil.
	Report func(*api.Report)
}
