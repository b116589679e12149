package admin

import (
	"context"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// Scope is what a command applies to: a directory, or the tree at its path.
type Scope struct {
	events.DirectoryName
	Tree bool
}

// ParseScope parses POOL/DIR or POOL/TREE/... .
func ParseScope(text string) (Scope, error) {
	at, tree := api.CutTree(text)
	name, err := ParseDirectory(at)
	return Scope{name, tree}, err
}

// ParsePoolScope is [ParseScope] for a command that takes POOL alone as the whole pool, and POOL/ as its root directory.
func ParsePoolScope(text string) (Scope, error) {
	s, err := ParseScope(text)
	s.Tree = s.Tree || !strings.Contains(text, "/")
	return s, err
}

// String returns the scope as users write it.
func (s Scope) String() string {
	if s.Tree {
		return api.TreeName(s.DirectoryName)
	}
	return s.DirectoryName.String()
}

// Has reports whether a directory, or the root of a tree, is within the scope. The zero scope is the whole site.
func (s Scope) Has(name events.DirectoryName) bool {
	below := s.Tree && name.Pool == s.Pool && strings.HasPrefix(name.Path, strings.TrimSuffix(s.Path, "/")+"/")
	return s == Scope{} || name == s.DirectoryName || below
}

// DirectoriesIn lists the directories within a scope.
func (c *Client) DirectoriesIn(ctx context.Context, s Scope) ([]api.Directory, error) {
	if s != (Scope{}) && !s.Tree {
		d, err := c.Resolve(ctx, s.DirectoryName)
		return []api.Directory{d}, err
	}
	all, err := c.ListDirectories(ctx, api.PoolFilter{Pool: s.Pool})
	return slices.DeleteFunc(all, func(d api.Directory) bool { return !s.Has(events.DirectoryName{Pool: d.Pool, Path: d.Path}) }), err
}

// primariesIn lists the directories within a scope that are primary at this site.
func (c *Client) primariesIn(ctx context.Context, s Scope) ([]api.Directory, error) {
	all, err := c.DirectoriesIn(ctx, s)
	return slices.DeleteFunc(all, func(d api.Directory) bool { return d.Role != events.Master }), err
}
