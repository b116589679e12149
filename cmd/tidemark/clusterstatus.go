package main

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

func newClusterStatus(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "status POOL/DIR", Short: "Show a directory's copies at the site's nodes, and what they agree on", Args: takes(1, 1),
		Long: `Asks each copy where it stands, and applies the quorum rule to the answers.

The quorum position is the highest that a majority of the masters holds, and the focus the first
master that stands just there. A copy is sound, absent (its first sync has not ended), faulty,
pending (it has not answered) or gone (its node does not run; its last commit position is shown).
Of a soft master that answers it shows what was written there and has not reached the owner.`,
		RunE: c.requestDirectory(func(ctx context.Context, s *Client, name events.DirectoryName) error {
			status, err := Call[api.Cluster](ctx, s, api.ClusterStatus, name)
			if err != nil {
				return err
			}
			return c.Show(status, func(t *Table) { clusterRows(t, status) })
		}),
	}
}

func undelivered(l api.SoftLog) string {
	text := "nothing at " + l.Node
	if l.Unknown {
		text = "not known at " + l.Node
	} else if l.Writes > 0 {
		text = fmt.Sprintf("%s at %s, writes: %d", overview.Size(l.Bytes), l.Node, l.Writes)
	}
	if l.Refused > 0 {
		text += fmt.Sprintf("; refused and kept: %d", l.Refused)
	}
	return strings.TrimSuffix(text+"; "+OneLine(l.Error), "; ")
}

func clusterRows(t *Table, c api.Cluster) {
	t.Row("directory:", c.Directory)
	t.Row("masters:", fmt.Sprintf("%d, with a quorum of %d", c.Masters, c.Quorum))
	t.Row("slaves:", c.Slaves)
	if c.Focus != nil && c.Position != nil {
		t.Row("outcome:", fmt.Sprintf("%s at %s, focus %s", c.Outcome, c.Position, *c.Focus))
	} else {
		t.Row("outcome:", strings.TrimSuffix(fmt.Sprintf("%s: %s", c.Outcome, c.Reason), ": "))
	}
	t.Row("flags:", cmp.Or(strings.Trim(fmt.Sprint(c.Flags), "[]"), "-"))
	if c.SoftFocus != "" {
		t.Row("soft focus:", c.SoftFocus)
	}
	for _, l := range c.SoftLogs {
		t.Row("undelivered:", undelivered(l))
	}
	if c.Pending != "" {
		t.Row("pending:", c.Pending)
	}
	t.Gap()
	t.Row("NODE", "ZONE", "ROLE", "STATE", "POSITION", "NOTE")
	for _, m := range c.Nodes {
		var notes []string
		if m.Node == c.Owner {
			notes = append(notes, "owner")
		}
		if m.Age != nil {
			notes = append(notes, overview.Seconds(*m.Age)+" old")
		}
		if m.Leaving {
			notes = append(notes, "to be replaced")
		}
		if m.Error != "" {
			notes = append(notes, OneLine(m.Error))
		}
		t.Row(m.Node, cmp.Or(m.Zone, "-"), string(m.Role), m.State, m.Position, cmp.Or(strings.Join(notes, "; "), "-"))
	}
}
