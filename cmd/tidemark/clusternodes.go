package main

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/redact"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/natsd"
)

const (
	removalPollInterval = 500 * time.Millisecond
	// removalCallTimeout bounds one request, which may have gone to the node that has just left.
	removalCallTimeout = 8 * time.Second
)

func newClusterNodes(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "nodes", Short: "List the nodes whose NATS servers keep the site's streams", Args: takes(0, 0),
		Long: `CURRENT says that a node has caught up with all streams that it keeps. The LEADER decides
where streams are kept. UNDER-REPLICATED counts those of a node's streams that have fewer
than three current replicas: stop another node only while that is 0 and all are current.`,
		RunE: c.request(func(ctx context.Context, s *Client, _ []string) error {
			all, err := Call[api.Servers](ctx, s, api.ServerList, api.Nothing{})
			if IsNoResponder(err) && !s.InEmbeddedCluster() {
				return fault.New(fault.NotFound, "NATS at %s is no cluster of nodes that were started with --cluster-listen: `tidemark status` shows the site", redact.URL(s.URL()))
			} else if err != nil {
				return err
			}
			return c.Show(all, func(t *Table) { serverRows(t, all) })
		}),
	}
}

// InEmbeddedCluster reports whether the client is connected to the embedded server of a cluster node.
func (s *Client) InEmbeddedCluster() bool {
	return s.bus != nil && natsd.IsEmbeddedCluster(s.bus.Conn().ConnectedClusterName())
}

func serverRows(t *Table, all api.Servers) {
	t.Row("NODE", "ZONE", "ONLINE", "CURRENT", "LEADER", "STREAMS", "UNDER-REPLICATED")
	for _, s := range all.Servers {
		t.Row(cmp.Or(s.Node, "("+s.ID+")"), s.Zone, s.Online, s.Current, s.Leader, s.Streams, s.Short)
	}
	if all.Leaderless > 0 {
		t.Line(fmt.Sprintf("%d streams have no leader, and are not counted", all.Leaderless))
	}
	if len(all.Removed) > 0 {
		t.Line("removed: " + strings.Join(all.Removed, ", "))
	}
}

func newClusterRemove(c *cli) *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use: "remove NODE", Short: "Take a node out of the site for good", Args: takes(1, 1),
		Long: `Moves the directories and the streams of a node, running or dead, to the others, and
returns when each stream has three current replicas again. A node that runs then stops.
Neither its name nor its data folder can be used in the site again.

Three other nodes must run: to replace one of three, start the new one first. The
command can be interrupted and repeated. --timeout is for how long the site may not answer.`,
	}
	cmd.RunE = c.action(func(ctx context.Context, args []string) error {
		if err := events.CheckName(args[0]); err != nil {
			return fault.New(fault.Usage, "node: %w", err)
		}
		r := &nodeRemoval{cli: c, site: c.client(), node: args[0]}
		defer r.site.Close()
		if err := r.run(ctx, force); err != nil {
			return err
		}
		return c.ShowRemoved(r.node)
	})
	cmd.Flags().BoolVar(&force, "force", false, "go on though directories are left with fewer copies than they are to have, or none")
	return cmd
}

// nodeRemoval is one run of `cluster remove`.
type nodeRemoval struct {
	cli      *cli
	site     *Client
	node     string
	lastLine string // the last line of progress
}

func (r *nodeRemoval) run(ctx context.Context, force bool) error {
	if _, err := r.site.Connect(); err != nil {
		return err
	}
	// Check first, so that nothing moves for a removal that would be refused. A node that uses --nats-url has no server.
	hasServer := r.site.InEmbeddedCluster()
	var noServer error
	if hasServer {
		err := pollRemoval(ctx, r, api.ServerRemove, api.ServerRemoval{Node: r.node, Check: true}, func(api.Removing) string { return "" })
		if fault.CodeOf(err) == fault.NotFound {
			hasServer, noServer = false, err
		} else if err != nil {
			return err
		}
	}
	held := false
	err := pollRemoval(ctx, r, api.NodeRetire, api.Retirement{Node: r.node, Force: force}, func(left api.Retiring) string {
		if left.Directories == 0 {
			return ""
		}
		held = true
		return strings.TrimSuffix(fmt.Sprintf("%s still holds %d directories: %s", r.node, left.Directories, left.Waiting), ": ")
	})
	switch {
	case err != nil && (!hasServer || fault.CodeOf(err) != fault.NotFound): // a server's node may be unknown to policy
		return err
	case noServer != nil && !held:
		return noServer
	case !hasServer:
		r.cli.Infof("%s holds nothing any more: stop its processes. If a server of an outside NATS cluster leaves with it, add another first, then `nats server cluster peer-remove` it", r.node)
		return nil
	}
	return pollRemoval(ctx, r, api.ServerRemove, api.ServerRemoval{Node: r.node}, func(left api.Removing) string {
		if left.Done {
			return ""
		}
		return fmt.Sprintf("%s still keeps %d streams; %d are being copied", r.node, left.Streams, left.Short)
	})
}

// pollRemoval repeats a request and prints the remaining work until left returns "". It tolerates elections and a
// departing server for up to --timeout.
func pollRemoval[Reply any](ctx context.Context, r *nodeRemoval, subject string, request any, left func(Reply) string) error {
	for answered := time.Now(); ; {
		reqCtx, cancel := context.WithTimeout(ctx, min(r.cli.timeout, removalCallTimeout))
		reply, err := Call[Reply](reqCtx, r.site, subject, request)
		cancel()
		code := fault.CodeOf(err)
		transient := code == fault.Timeout || code == fault.NoQuorum || code == fault.NotReady
		if err != nil && (!transient || time.Since(answered) > r.cli.timeout) {
			return err
		}
		if err == nil {
			line := left(reply)
			if line == "" {
				return nil
			}
			if answered = time.Now(); line != r.lastLine && !r.cli.NoProgress {
				r.lastLine = line
				r.cli.Infof("%s", line)
			}
		}
		if !wait.Sleep(ctx, removalPollInterval) {
			return fmt.Errorf("%s is not removed yet; the same command goes on with it: %w", r.node, ctx.Err())
		}
	}
}
