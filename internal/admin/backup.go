package admin

import (
	"cmp"
	"context"
	"errors"
	"reflect"
	"slices"
	"strings"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
)

// Repo returns the target for requests to the nodes that have the named backup repository. If no node answers, the
// target makes the nodes reload their repositories from their files, and sends the request once more. Requests about a
// repository can take long, so callers wrap the target in [api.Watch].
func (c *Client) Repo(name string) api.Target {
	nodes := c.seat(events.SeatID{}, func(_ context.Context, _ api.Declaration, err error) error { return err })
	return api.TargetFunc(func(ctx context.Context, call api.Call) error {
		if err := nodes.Send(ctx, call); !rpc.IsNoResponder(err) {
			return err
		}
		reloadCtx, cancel := context.WithTimeout(ctx, cmp.Or(call.Silence, c.cfg.Timeouts.Settle))
		defer cancel()
		loaded, _ := c.ReloadRepos(reloadCtx) // an error is tolerated: a monitor's key may not request a reload
		if err := nodes.Send(ctx, call); !rpc.IsNoResponder(err) {
			return err
		}

		why := hints.AddRepository(name)
		for _, n := range loaded {
			if problem := cmp.Or(n.Problems[name], n.Problems[""]); problem != "" {
				why = prose.Sprintf("at node %s, %s", n.Node, problem)
			}
		}
		return fault.New(fault.NotFound, "%w %.80q: %s", errNoRepo, name, why)
	})
}

var errNoRepo = errors.New("no running node has a repository")

// ReloadRepos makes the nodes look for new backup repositories, and returns their replies, sorted by node. A node that
// runs several processes is listed more than once only if their replies differ.
func (c *Client) ReloadRepos(ctx context.Context) ([]api.ReposLoaded, error) {
	b, err := c.Connect()
	if err != nil {
		return nil, err
	}
	all, err := api.RepoReload.Call(ctx, b.Conn(), api.Nothing{})
	slices.SortFunc(all, func(a, b api.ReposLoaded) int { return cmp.Compare(a.Node, b.Node) })
	return slices.CompactFunc(all, func(a, b api.ReposLoaded) bool { return reflect.DeepEqual(a, b) }), err
}

// ListBackups returns the backups in the repository repo that belong to a scope. The scope is a directory, a tree of
// directories or a whole pool, and an empty scope selects all backups. silence is how long the node may give no sign of
// progress before the request fails.
func ListBackups(
	ctx context.Context, c *Client, silence time.Duration, repo, scope string, request api.BackupListRequest,
) ([]api.Backup, error) {
	in, err := ParseScope(scope)
	if err != nil && scope != "" {
		return nil, err
	}
	in.Tree = in.Tree || !strings.Contains(scope, "/")
	if scope != "" && !in.Tree {
		request.Directory = in.String()
	}

	all, err := api.RepoList.At(repo).Call(ctx, api.Watch(c.Repo(repo), silence, nil), request)
	outsideScope := func(b api.Backup) bool {
		name, parseErr := ParseDirectory(b.Directory) // an unreadable backup may be of any directory, so it is listed
		return scope != "" && parseErr == nil && !in.Has(name)
	}
	return slices.DeleteFunc(all, outsideScope), err
}
