package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/server"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/base/quorum"
	"tidemark/internal/base/redact"
	"tidemark/internal/base/wait"
	"tidemark/internal/cluster/site"
	"tidemark/internal/daemon/streamrepair"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
	"tidemark/internal/stream/natsd"
)

func newCluster(c *cli) *cobra.Command {
	return group("cluster", "Keep directories at several nodes of a site",
		newClusterSet(c),
		newClusterStatus(c),
		newClusterResolve(c),
		newClusterNodes(c), newClusterRemove(c), newClusterRescue(c),
	)
}

// copiesPollInterval is how often `cluster set --wait` polls.
const copiesPollInterval = 200 * time.Millisecond

func newClusterSet(c *cli) *cobra.Command {
	var masters, slaves int
	var soft, softMaster string
	var wait bool
	cmd := &cobra.Command{
		Use: "set POOL/DIR", Short: "Set how many copies a directory has at the site's nodes", Args: takes(1, 1),
		Long: `Gives a directory copies at several nodes, in different zones where there are enough.

One master is the owner, and serves the images; another takes over when it dies.
Writes need a majority of the masters: 3 survive one death, 2 survive none. Slaves
have no vote, and do not take over. The soft slave is one more read-only copy, at the
node that you name, which can be read even when it lags; --soft-slave '' drops it.

The soft master is also one more copy at a node that you name, but it takes writes,
even without a quorum. Its node keeps those writes until it can deliver them to the
owner. If another writer has changed the same object meanwhile, the owner refuses them
and keeps them in a conflict image. --soft-master '' ends the role; the node still
delivers its remaining writes.

What you leave out stays as it is, with one exception. Until you give --masters, a
directory has the default that it got from its pool ('tidemark pool set'), or fewer if
the other copies need the nodes. The command returns when the setting is stored; the
copies are then made in the background, and a new master votes once its copy is complete.`,
	}
	cmd.Flags().IntVar(&masters, "masters", 0, "copies that vote and can take over, the owner among them")
	cmd.Flags().IntVar(&slaves, "slaves", 0, "copies that only follow")
	cmd.Flags().StringVar(&soft, "soft-slave", "", "the `NODE` that has one more copy, which is read there however old it is; '': none")
	cmd.Flags().StringVar(&softMaster, "soft-master", "", "the `NODE` that has one more copy, which is written there without a quorum; '': none")
	cmd.Flags().BoolVar(&wait, "wait", false, "return when all copies are complete and healthy, at most after --timeout")
	cmd.RunE = c.requestDirectory(func(ctx context.Context, s *admin.Client, name events.DirectoryName) error {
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
		noneGiven := request == api.ClusterSettings{DirectoryName: name}
		if noneGiven && !wait {
			return fault.New(fault.Usage, "nothing to set: give --masters, --slaves, --soft-slave or --soft-master")
		}

		reply, err := api.ClusterSet.Call(ctx, s, request)
		if err != nil {
			return err
		}
		if wait {
			reply.Cluster, err = awaitCopies(ctx, s, name, reply.Cluster)
		}
		if err == nil || !c.JSON() { // a JSON error must be alone on stderr
			c.Warn(reply.Warnings...)
		}
		if err != nil {
			return err
		}
		return c.Show(reply, func(t *term.Table) { clusterRows(t, reply.Cluster) })
	})
	return cmd
}

// awaitCopies polls until all copies of a directory are healthy, and returns the last status that it received.
func awaitCopies(ctx context.Context, s *admin.Client, name events.DirectoryName, last api.Cluster) (api.Cluster, error) {
	for !last.Healthy() && wait.Sleep(ctx, copiesPollInterval) {
		now, err := api.ClusterStatus.Call(ctx, s, name)
		if err == nil {
			last = now
		} else if ctx.Err() == nil {
			return last, err
		}
	}
	if last.Healthy() {
		return last, nil
	}
	return last, fault.New(fault.Timeout, "the copies of %s are set, and not all there yet (%s): `%s` shows how far they are",
		name, cmp.Or(last.Reason, last.Pending, "not all are healthy"), hints.Command("cluster", "status", name.String()))
}

