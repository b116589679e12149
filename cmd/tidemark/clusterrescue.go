package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tidemark/internal/base/fault"
	"tidemark/internal/cluster/site"
	"tidemark/internal/daemon/streamrepair"
	"tidemark/internal/stream/natsd"
)

// rescueResult is the output of `cluster rescue`.
type rescueResult struct {
	*streamrepair.Rescue
	Done bool `json:"done"`
}

func newClusterRescue(c *cli) *cobra.Command {
	var data string
	var yes bool
	cmd := &cobra.Command{
		Use:   "rescue --data DIR",
		Short: "Make a site of one node, when most nodes are lost for good",
		Long: `Turns the folder of one stopped node into a site of one node. Use it only when a
majority of the nodes will never return: writes that only they had are lost.

The command shows how far this node has each directory, and which it has no copy
of, and asks before it changes anything. It deletes nothing: the node's NATS store
moves to DIR/nats/aside. It can be interrupted and repeated.

Afterwards start the node with its usual flags. It runs alone, and refuses the old
nodes. To grow again, start two empty nodes with new names, and restart it.`,
		Args: takes(0, 0),
	}
	cmd.RunE = c.action(func(ctx context.Context, _ []string) error {
		if data == "" {
			return fault.New(fault.Usage, "say with --data which folder the surviving node keeps its data in")
		}
		cfg := natsd.Config{Name: "rescue", Dir: site.Node{Data: data}.NATSDir(), Log: c.Logger(slog.LevelError)}
		if _, err := os.Stat(cfg.Dir); err != nil { // before the locks are created in it
			return fault.New(fault.NotFound, "--data %s is not the folder of a node that ran with --cluster-listen: %w", data, err)
		}
		release, err := LockAll(data)
		if err != nil {
			return err
		}
		defer release()
		return c.rescue(ctx, cfg, data, yes)
	})
	cmd.Flags().StringVar(&data, "data", "", "data `folder` of the surviving node")
	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask for confirmation")
	return cmd
}

func (c *cli) rescue(ctx context.Context, cfg natsd.Config, data string, yes bool) error {
	if err := natsd.Settle(cfg); err != nil {
		return err
	}
	if node, err := natsd.Rescued(cfg.Dir); err != nil {
		return err
	} else if node != "" {
		c.Infof("%s has been rescued already: start node %s with its usual flags", data, node)
		return c.Show(rescueResult{Done: true}, func(*Table) {})
	}
	plan, err := streamrepair.PlanRescue(ctx, cfg, data)
	if err != nil {
		return err
	}
	rows := func(t *Table) { rescueRows(t, plan) }
	if !yes {
		err := c.Show(rescueResult{Rescue: plan}, rows)
		if err == nil && !c.Confirm("Go on without the other nodes, for good?") {
			err = fault.New(fault.NotReady, "nothing was changed: --yes carries this plan out")
		}
		if err != nil {
			return errors.Join(err, plan.Discard())
		}
	}
	if err := plan.CarryOut(ctx); err != nil {
		return fmt.Errorf("the rescue is not complete, and the same command goes on with it: %w", err)
	}
	if yes {
		err = c.Show(rescueResult{plan, true}, rows)
	}
	c.Infof("done; the old NATS store is kept in %s. Now start node %s with its usual flags", plan.Kept, plan.Node)
	return err
}

func rescueRows(t *Table, plan *streamrepair.Rescue) {
	lost := cmp.Or(strings.Join(plan.LostNodes, ", "), "all other nodes, whose names this folder does not know")
	t.Line(fmt.Sprintf("Site %s goes on with node %s alone. Removed for good: %s.", plan.Site, plan.Node, lost))
	t.Gap()
	t.Row("DIRECTORY", "ROLE", "FROM", "UP TO", "WRITTEN", "LATER WRITES")
	for _, d := range plan.Directories {
		position, written, later := "", "", "none known"
		if d.Source != streamrepair.FromNothing {
			position, written = d.Position.String(), d.Time.Time().UTC().Format(time.RFC3339)
		}
		if d.Missing {
			later = "MISSING"
		}
		t.Row(d.Name, d.Role, d.Source, position, written, later)
	}
	t.Gap()
	for _, d := range plan.Directories {
		for _, note := range d.Notes {
			t.Line(d.Name + ": " + note)
		}
	}
	for _, warning := range plan.Warnings {
		t.Line(warning)
	}
	t.Line("Whatever the others did while this node was down or lagging is missing, and not listed: writes, directories, settings, removed peers.")
	t.Line("Replicas of these primaries stop following until `tidemark mirror resync`. One that has more shows a split brain.")
}
