package main

import (
	"cmp"
	"context"
	"strings"

	"github.com/spf13/cobra"

	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
)

func newMirrorAvailable(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "available POOL", Short: "List the directories of other sites, and who follows them", Args: takes(1, 1),
		Long: `Lists the directories of a pool's peers: where each is primary, which sites have
a replica, and why this site has none. The list relies on the peers that answer.
A peer that does not answer is listed with the reason.`,
		RunE: c.request(func(ctx context.Context, s *Client, args []string) error {
			pool, err := ParsePool(args[0])
			if err != nil {
				return err
			}
			found, err := s.Available(ctx, pool.Pool)
			if err != nil {
				return err
			}
			for i := range found.Directories {
				found.Directories[i].Reason = hints.SaidTo(c.natsURL, found.Directories[i].Reason)
			}
			return c.Show(List(found.Directories), func(t *Table) {
				t.Row("DIRECTORY", "SITE", "FOLLOWED BY", "HERE")
				for _, d := range found.Directories {
					t.Row(d.Directory, d.Site, followersOf(d), localStateText(d))
				}
				if len(found.Trees) > 0 {
					t.Gap()
					treeRows(t, found.Trees...)
				}
			})
		}),
	}
}

func followersOf(d api.AvailableDirectory) string {
	if d.Error != "" {
		return ""
	}
	return cmp.Or(strings.Join(d.Followers, ", "), "nobody")
}

func localStateText(d api.AvailableDirectory) string {
	switch {
	case d.Error != "":
		return "its directories are not known: " + d.Error
	case d.Followed:
		return "followed"
	}
	return "not followed: " + d.Reason
}