func newClusterStatus(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "status POOL/DIR", Short: "Show a directory's copies at the site's nodes, and what they agree on", Args: takes(1, 1),
		Long: `Queries the position of each copy, and shows what a majority of the masters agrees on.

The quorum position is the highest that a majority of the masters has reached. The
focus is the first master that is exactly at that position. A copy is sound, absent
(its first sync has not ended), faulty, pending (it has not answered) or gone (its
node does not run; its last commit position is shown). For a soft master that answers,
the command also shows the writes that it has not yet delivered to the owner.`,
		RunE: c.requestDirectory(func(ctx context.Context, s *admin.Client, name events.DirectoryName) error {
			status, err := api.ClusterStatus.Call(ctx, s, name)
			if err != nil {
				return err
			}
			return c.Show(status, func(t *term.Table) { clusterRows(t, status) })
		}),
	}
}

// undeliveredText describes the writes that a soft master has not yet delivered to the owner.
func undeliveredText(l api.SoftLog) string {
	text := "nothing at " + l.Node
	if l.Unknown {
		text = "not known at " + l.Node
	} else if l.Writes > 0 {
		text = fmt.Sprintf("%s at %s, writes: %d", quantity.Size(l.Bytes), l.Node, l.Writes)
	}
	if l.Refused > 0 {
		text += fmt.Sprintf("; refused and kept: %d", l.Refused)
	}
	return strings.TrimSuffix(text+"; "+term.OneLine(l.Error), "; ")
}

// clusterRows prints the output of `cluster status`: the directory's numbers of copies and what its masters agree on,
// and then a row for each copy. The focus is the first master that is exactly at the highest position that a majority
// of the masters has reached.
func clusterRows(t *term.Table, c api.Cluster) {
	t.Row("directory:", c.Directory)
	t.Row("masters:", fmt.Sprintf("%d, with a quorum of %d", c.Masters, c.Quorum))
	t.Row("slaves:", c.Slaves)
	if c.Focus != nil && c.Position != nil {
		t.Row("outcome:", fmt.Sprintf("%s at %s, focus %s", c.Outcome, c.Position, *c.Focus))
	} else {
		t.Row("outcome:", strings.TrimSuffix(fmt.Sprintf("%s: %s", c.Outcome, c.Reason), ": "))
	}
	flags := strings.Trim(fmt.Sprint(c.Flags), "[]") // with blanks between
	t.Row("flags:", cmp.Or(flags, "-"))
	if c.SoftFocus != "" {
		t.Row("soft focus:", c.SoftFocus)
	}
	for _, l := range c.SoftLogs {
		t.Row("undelivered:", undeliveredText(l))
	}
	if c.Pending != "" {
		t.Row("pending:", c.Pending)
	}
	if c.SingleMaster {
		t.Message("note: " + overview.SingleMasterText([]string{c.Directory}, 1))
	}

	t.Gap()
	t.Row("NODE", "ZONE", "ROLE", "STATE", "POSITION", "NOTE")
	for _, m := range c.Nodes {
		var notes []prose.Text
		if m.Node == c.Owner {
			notes = append(notes, "owner")
		}
		if m.Age != nil {
			notes = append(notes, prose.Sprintf("%s old", quantity.Seconds(*m.Age)))
		}
		if m.Leaving {
			notes = append(notes, "to be replaced")
		}
		if m.Error != "" {
			notes = append(notes, term.OneLine(m.Error))
		}
		t.Row(m.Node, cmp.Or(m.Zone, "-"), string(m.Role), m.State, m.Position, cmp.Or(prose.Join(notes, "; "), "-"))
	}
}

// resolveNodesMax bounds the nodes and masters of `cluster resolve`.
const resolveNodesMax = 1024

