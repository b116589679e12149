package admin

import (
	"context"
	"slices"
	"strings"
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

// ListBackups returns the backups in a scope, or all if that is empty. A pool stands for all its directories.
func ListBackups(ctx context.Context, c *Client, silence time.Duration, repo, scope string, request api.BackupListRequest) ([]api.Backup, error) {
	in, err := ParseScope(scope)
	if err != nil && scope != "" {
		return nil, err
	}
	in.Tree = in.Tree || !strings.Contains(scope, "/")
	if scope != "" && !in.Tree {
		request.Directory = in.String()
	}
	all, err := CallRepo[[]api.Backup](ctx, c, silence, repo, api.RepoList, request, func(rpc.Progress) {})
	if rpc.IsUnknownField(err) {
		request.Measure = false
		all, err = CallRepo[[]api.Backup](ctx, c, silence, repo, api.RepoList, request, func(rpc.Progress) {})
	}
	return slices.DeleteFunc(all, func(b api.Backup) bool {
		name, unknown := ParseDirectory(b.Directory) // an unreadable backup may be of any
		return scope != "" && unknown == nil && !in.has(name)
	}), err
}
