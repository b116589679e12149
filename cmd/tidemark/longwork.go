package main

import (
	"context"
	"fmt"
	"sync"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// longWork asks the holder of a directory for work that may take hours, and shows how many
// objects are done. The command's time-out is for how long the holder may say nothing.
func longWork[Reply any](ctx context.Context, c *cli, name events.DirectoryName, stage, request string, body any) (Reply, error) {
	s := c.client()
	defer s.close()
	asking, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	d, err := call[api.Directory](asking, s, api.DirectoryResolve, name)
	if err != nil {
		var none Reply
		return none, err
	}
	bar := c.progress()
	bar.unit = func(n uint64) string { return fmt.Sprintf("%d objects", n) }
	begin := sync.OnceFunc(func() { bar.begin(stage) })
	if request != api.ImageFeature { // which is done at once, unless content moves
		begin()
	}
	defer bar.end()
	return askLong[Reply](ctx, s, d, c.timeout, request, body, func(p rpc.Progress) {
		begin()
		if p.ObjectsTotal > 0 { // else how much there is to do is not known yet
			bar.at(p.Objects, p.ObjectsTotal)
		}
	})
}