func newClusterResolve(c *cli) *cobra.Command {
	var masters int
	cmd := &cobra.Command{
		Use:   "resolve --masters N NODE...",
		Short: "Apply the quorum rule to copies that you describe",
		Long: `Shows what a set of copies would agree on. It asks no site.

A NODE is ROLE:POSITION. The roles are M (master), S (slave), SS (soft slave), SM
(soft master), SUP (super-root), CA (cache), DU (dummy) and NONE. A position is a
number, TAG.ENTRY, or - for a copy that holds nothing. It may be followed by !
(faulty), (inv) (of another history) or (wait) (has not answered yet). Nodes are
numbered from 0. No real copy has the role SUP, CA, DU or NONE.`,
		Args: takes(1, resolveNodesMax),
		RunE: c.action(func(_ context.Context, args []string) error {
			if masters < 0 || masters > resolveNodesMax {
				return fault.New(fault.Usage, "--masters %d: it is 0 to %d", masters, resolveNodesMax)
			}
			nodes, err := quorum.Parse(strings.Join(args, " "))
			if err != nil {
				return err
			}
			r, err := quorum.Resolve(masters, nodes)
			if err != nil {
				return err
			}
			shown := resolutionOf(r)
			return c.Show(shown, shown.rows)
		}),
	}
	cmd.Flags().IntVar(&masters, "masters", 0, "how many masters the directory is to have (default: those that are given)")
	return cmd
}

// resolution is the output of `cluster resolve`. Absent values are null.
type resolution struct {
	Outcome  events.Outcome `json:"outcome"`
	Position any            `json:"position"` // a number, as it was given, or TAG.ENTRY
	// QuorumPosition is Position, under the name that `cluster status` has for it.
	QuorumPosition any           `json:"quorum_position"`
	Quorum         int           `json:"quorum"`
	Focus          any           `json:"focus"`
	SoftFocus      any           `json:"soft_focus"` // or "conflict"
	Readers        []int         `json:"readers"`
	Flags          []quorum.Flag `json:"flags"`
}

// resolutionOf converts the result of the quorum rule to the output of `cluster resolve`. The focus is the first master
// that is exactly at the position that the quorum agrees on. Without a focus, the output has no position. A position
// with tag 0 was given as a plain number, and is shown as a number.
func resolutionOf(r quorum.Resolution) resolution {
	out := resolution{
		Outcome: r.Outcome, Quorum: r.Quorum, Focus: shownFocus(r.Focus), SoftFocus: shownFocus(r.SoftFocus),
		Readers: term.List(r.Readers), Flags: term.List(r.Flags),
	}
	switch {
	case r.Focus == quorum.NoFocus:
	case r.Position.Tag() == 0:
		out.Position = uint64(r.Position)
	default:
		out.Position = r.Position.String()
	}
	out.QuorumPosition = out.Position
	return out
}

// shownFocus returns a focus, the copy that the quorum rule has chosen, as `cluster resolve` shows it. That is the
// index of the copy's node, or nil if no copy was chosen, or "conflict".
func shownFocus(index int) any {
	switch index {
	case quorum.NoFocus:
		return nil
	case quorum.Conflict:
		return "conflict"
	}
	return index
}

func (r resolution) rows(t *term.Table) {
	orNone := func(v any) any {
		if v == nil || v == "" {
			return "-"
		}
		return v
	}
	var readers, flags []string
	for _, i := range r.Readers {
		readers = append(readers, strconv.Itoa(i))
	}
	for _, f := range r.Flags {
		flags = append(flags, string(f))
	}
	t.Row("OUTCOME", "POSITION", "QUORUM", "FOCUS", "SOFT FOCUS", "READERS", "FLAGS")
	t.Row(r.Outcome, orNone(r.Position), r.Quorum, orNone(r.Focus), orNone(r.SoftFocus),
		orNone(strings.Join(readers, ",")), orNone(strings.Join(flags, ",")))
}

const (
	removalPollInterval = 500 * time.Millisecond
	// removalCallTimeout bounds one request, which may have gone to the node that has just left.
	removalCallTimeout = 8 * time.Second
)

