package main

import (
	"context"
	"fmt"
	"sync"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// longWork sends a request that may take hours to the host of a directory, and shows how many objects are done.
// --timeout bounds the time between progress reports.
func longWork[Reply any](ctx context.Context, c *cli, name events.DirectoryName, stage, request string, body any) (Reply, error) {
	s := c.client()
	defer s.Close()
	reqCtx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	d, err := s.Resolve(reqCtx, name)
	if err != nil {
		var none Reply
		return none, err
	}
	bar := c.Progress()
	bar.SetUnit(func(n uint64) string { return fmt.Sprintf("%d objects", n) })
	begin := sync.OnceFunc(func() { bar.Begin(stage) })
	if request != api.ImageFeature { // a feature change is immediate, unless content moves
		begin()
	}
	defer bar.End()
	return CallLong[Reply](ctx, s, d, c.timeout, request, body, func(p rpc.Progress) {
		begin()
		if p.ObjectsTotal > 0 { // otherwise the total is not known yet
			bar.Update(p.Objects, p.ObjectsTotal)
		}
	})
}
