package cli

import (
	"cmp"
	"context"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
)

const alsoNewHelp = `With --also-new, a tree's settings also become its defaults at this site. Each directory
that is created, cloned or mirrored there later starts with them, except for drills.
'tidemark mirror defaults' lists and removes them.`

// storeDefaults stores the settings of `mirror set --also-new` as the defaults of a tree of directories. Each directory
// that this site gets in that tree later starts with them. The tree's existing directories are changed separately.
func storeDefaults(ctx context.Context, r *treeRun) error {
	if r.flags.Changed("synchronous") || r.flags.Changed("when-away") {
		return fault.New(fault.Usage, "--also-new cannot be combined with --synchronous or --when-away: a new directory has no replica yet that could confirm its flushes")
	}
	request := requestedSettings(r.flags, r.scope.DirectoryName)
	if err := checkSettings(request); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, r.timeout)
	defer cancel()
	return api.MirrorDefaultsSet.Do(ctx, r.site, request)
}

// treeDefaults is the output for one tree, with the names and units of [api.Following]. Nil fields are not set.
type treeDefaults struct {
	Tree        string   `json:"tree"`
	Delay       *float64 `json:"delay_seconds,omitempty"`
	TargetRPO   *float64 `json:"target_rpo_seconds,omitempty"`
	Limit       *uint64  `json:"limit,omitempty"`
	Retain      *float64 `json:"retain_seconds,omitempty"`
	KeepRemoved *float64 `json:"keep_removed_seconds,omitempty"`
	AutoResync  *bool    `json:"auto_resync,omitempty"`
}

// ifSet converts an optional value, and returns zero if there is none.
func ifSet[T, R any](value *T, convert func(T) R) (r R) {
	if value != nil {
		r = convert(*value)
	}
	return r
}

// showDefaults prints, for `mirror defaults list`, the replica settings with which the new directories of each tree
// start.
func (c *cli) showDefaults(all []api.MirrorSettings) error {
	seconds := func(d time.Duration) *float64 { return new(d.Seconds()) }
	trees := lists.Map(all, func(d api.MirrorSettings) treeDefaults {
		return treeDefaults{
			Tree:        api.TreeName(d.DirectoryName),
			Delay:       ifSet(d.Delay, seconds),
			TargetRPO:   ifSet(d.TargetRPO, seconds),
			Limit:       d.Limit,
			Retain:      ifSet(d.Retain, seconds),
			KeepRemoved: ifSet(d.KeepRemoved, seconds),
			AutoResync:  d.AutoResync,
		}
	})

	// A cell is empty if the tree does not set it, and "off" if the tree sets it to zero.
	span := func(s float64) string { return cmp.Or(settingText(s), "off") }
	rate := func(limit uint64) string { return cmp.Or(limitRateText(api.Following{Limit: limit}), "off") }
	return c.Show(term.List(trees), func(t *term.Table) {
		t.Row("TREE", "DELAY", "TARGET RPO", "LIMIT", "RETAIN", "KEEP REMOVED", "AUTO RESYNC")
		for _, d := range trees {
			t.Row(d.Tree, ifSet(d.Delay, span), ifSet(d.TargetRPO, span), ifSet(d.Limit, rate),
				ifSet(d.Retain, span), ifSet(d.KeepRemoved, span), ifSet(d.AutoResync, yesNo))
		}
	})
}

func newMirrorDefaults(c *cli) *cobra.Command {
	return group("defaults", "List and remove the settings that new directories get",
		&cobra.Command{
			Use: "list [POOL]", Short: "List the settings that new directories get", Args: takes(0, 1),
			Long: `Lists what 'tidemark mirror set --also-new' has stored at this site. A new directory
gets each setting from the innermost of its trees that has it.`,
			RunE: c.request(func(ctx context.Context, s *admin.Client, args []string) error {
				scope, err := admin.ParseFilter(args)
				if err != nil {
					return err
				}
				all, err := api.MirrorDefaultsList.Call(ctx, s, api.PoolFilter{Pool: scope.Pool})
				if err != nil {
					return err
				}
				return c.showDefaults(all)
			}),
		},
		&cobra.Command{
			Use: "remove POOL[/TREE/...]", Short: "Remove the settings that a tree's new directories get", Args: takes(1, 1),
			Long: `Removes the defaults of one tree. Existing directories keep their settings, and the
trees within it keep their own defaults.`,
			RunE: c.request(named(admin.ParsePoolScope, func(ctx context.Context, s *admin.Client, tree admin.Scope, _ []string) error {
				if err := api.MirrorDefaultsRemove.Do(ctx, s, tree.DirectoryName); err != nil {
					return err
				}
				return c.ShowDone("removed_defaults", api.TreeName(tree.DirectoryName))
			})),
		},
	)
}
