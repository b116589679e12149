package admin

import (
	"context"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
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
	return Scope{DirectoryName: name, Tree: tree}, err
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
	outsideScope := func(d api.Directory) bool { return !s.Has(events.DirectoryName{Pool: d.Pool, Path: d.Path}) }
	return slices.DeleteFunc(all, outsideScope), err
}

// Directories lists the directories that an optional argument selects; see [Select].
func (c *Client) Directories(ctx context.Context, args []string) ([]api.Directory, error) {
	s, err := ParseFilter(args)
	if err != nil {
		return nil, err
	}
	all, err := c.ListDirectories(ctx, api.PoolFilter{Pool: s.Pool})
	if err != nil {
		return nil, err
	}
	return Select(all, args)
}

// ParseFilter is [ParsePoolScope] for an optional argument, without which the scope is the whole site.
func ParseFilter(args []string) (Scope, error) {
	if len(args) == 0 {
		return Scope{}, nil
	}
	return ParsePoolScope(args[0])
}

// Select returns the directories in all that an optional argument selects. The argument is a pool, a directory, or a
// tree such as POOL/DIR/... . Select fails if a directory or a tree matches nothing. Without an argument, or for a
// pool's name alone, the result may be empty.
func Select(all []api.Directory, args []string) ([]api.Directory, error) {
	s, err := ParseFilter(args)
	if err != nil {
		return nil, err
	}
	outsideScope := func(d api.Directory) bool { return !s.Has(events.DirectoryName{Pool: d.Pool, Path: d.Path}) }
	all = slices.DeleteFunc(slices.Clone(all), outsideScope)
	mayBeEmpty := len(args) == 0 || !strings.Contains(args[0], "/")
	switch {
	case len(all) > 0 || mayBeEmpty:
		return all, nil
	case s.Tree:
		return nil, fault.New(fault.NotFound, "%s matches no directory at this site: see `%s`", s, hints.Command("dir", "list", s.Pool))
	}
	return nil, fault.New(fault.NotFound, "directory %s does not exist", args[0])
}

// primariesIn lists the directories within a scope that are primary at this site.
func (c *Client) primariesIn(ctx context.Context, s Scope) ([]api.Directory, error) {
	all, err := c.DirectoriesIn(ctx, s)
	return slices.DeleteFunc(all, func(d api.Directory) bool { return d.Role != events.Master }), err
}
