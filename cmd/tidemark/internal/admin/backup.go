package admin

import (
	"context"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// Repo returns the target for the nodes that have a backup repository. Its requests are long; see [api.Watch].
func (c *Client) Repo(name string) api.Target {
	return c.seat(events.SeatID{}, func(_ context.Context, _ api.Declaration, err error) error {
		if rpc.IsNoResponder(err) {
			return fault.New(fault.NotFound, "no running node has a repository %.80q: name it with `serve --backup-repo NAME=FILE`", name)
		}
		return err
	})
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
	all, err := api.RepoList.At(repo).Call(ctx, api.Watch(c.Repo(repo), silence, nil), request)
	if rpc.IsUnknownField(err) {
		request.Measure = false
		all, err = api.RepoList.At(repo).Call(ctx, api.Watch(c.Repo(repo), silence, nil), request)
	}
	return slices.DeleteFunc(all, func(b api.Backup) bool {
		name, unknown := ParseDirectory(b.Directory) // an unreadable backup may be of any
		return scope != "" && unknown == nil && !in.Has(name)
	}), err
}
