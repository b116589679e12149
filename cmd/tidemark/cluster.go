package main

import "github.com/spf13/cobra"

func newCluster(c *cli) *cobra.Command {
	return group("cluster", "Keep directories at several nodes of a site",
		newClusterSet(c),
		newClusterStatus(c),
		newClusterResolve(c),
		newClusterNodes(c), newClusterRemove(c), newClusterRescue(c),
	)
}
