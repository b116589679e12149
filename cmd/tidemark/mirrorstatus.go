package main

import (
	"cmp"
	"context"

	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
	"tidemark/internal/status/overview"
)

func newMirrorStatus(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "status [POOL[/DIR]]", Short: "Show who is primary, and how far replicas are behind", Args: takes(0, 1),
		Long: `Status shows each directory as this site sees it, in one of these states:

  ready         a primary that takes writes; in JSON: stopped, and its description
  syncing       the first copy is on its way
  replaying     a replica that follows its primary
  resync        a replica that gives up what its primary has not
  stopped       a replica that is starting, or whose pool is not mirrored
  paused        a replica that stands still until it is resumed; in JSON: stopped, and paused
  waiting       in the queue of first syncs; in JSON: stopped or resync, and place_in_line
  stalled       the primary is dead, frozen or unreachable, or no node here serves the directory
  disconnected  its primary does not keep what it needs any more: resync it
  split_brain   both sites went on by themselves: resync the one that gives up
  error         its error says what is wrong; it is tried again by itself

A primary that is set to be synchronous is also synchronous, waiting (its flushes do) or degraded.

Behind are the entries and bytes that were logged at the primary when it was last heard,
and the seconds since this copy was level with it, which go on while it is not heard.
A first sync or a resync shows what is copied, how fast, and how long the rest takes.`,
		RunE: c.request(func(ctx context.Context, s *Client, args []string) error {
			states, err := s.MirrorStates(ctx, args)
			if err != nil {
				return err
			}
			if s.FromLog() {
				c.Infof("the policy service does not answer: which directories there are was read from the log")
			}
			return c.Show(List(states), func(t *Table) {
				t.Row("DIRECTORY", "ROLE", "PRIMARY", "STATE", "POSITION", "BEHIND", "SECONDS", "NODES", "ERROR")
				for _, m := range states {
					t.Row(m.Directory, m.Role, m.Primary, m.ShownState(), m.Position, overview.Behind(m.Lag), overview.Seconds(m.Lag.Seconds), len(m.Nodes), hints.SaidTo(s.URL(), remark(m)))
				}
				for _, m := range states {
					if m.Progress != nil {
						t.Gap()
						t.Row(m.Directory + ": copied " + overview.Copied(m.Progress))
					}
					if m.Split != nil {
						splitRows(t, m.Directory, m.Split)
					}
				}
			})
		}),
	}
}

// remark returns the error or description to show next to a directory's state.
func remark(m overview.Mirror) string {
	if m.Role == events.Master { // its description repeats its state
		return cmp.Or(m.Error, m.SynchronyRemark(), m.ReplicaRemark())
	}
	return cmp.Or(m.Error, m.Description)
}

// MirrorStates returns the state of the directories that [POOL[/DIR]] selects.
func (s *Client) MirrorStates(ctx context.Context, args []string) ([]overview.Mirror, error) {
	dirs, err := s.Directories(ctx, args)
	if err != nil {
		return nil, err
	}
	var instances []api.Instance
	if len(dirs) > 1 {
		if site, err := Call[api.Site](ctx, s, api.SiteInfo, api.Nothing{}); err == nil {
			instances = site.Instances
		}
	}
	lines, _ := s.lines(ctx, dirs, instances)
	states := make([]overview.Mirror, len(lines))
	for i, l := range lines {
		states[i] = l.Mirror
	}
	return states, nil
}

// unhostedState returns the state of a directory whose host does not answer.
func unhostedState(d api.Directory, err error) overview.Mirror {
	return overview.Unheld(d, err, IsNoResponder(err))
}
