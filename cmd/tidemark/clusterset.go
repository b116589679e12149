package main

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
)

// copiesPollInterval is how often `cluster set --wait` polls.
const copiesPollInterval = 200 * time.Millisecond

func newClusterSet(c *cli) *cobra.Command {
	var masters, slaves int
	var soft, softMaster string
	var wait bool
	cmd := &cobra.Command{
		Use: "set POOL/DIR", Short: "Say how many copies a directory has at the site's nodes", Args: takes(1, 1),
		Long: `Gives a directory copies at several nodes, in different zones where there are enough.

One master is the owner, and serves the images; another takes over when it dies. Writes need a
majority of the masters: 3 survive one death, 2 survive none. Slaves have no vote, and do not take
over. The soft slave is one more copy, at the node that you name; --soft-slave '' drops it.

The soft master is such a copy too, and its exports take writes even without a quorum. Its node
keeps them until the owner can be reached. Where another has written to the same object meanwhile
they are refused, and kept as a conflict image. After --soft-master '' the node delivers the rest.

What you leave out stays as it is. The command returns when the wish is stored; the copies are then
made in the background, and a new master votes once its copy is complete.`,
	}
	cmd.Flags().IntVar(&masters, "masters", 0, "copies that vote and can take over, the owner among them")
	cmd.Flags().IntVar(&slaves, "slaves", 0, "copies that only follow")
	cmd.Flags().StringVar(&soft, "soft-slave", "", "the `NODE` that has one more copy, which is read there however old it is; '': none")
	cmd.Flags().StringVar(&softMaster, "soft-master", "", "the `NODE` that has one more copy, which is written there without a quorum; '': none")
	cmd.Flags().BoolVar(&wait, "wait", false, "return when all copies are there and sound, at most after --timeout")
	cmd.RunE = c.requestDirectory(func(ctx context.Context, s *Client, name events.DirectoryName) error {
		request := api.ClusterSettings{DirectoryName: name}
		if cmd.Flags().Changed("masters") {
			request.Masters = &masters
		}
		if cmd.Flags().Changed("slaves") {
			request.Slaves = &slaves
		}
		if cmd.Flags().Changed("soft-slave") {
			request.SoftSlave = &soft
		}
		if cmd.Flags().Changed("soft-master") {
			request.SoftMaster = &softMaster
		}
		if request == (api.ClusterSettings{DirectoryName: name}) && !wait {
			return fault.New(fault.Usage, "nothing to set: give --masters, --slaves, --soft-slave or --soft-master")
		}
		reply, err := Call[api.ClusterSetReply](ctx, s, api.ClusterSet, request)
		if err != nil {
			return err
		}
		if wait {
			reply.Cluster, err = awaitCopies(ctx, s, name, reply.Cluster)
		}
		// Print the warnings with JSON too, so that scripts do not miss them. A JSON error must be alone on stderr.
		if err == nil || !c.JSON() {
			for _, warning := range reply.Warnings {
				_, _ = fmt.Fprintln(c.Messages, "warning: "+warning) // messages are best effort
			}
		}
		if err != nil {
			return err
		}
		return c.Show(reply, func(t *Table) { clusterRows(t, reply.Cluster) })
	})
	return cmd
}

// awaitCopies polls until a directory has all its copies.
func awaitCopies(ctx context.Context, s *Client, name events.DirectoryName, last api.Cluster) (api.Cluster, error) {
	for !last.Whole() && wait.Sleep(ctx, copiesPollInterval) {
		now, err := Call[api.Cluster](ctx, s, api.ClusterStatus, name)
		if err == nil {
			last = now
		} else if ctx.Err() == nil {
			return last, err
		}
	}
	if last.Whole() {
		return last, nil
	}
	return last, fault.New(fault.Timeout, "the copies of %s are set, and not all there yet (%s): `%s` shows how far they are",
		name, cmp.Or(last.Reason, last.Pending, "not all are sound"), hints.Command("cluster", "status", name.String()))
}
