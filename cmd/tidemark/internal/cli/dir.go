package cli

import (
	"context"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
)

func newDir(c *cli) *cobra.Command {
	return group("dir", "Manage directories: groups of images that share a journal",
		&cobra.Command{
			Use: "create POOL/DIR", Short: "Create a directory", Args: takes(1, 1),
			RunE: c.requestDirectory(func(ctx context.Context, s *admin.Client, name events.DirectoryName) error {
				return c.changeDirectory(ctx, s, api.DirectoryCreate, name)
			}),
		},
		&cobra.Command{
			Use: "list [POOL[/DIR]]", Short: "List directories", Args: takes(0, 1),
			RunE: c.request(func(ctx context.Context, s *admin.Client, args []string) error {
				all, err := s.Directories(ctx, args)
				if err != nil {
					return err
				}
				return c.Show(term.List(all), func(t *term.Table) { directoryRows(t, all...) })
			}),
		},
		&cobra.Command{
			Use: "info POOL/DIR", Short: "Show a directory's role, state and journal positions", Args: takes(1, 1),
			RunE: c.requestDirectory(c.directoryInfo),
		},
		newDirRemove(c),
	)
}

func newDirRemove(c *cli) *cobra.Command {
	var force, abandon bool
	cmd := &cobra.Command{
		Use: "remove POOL/DIR", Short: "Remove a directory that has no images, or a drill", Args: takes(1, 1),
		Long: `Removes a directory that has no images. A drill, which is the clone of a replica, is
removed even if it has images. With --force, so is any other directory that
'tidemark clone --at' has made. The command refuses while an NBD client has one of
those images open. It deletes the directory's marks and history too, and lists the
deleted marks.

Its replicas end. An empty one is freed. One that still has images, trash, history
or retained points stays, and 'tidemark status' at its site asks what to do with it.`,
		RunE: c.requestDirectory(func(ctx context.Context, s *admin.Client, name events.DirectoryName) error {
			marks := c.markNames(ctx, s, name)
			removal := api.Removal{DirectoryName: name, Force: force, AbandonUndelivered: abandon}
			if err := api.DirectoryRemove.Do(ctx, s, removal); err != nil {
				return err
			}
			return c.Show(removedDirectory{name.String(), marks}, func(t *term.Table) {
				t.Row("removed " + name.String())
				for _, mark := range marks {
					t.Row("removed its mark " + mark)
				}
			})
		}),
	}
	cmd.Flags().BoolVar(&force, "force", false, "remove a clone with all its images and snapshots")
	abandonFlag(cmd, &abandon)
	return cmd
}

// removedDirectory is the output of `dir remove`.
type removedDirectory struct {
	Removed string   `json:"removed"`
	Marks   []string `json:"marks,omitempty"`
}

// markNames returns the names of the marks (the points in time that `tidemark mark` has named) of a primary directory
// that is about to be removed, so that the command can list them. It takes at most half of --timeout, to leave time for
// the removal. It ignores errors, because the removal reports those that matter, and because a directory that no node
// can open must still be removable.
func (c *cli) markNames(ctx context.Context, s *admin.Client, name events.DirectoryName) (names []string) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout/2)
	defer cancel()
	d, err := s.Resolve(ctx, name)
	if err != nil || d.Role != events.Master {
		return nil
	}
	history, _ := api.PastInfo.Call(ctx, s.HostOnce(d), api.Nothing{})
	for _, mark := range history.Marks {
		names = append(names, mark.Name)
	}
	return names
}

func abandonFlag(cmd *cobra.Command, abandon *bool) {
	cmd.Flags().BoolVar(abandon, "abandon-undelivered", false, "go on although a soft master has undelivered writes, or does not answer")
}

// requestDirectory is [cli.request] for a command whose argument is a directory.
func (c *cli) requestDirectory(f func(context.Context, *admin.Client, events.DirectoryName) error) func(*cobra.Command, []string) error {
	return c.request(named(admin.ParseDirectory, func(ctx context.Context, s *admin.Client, name events.DirectoryName, _ []string) error {
		return f(ctx, s, name)
	}))
}

