package cli

import (
	"context"
	"slices"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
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

// endedIn lists the ended replicas in a scope, which are those whose primary has removed the directory. If the scope is
// a tree, it leaves out the replicas that an operator has kept with `mirror keep`.
func endedIn(ctx context.Context, s *admin.Client, scope admin.Scope) ([]api.Directory, error) {
	all, err := s.DirectoriesIn(ctx, scope)
	return slices.DeleteFunc(all, func(d api.Directory) bool { return d.Ended == nil || (scope.Tree && d.Ended.Kept) }), err
}

// eachEnded calls do for each replica in a scope whose primary has removed the directory, as [endedIn] selects them. It
// then prints each replica's name after the text in done, such as "kept". It stops at the first error, and fails if the
// scope has no such replica.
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
func endedLosses(ctx context.Context, in invocation, scope admin.Scope) (losses []prose.Text, _ error) {
	all, err := endedIn(ctx, in.site, scope)
	for _, d := range all {
		losses = append(losses, prose.Sprintf("%s: %s, so this may be its last copy", d.Name, overview.EndText(*d.Ended)))
	}
	return losses, err
}

// exclusionNote returns a note for `status` about the named directories and trees, which an operator has excluded from
// mirroring with `mirror remove`. The note has the form in which `status` lists the causes of problems. names must not
// be empty.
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
