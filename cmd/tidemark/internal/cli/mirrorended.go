package cli

import (
	"context"
	"slices"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/overview"
)

func newMirrorKeep(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "keep POOL/DIR", Short: "Keep the replica of a directory that its primary has removed", Args: takes(1, 1),
		Long: `Keeps the copy of a directory that its primary has removed, and ends the warning
about it. The copy stays listed, and can be read and cloned, until 'tidemark mirror
remove --ended' deletes it. It is renamed if a new directory needs its name.

POOL/DIR/... keeps all ended replicas at and below a path.`,
		RunE: c.request(named(admin.ParseScope, func(ctx context.Context, s *admin.Client, scope admin.Scope, _ []string) error {
			return c.eachEnded(ctx, s, scope, "kept", func(name events.DirectoryName) error { return api.MirrorKeep.Do(ctx, s, name) })
		})),
	}
}

// endedIn lists the ended replicas of a scope. A tree leaves out those that an operator has chosen to keep.
func endedIn(ctx context.Context, s *admin.Client, scope admin.Scope) ([]api.Directory, error) {
	all, err := s.DirectoriesIn(ctx, scope)
	return slices.DeleteFunc(all, func(d api.Directory) bool { return d.Ended == nil || (scope.Tree && d.Ended.Kept) }), err
}

// eachEnded calls do for the ended replicas of a scope, and prints them after the word done.
func (c *cli) eachEnded(ctx context.Context, s *admin.Client, scope admin.Scope, done string, do func(events.DirectoryName) error) error {
	all, err := endedIn(ctx, s, scope)
	if err != nil {
		return err
	}
	if len(all) == 0 {
		return fault.New(fault.NotFound, "%s matches no ended replica that awaits a choice: see `%s`",
			scope, hints.Command("mirror", "status", scope.Pool))
	}
	var names []string
	for _, d := range all {
		if err := do(events.DirectoryName{Pool: d.Pool, Path: d.Path}); err != nil {
			return err
		}
		names = append(names, d.Name)
	}
	return c.Show(map[string][]string{done: names}, func(t *term.Table) {
		for _, name := range names {
			t.Row(done + " " + name)
		}
	})
}

// endedLosses says what `mirror remove --ended` deletes.
func endedLosses(ctx context.Context, in invocation, scope admin.Scope) (losses []string, _ error) {
	all, err := endedIn(ctx, in.site, scope)
	for _, d := range all {
		losses = append(losses, d.Name+": "+overview.EndText(*d.Ended)+", so this may be its last copy")
	}
	return losses, err
}

// exclusionNote describes what an operator has left out of followed trees, in the form of a cause.
func exclusionNote(names []string) overview.Cause {
	first, _ := admin.ParseScope(names[0]) // policy has checked the name
	return overview.Cause{
		Condition: "excluded", Rank: condition.Noted, What: overview.Some(names, 1),
		Message: "not mirrored here, even if it is created again",
		Advice:  "see what the peers have, and how to add it:",
		Command: hints.Command("mirror", "available", first.Pool),
	}
}

// exclusionRow prints a note that names every directory and tree that is excluded from mirroring, if there are any.
func (s siteStatus) exclusionRow(t *term.Table) {
	if len(s.Excluded) > 0 {
		t.Message("NOTE  excluded from mirroring here, until `mirror add`: " + overview.Some(s.Excluded, len(s.Excluded)))
		t.Gap()
	}
}
