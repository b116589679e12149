package main

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
)

func newMirrorAdd(c *cli) *cobra.Command {
	var from string
	var all bool
	cmd := &cobra.Command{
		Use: "add POOL/DIR", Short: "Create a replica of a peer's directory, tree or pool", Args: takes(1, 1),
		Long: `Creates a replica of a peer's directory at this site. The replica follows that
directory wherever it is primary later. If several sites have different
directories of this name, choose one with --from SITE.

POOL/DIR/... adds every directory at and below a path, and POOL --all every
directory of a pool, including those created later. --from SITE limits this to
one peer. A replica that you remove stays excluded until you add it or its tree
again. 'tidemark mirror available POOL' lists the peers' directories, and why
any is not followed.`,
		RunE: c.request(func(ctx context.Context, s *Client, args []string) error {
			name, tree, err := parseTree(args[0], all)
			if err != nil {
				return err
			}
			request := api.Track{DirectoryName: name, From: from}
			if tree {
				return c.follow(ctx, s, request)
			}
			d, err := Call[api.Directory](ctx, s, api.MirrorAdd, request)
			if err != nil {
				return err
			}
			return c.Show(d, func(t *Table) { directoryRows(t, d) })
		}),
	}
	cmd.Flags().StringVar(&from, "from", "", "the `site` to follow, if several have a directory of this name")
	cmd.Flags().BoolVar(&all, "all", false, "every directory there and below, also those that are created later")
	return cmd
}

func newMirrorRemove(c *cli) *cobra.Command {
	var all, abandon bool
	cmd := &cobra.Command{
		Use: "remove POOL/DIR", Short: "Delete this site's replica, or stop adding replicas of a tree", Args: takes(1, 1),
		Long: `Deletes this site's replica of a directory, and excludes it from any followed
tree.

With POOL/DIR/... or --all nothing is deleted: new directories no longer get
replicas. Existing replicas continue until you remove each of them.`,
		RunE: c.request(func(ctx context.Context, s *Client, args []string) error {
			name, tree, err := parseTree(args[0], all)
			if err != nil {
				return err
			}
			if tree {
				return c.unfollow(ctx, s, name)
			}
			if _, err := Call[api.Nothing](ctx, s, api.MirrorRemove, api.Removal{DirectoryName: name, AbandonUndelivered: abandon}); err != nil {
				return err
			}
			return c.ShowRemoved(name.String())
		}),
	}
	cmd.Flags().BoolVar(&all, "all", false, "stop adding replicas at and below this path; existing replicas stay")
	abandonFlag(cmd, &abandon)
	return cmd
}

// parseTree parses POOL/DIR, and reports whether the whole tree below it is meant.
func parseTree(text string, all bool) (name events.DirectoryName, tree bool, err error) {
	text, tree = api.CutTree(text)
	name, err = ParseDirectory(text)
	return name, tree || all, err
}

func (c *cli) follow(ctx context.Context, s *Client, request api.Track) error {
	tree, err := Call[api.Tree](ctx, s, api.MirrorFollow, request)
	if err != nil {
		return err
	}
	available := hints.SaidTo(c.natsURL, hints.Command("mirror", "available", request.Pool))
	if tree.Troubled > 0 {
		c.Infof("not followed, though they lie there: %d (`%s` says why)", tree.Troubled, available)
	}
	if len(tree.Silent) > 0 {
		c.Infof("not asked, and followed when it answers: site %s (`%s` says why)", strings.Join(tree.Silent, ", site "), available)
	}
	return c.Show(tree, func(t *Table) { treeRows(t, tree) })
}

func (c *cli) unfollow(ctx context.Context, s *Client, at events.DirectoryName) error {
	tree, err := Call[api.Tree](ctx, s, api.MirrorUnfollow, at)
	if err != nil {
		return err
	}
	if tree.Copies > 0 {
		c.Infof("what is created there is no longer followed; the copies that are there follow on: `tidemark mirror remove POOL/DIR` removes one")
	}
	return c.Show(tree, func(t *Table) { treeRows(t, tree) })
}

func treeRows(t *Table, trees ...api.Tree) {
	t.Row("TREE", "FOLLOWED", "FROM", "COPIES")
	for _, tree := range trees {
		followed := "no"
		if tree.Followed {
			followed = "yes"
		}
		t.Row(tree.Tree, followed, tree.From, tree.Copies)
	}
}