func newClusterNodes(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "nodes", Short: "List the nodes whose NATS servers keep the site's streams", Args: takes(0, 0),
		Long: `CURRENT says that a node has caught up with all streams that it keeps. The LEADER
decides where streams are kept. UNDER-REPLICATED counts those of a node's streams that
have fewer than three up-to-date copies in NATS. Stop another node only while that
count is 0 and all nodes are CURRENT.`,
		RunE: c.request(func(ctx context.Context, s *admin.Client, _ []string) error {
			all, err := api.ServerList.Call(ctx, s, api.ServerListRequest{})
			if rpc.IsNoResponder(err) && !s.InEmbeddedCluster() {
				return fault.New(fault.NotFound, "NATS at %s is no cluster of nodes that were started with --cluster-listen: `%s` shows the site", redact.URL(s.URL()), hints.Command("status"))
			} else if err != nil {
				return err
			}
			return c.Show(all, func(t *term.Table) { serverRows(t, all) })
		}),
	}
}

func serverRows(t *term.Table, all api.Servers) {
	t.Row("NODE", "ZONE", "ONLINE", "CURRENT", "LEADER", "STREAMS", "UNDER-REPLICATED")
	for _, s := range all.Servers {
		t.Row(cmp.Or(s.Node, "("+s.ID+")"), s.Zone, s.Online, s.Current, s.Leader, s.Streams, s.Short)
	}
	if all.Leaderless > 0 {
		t.Line(quantity.Count(all.Leaderless, "stream has no leader, and is", "streams have no leader, and are") + " not counted")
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
returns when each stream has three current replicas again. If the node is running, it
then stops. Neither its name nor its data folder can be used in the site again.

Three other nodes must run: to replace one of three, start the new one first. The
command can be interrupted and repeated. --timeout limits the time without an answer
from the site, not the total time.`,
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
		if r.warning != "" {
			c.Warn(r.warning)
		}
		return c.ShowRemoved(r.node)
	})
	cmd.Flags().BoolVar(&force, "force", false, "go on though directories are left with fewer copies than they are to have, or none")
	return cmd
}

// nodeRemoval is one run of `cluster remove`.
type nodeRemoval struct {
	cli      *cli
	site     *admin.Client
	node     string
	lastLine string // the last line of progress
	warning  string // that of the last [api.Retiring]
}

// run takes a node out of the site, for `cluster remove`. It moves the node's directories to other nodes. If the node
// runs a NATS server of the site's cluster, run then moves that server's streams and removes the server. With force, it
// goes on even if directories are left with too few copies.
func (r *nodeRemoval) run(ctx context.Context, force bool) error {
	if _, err := r.site.Connect(); err != nil {
		return err
	}

	// Check first, so that nothing moves for a removal that would be refused. A node that uses --nats-url has no server.
	hasServer := r.site.InEmbeddedCluster()
	var noServer error
	if hasServer {
		if err := r.check(ctx); fault.CodeOf(err) == fault.NotFound {
			hasServer = false
			noServer = err
		} else if err != nil {
			return err
		}
	}

	heldDirectories := false
	describeRemaining := func(left api.Retiring) string {
		r.warning = left.Warning
		if left.Directories == 0 {
			return ""
		}
		heldDirectories = true
		count := quantity.Count(left.Directories, "directory", "directories")
		return strings.TrimSuffix(fmt.Sprintf("%s still holds %s: %s", r.node, count, left.Waiting), ": ")
	}
	err := pollRemoval(ctx, r, api.NodeRetire, api.Retirement{Node: r.node, Force: force}, describeRemaining)

	// Policy may not know the node of a server. The server is removed all the same.
	onlyServerIsKnown := hasServer && fault.CodeOf(err) == fault.NotFound
	switch {
	case err != nil && !onlyServerIsKnown:
		return err
	case noServer != nil && !heldDirectories: // the node had neither a server nor directories to remove
		return noServer
	case !hasServer:
		r.cli.Infof("%s holds nothing any more: stop its processes. If a server of an outside NATS cluster leaves with it, add another first, then `nats server cluster peer-remove` it", r.node)
		return nil
	}
	return r.removeServer(ctx)
}

// check returns the error with which the site would refuse to remove the node's NATS server, or nil. It changes
// nothing.
//
// The site refuses if too few other nodes answer. A running node can be too busy to answer in time, so check asks a
// second time before it reports that refusal. It does not ask more often, because that would delay a justified refusal.
func (r *nodeRemoval) check(ctx context.Context) error {
	once := func() error {
		return pollRemoval(ctx, r, api.ServerRemove, api.ServerRemoval{Node: r.node, Check: true}, func(api.Removing) string { return "" })
	}
	if err := once(); fault.CodeOf(err) != fault.Busy {
		return err
	}
	return once()
}

// removeServer moves the streams away from the node's NATS server, and waits until the server is removed. Another node
// can be so busy copying the streams that it does not answer in time, and counts as down for a moment. The site then
// refuses with fault.Busy, so that error ends the removal only if it lasts for --timeout.
func (r *nodeRemoval) removeServer(ctx context.Context) error {
	describeRemaining := func(left api.Removing) string {
		if left.Done {
			return ""
		}
		return fmt.Sprintf("%s still keeps %s; %s being copied",
			r.node, quantity.Count(left.Streams, "stream", "streams"), quantity.Count(left.Short, "is", "are"))
	}
	return pollRemoval(ctx, r, api.ServerRemove, api.ServerRemoval{Node: r.node}, describeRemaining, fault.Busy)
}

// pollRemoval repeats a request of a node's removal until no work remains. describeRemaining turns each reply into a
// line of progress, which is printed if it has changed, or into "" when no work remains.
//
// Elections and the departing NATS server cause temporary errors. pollRemoval retries after those errors, and after
// errors with a code in tolerated, until --timeout has passed since the last successful reply.
func pollRemoval[Body, Reply any](
	ctx context.Context, r *nodeRemoval, request api.Request[Body, Reply], body Body,
	describeRemaining func(Reply) string, tolerated ...fault.Code,
) error {
	tolerated = append(tolerated, fault.Timeout, fault.NoQuorum, fault.NotReady)
	lastAnswer := time.Now()
	for {
		reqCtx, cancel := context.WithTimeout(ctx, min(r.cli.timeout, removalCallTimeout))
		reply, err := request.Call(reqCtx, r.site, body)
		cancel()

		if err != nil {
			if !slices.Contains(tolerated, fault.CodeOf(err)) || time.Since(lastAnswer) > r.cli.timeout {
				return err
			}
		} else {
			line := describeRemaining(reply)
			if line == "" {
				return nil
			}
			lastAnswer = time.Now()
			if line != r.lastLine && !r.cli.NoProgress {
				r.lastLine = line
				r.cli.Infof("%s", line)
			}
		}
		if !wait.Sleep(ctx, removalPollInterval) {
			return fmt.Errorf("%s is not removed yet; the same command goes on with it: %w", r.node, ctx.Err())
		}
	}
}

// rescueResult is the output of `cluster rescue`.
type rescueResult struct {
	*streamrepair.Rescue
	Done bool `json:"done"`
}

func newClusterRescue(c *cli) *cobra.Command {
	var data string
	cmd := &cobra.Command{
		Use:   "rescue --data DIR",
		Short: "Make a site of one node, when most nodes are lost for good",
		Long: `Turns the folder of one stopped node into a site of one node. Use it only when a
majority of the nodes will never return: writes that only they had are lost.

The command shows the position of each directory at this node, and the directories of
which the node has no copy. It asks before it changes anything. It deletes nothing:
the node's NATS store moves to DIR/nats/aside. It can be interrupted and repeated.

Afterwards start the node with its usual flags. It runs alone, and refuses the old
nodes. To grow again, start two empty nodes with new names, and restart this node.`,
		Args: takes(0, 0),
	}
	cmd.RunE = c.action(func(ctx context.Context, _ []string) error {
		if data == "" {
			return fault.New(fault.Usage, "say with --data which folder the surviving node keeps its data in")
		}
		cfg := natsd.Config{Name: "rescue", Dir: site.Node{Data: data}.NATSDir(), Log: c.Logger(slog.LevelError)}
		// Check the folder first, so that no lock files are created in a wrong one.
		if _, err := os.Stat(cfg.Dir); err != nil {
			return fault.New(fault.NotFound, "--data %s is not the folder of a node that ran with --cluster-listen: %w", data, err)
		}
		release, err := server.LockAll(data)
		if err != nil {
			return err
		}
		defer release()
		return c.rescue(ctx, cfg, data, c.yes)
	})
	cmd.Flags().StringVar(&data, "data", "", "data `folder` of the surviving node")
	c.planFlag(cmd)
	return cmd
}

// rescue turns the data folder of a stopped node into a site of one node, for a cluster that has lost most of its nodes
// for good. It plans the change, prints the plan, and executes it if yes is set or the user confirms. If the folder has
// been rescued already, it only says so.
func (c *cli) rescue(ctx context.Context, cfg natsd.Config, data string, yes bool) error {
	if err := natsd.Settle(cfg); err != nil {
		return err
	}
	node, err := natsd.Rescued(cfg.Dir)
	if err != nil {
		return err
	}
	if node != "" {
		c.Infof("%s has been rescued already: start node %s with its usual flags", data, node)
		return c.Show(rescueResult{Done: true}, func(*term.Table) {})
	}

	plan, err := streamrepair.PlanRescue(ctx, cfg, data)
	if err != nil {
		return err
	}
	rows := func(t *term.Table) { rescueRows(t, plan) }
	if !yes {
		err := c.Show(rescueResult{Rescue: plan}, rows)
		if err == nil && !c.Ask(ctx, "Go on without the other nodes, for good?") {
			err = fault.New(fault.NotReady, "nothing was changed: --yes carries this plan out")
		}
		if err != nil {
			return errors.Join(err, plan.Discard())
		}
	}

	if err := plan.Execute(ctx); err != nil {
		return fmt.Errorf("the rescue is not complete, and the same command goes on with it: %w", err)
	}
	if yes {
		err = c.Show(rescueResult{Rescue: plan, Done: true}, rows)
	}
	c.Infof("done; the old NATS store is kept in %s. Now start node %s with its usual flags", plan.Kept, plan.Node)
	return err
}

// rescueRows prints the plan of `cluster rescue`, which turns one surviving node into a site of its own: the nodes that
// are given up, how far each directory can be recovered, and what is lost.
func rescueRows(t *term.Table, plan *streamrepair.Rescue) {
	lost := cmp.Or(strings.Join(plan.LostNodes, ", "), "all other nodes, whose names this folder does not know")
	t.Line(fmt.Sprintf("Site %s goes on with node %s alone. Removed for good: %s.", plan.Site, plan.Node, lost))
	t.Gap()
	t.Row("DIRECTORY", "ROLE", "FROM", "UP TO", "WRITTEN", "LATER WRITES")
	for _, d := range plan.Directories {
		position := ""
		written := ""
		later := "none known"
		if d.Source != streamrepair.FromNothing {
			position = d.Position.String()
			written = d.Time.Time().UTC().Format(time.RFC3339)
		}
		if d.Missing {
			later = "MISSING"
		} else if d.Unreadable {
			later = "UNREADABLE"
		}
		t.Row(d.Name, d.Role, d.Source, position, written, later)
	}
	t.Gap()
	for _, d := range plan.Directories {
		for _, note := range d.Notes {
			t.Line(prose.Sprintf("%s: %s", d.Name, note))
		}
	}
	for _, warning := range plan.Warnings {
		t.Line(warning)
	}
	t.Line("Whatever the others did while this node was down or lagging is missing, and not listed: writes, directories, settings, removed peers.")
	t.Line("Replicas of these primaries stop following until `" + hints.Command("mirror", "resync", "POOL/DIR") + "`. One that has more shows a split brain.")
}
