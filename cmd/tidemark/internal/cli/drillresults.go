package cli

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
)

func newDrillList(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List each plan's last drill, and the clones of drills", Args: takes(0, 0),
		RunE: c.request(func(ctx context.Context, s *admin.Client, _ []string) error {
			site, err := api.SiteInfo.Call(ctx, s, api.Nothing{})
			if err != nil {
				return err
			}
			return c.Show(term.List(site.Drills), func(t *term.Table) { planDrillRows(t, site.Drills) })
		}),
	}
}

func newDrillForget(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "forget PLAN", Short: "Forget the drills of a retired plan, and remove their clones", Args: takes(1, 1),
		Long: `Drops the last result of a plan, so that it no longer counts as failed or overdue, and
removes the clones that its drills have left, even if guests use them. PLAN is the name
that 'tidemark drill list' shows. It needs an operator's key.`,
		RunE: c.request(func(ctx context.Context, s *admin.Client, args []string) error {
			known, err := s.PlanDrills(ctx, args[0])
			if err != nil {
				return err
			}
			if known.Plan == "" {
				return fault.New(fault.NotFound, "the site knows no drill of a plan %.100q: see `%s`", args[0], hints.Command("drill", "list"))
			}
			// A plan stays listed while it has clones, so an interrupted command can be repeated.
			if err := api.DrillForget.Do(ctx, s, api.DrillForgetRequest{Plan: known.Plan}); err != nil {
				return err
			}
			if known.Clones, err = s.RemoveDrillClones(ctx, known.Plan); err != nil {
				return err
			}
			known.Clones = term.List(known.Clones)
			return c.Show(known, func(t *term.Table) {
				t.Row("forgot " + known.Plan)
				for _, d := range known.Clones {
					t.Row("removed " + d.Name)
				}
			})
		}),
	}
}

// drillCloneLosses is the [lossFunc] of `drill forget`.
func drillCloneLosses(ctx context.Context, in invocation) ([]prose.Text, error) {
	known, err := in.site.PlanDrills(ctx, in.args[0])
	return lists.Map(known.Clones, func(d api.Directory) prose.Text {
		return prose.Sprintf("%s: what was written to this clone is lost", d.Name)
	}), err
}

// planDrillRows lists the last drill of each recovery plan, and then the cloned directories that those plans' drills
// have left.
func planDrillRows(t *term.Table, plans []api.PlanDrills) {
	t.Row("PLAN", "LAST DRILL", "LAST PASSED", "OUTCOME")
	for _, p := range plans {
		passed, outcome := "never", prose.Text("")
		if p.LastPassed != 0 {
			passed = p.LastPassed.Time().Format(time.RFC3339)
		}
		if p.Last != nil {
			outcome = prose.Read(overview.DrillOutcome(*p.Last))
		}
		t.Row(p.Plan, overview.DrillSummary(p), passed, outcome)
	}
	if clones := (api.Site{Drills: plans}).DrillClones(); len(clones) > 0 {
		t.Gap()
		t.Row("CLONE", "PLAN", "SINCE", "STATE", "ERROR")
		for _, d := range clones {
			t.Row(d.Name, d.ClonedFrom.DrillPlan(), drillSince(d), overview.MappingName(d.State), d.Error)
		}
	}
}
