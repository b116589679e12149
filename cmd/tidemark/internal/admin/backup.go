package admin

import (
	"context"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// CallRepo sends a request about a backup repository to a node that has it. silence bounds the time between two
// progress reports, so ctx needs no deadline.
func CallRepo[Reply any](ctx context.Context, c *Client, silence time.Duration, repo, request string, body any, onProgress func(rpc.Progress)) (Reply, error) {
	var none Reply
	b, err := c.Connect()
	if err != nil {
		return none, err
	}
	reply, err := rpc.CallLongParts[Reply](ctx, b.Conn(), api.RepoSubject(repo, request), body, silence, onProgress)
	if rpc.IsNoResponder(err) {
		return none, fault.New(fault.NotFound, "no running node has a repository %.80q: name it with `serve --backup-repo NAME=FILE`", repo)
	}
	return reply, err
}
