package cli

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/server"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/daemon/streamrepair"
	"tidemark/internal/proto/hints"
	"tidemark/internal/stream/natsd"
)

// repairResult is the output of `mend`.
type repairResult struct {
	Restored []string     `json:"restored"`
	Lost     []prose.Text `json:"lost"`
	Done     bool         `json:"done"`
}

func newMend(c *cli) *cobra.Command {
	var data string
	cmd := &cobra.Command{
		Use:   "mend --data DIR",
		Short: "Rebuild a site's damaged or missing streams",
		Long: `Repairs a site that does not start because streams are damaged or missing. Stop
the site, and run this on the host that embeds NATS.

The command shows what it can rebuild and what is lost, and asks before it changes
anything. The site keeps its identity, and each directory becomes primary or replica
according to the last tag in its history. A primary copy that has lost its metadata is
rebuilt from its journal, if that is complete. Nothing is deleted: old streams move to
DIR/nats/aside, and an old copy stays beside the new one.`,
		Args: takes(0, 0),
	}
	cmd.RunE = c.action(func(ctx context.Context, _ []string) error {
		if data == "" {
			return fault.New(fault.Usage, "say with --data which folder the site keeps its data in")
		}
		if _, err := os.Stat(data); err != nil {
			return fault.New(fault.NotFound, "--data: %w", err)
		}
		release, err := server.LockAll(data)
		if err != nil {
			return err
		}
		defer release()
		return c.repairStreams(ctx, data, c.yes)
	})
	cmd.Flags().StringVar(&data, "data", "", "data `folder` of the site")
	c.planFlag(cmd)
	return cmd
}

// repairStreams rebuilds the damaged or missing NATS streams of a stopped site, whose data folder is data. It plans the
// repair, prints what can be restored and what is lost, and executes the plan if yes is set or the user confirms. It
// refuses the folder of a cluster's node.
func (c *cli) repairStreams(ctx context.Context, data string, yes bool) error {
	cfg := natsd.Config{Name: "mend", Dir: filepath.Join(data, "nats"), Log: c.Logger(slog.LevelError)}
	clustered, err := natsd.Clustered(cfg.Dir)
	if err != nil {
		return err
	}
	if clustered {
		return fault.New(fault.NotReady, "%s is the folder of a node of a cluster, whose streams the other nodes have too. While most of them run, start a new node with an empty --data, "+
			"then `tidemark cluster remove` this one. If most are lost for good, `%s` makes a site of this folder", data, hints.Command("cluster", "rescue", "--data", data))
	}

	plan, err := streamrepair.PlanRepair(ctx, cfg, data)
	if err != nil {
		return err
	}
	result := repairResult{Restored: term.List(plan.Restored), Lost: term.List(plan.Lost)}
	if plan.Empty() {
		if len(plan.Lost) == 0 {
			c.Infof("nothing is damaged or missing")
		}
		return c.showRepair(result)
	}
	if !yes {
		if err := c.showRepair(result); err != nil {
			return err
		}
		if !c.Ask(ctx, "Rebuild the streams?") {
			return fault.New(fault.NotReady, "nothing was changed: --yes rebuilds the streams")
		}
	}

	if err := plan.Execute(ctx, cfg); err != nil {
		return fmt.Errorf("rebuild streams: %w", err)
	}
	result.Done = true
	c.Infof("done; what was replaced is kept in folders called aside")
	if !yes { // the plan was shown before the question
		return nil
	}
	return c.showRepair(result)
}

func (c *cli) showRepair(m repairResult) error {
	return c.Show(m, func(t *term.Table) {
		for _, line := range m.Restored {
			t.Row("restored:", line)
		}
		for _, line := range m.Lost {
			t.Row("lost:", line)
		}
	})
}