// changeDirectory sends a request with a directory's name, and prints the directory in the reply.
func (c *cli) changeDirectory(
	ctx context.Context, s *admin.Client, request api.Request[events.DirectoryName, api.Directory], name events.DirectoryName,
) error {
	d, err := request.Call(ctx, s, name)
	if err != nil {
		return err
	}
	return c.Show(d, func(t *term.Table) { directoryRows(t, d) })
}

// directoryRows prints a table with a row for each directory. The column DRILL SINCE appears only if one of the
// directories is a drill, which is a clone of a replica for trying out a fail-over.
func directoryRows(t *term.Table, all ...api.Directory) {
	drills := slices.ContainsFunc(all, func(d api.Directory) bool { return d.DrillSince != 0 })
	row := func(name, role, node, state, drill, err any) {
		if drills {
			t.Row(name, role, node, state, drill, err)
		} else {
			t.Row(name, role, node, state, err)
		}
	}
	row("DIRECTORY", "ROLE", "NODE", "STATE", "DRILL SINCE", "ERROR")
	for _, d := range all {
		row(d.Name, d.Role, d.Node, overview.MappingName(d.State), drillSince(d), d.Error)
	}
}

func drillSince(d api.Directory) string {
	if d.DrillSince == 0 {
		return ""
	}
	return d.DrillSince.Time().Format(time.RFC3339)
}

// directoryInfo is the output of `dir info`: policy's record and the host's status.
type directoryInfo struct {
	api.Directory
	Host *api.Status `json:"holder"` // null if no host answers
}

// directoryInfo carries out `dir info`. It prints the policy service's record of a directory, and the state and journal
// positions that the directory's host reports. If no host runs, it prints only the record.
func (c *cli) directoryInfo(ctx context.Context, s *admin.Client, name events.DirectoryName) error {
	d, err := s.Resolve(ctx, name)
	if err != nil {
		return err
	}
	info := directoryInfo{Directory: d}
	status, err := api.DirectoryStatus.Call(ctx, s.HostOnce(d), api.Nothing{})
	switch {
	case err == nil:
		info.Host = &status
		for i, follower := range status.Followers {
			status.Followers[i].State = api.ShownState(follower.State, follower.SilentFor)
		}
	case !rpc.IsNoResponder(err):
		return err
	}
	return c.Show(info, func(t *term.Table) {
		t.Row("directory:", d.Name)
		t.Row("id:", d.ID)
		t.Row("role:", d.Role)
		t.Row("node:", d.Node)
		t.Row("placement:", overview.MappingName(d.State))
		if from := d.ClonedFrom; from != nil && from.Image != nil {
			t.Row("cloned from:", from.Image.From)
		} else if from != nil {
			t.Row("cloned from:", from.Name+" at "+resolvedText(api.ResolvedPoint{Time: from.Time, Position: from.Position}))
		}
		if d.DrillSince != 0 {
			t.Row("drill since:", drillSince(d))
		}
		if d.Following != (api.Following{}) {
			t.Row("delay:", settingText(d.Delay))
			t.Row("target rpo:", settingText(d.TargetRPO))
			t.Row("limit:", limitRateText(d.Following))
		}
		if info.Host == nil {
			t.Row("holder:", "no answer", d.Error)
			return
		}
		t.Row("state:", status.State, status.Error)
		t.Row("primary:", status.Primary)
		t.Row("position:", status.Position.Position)
		t.Row("safe:", status.Safe.Position)
		t.Row("applied:", status.Applied.Position)
		t.Row("committed:", status.Committed.Position)
		t.Row("durability:", status.Durability)
		t.Row("journal:", status.Stream, quantity.Size(status.Bytes)+" of "+quantity.Size(status.BytesLimit))
		for _, follower := range status.Followers {
			state := overview.FollowerStateText(follower.State, follower.SilentFor)
			t.Row("client:", follower.ID, state, follower.Position, quantity.Size(follower.Bytes)+" behind")
		}
	})
}
