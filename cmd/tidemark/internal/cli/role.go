package cli

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
)

// roleChangesMax bounds the concurrent role changes in a pool.
const roleChangesMax = 10

// leftOutShown bounds the directories that a warning after such changes names.
const leftOutShown = 20

// roleChange is the result of promoting or demoting one directory.
type roleChange struct {
	api.Directory
	// Code is the error code of a failure. The directory's Error field then has the message.
	Code fault.Code  `json:"code,omitempty"`
	Lost *admin.Loss `json:"lost,omitempty"` // by a forced promotion
	// Notes are remarks for the operator.
	Notes []prose.Text `json:"notes,omitempty"`

	noSuccessor bool // no other site can promote the demoted directory
}

// roleCommand holds the differences between promote and demote.
type roleCommand struct {
	role   events.Role // the new role
	done   string
	change func(ctx context.Context, s *admin.Client, name events.DirectoryName) (roleChange, error)
	// notes returns remarks for the operator after the change. It may be nil.
	notes func(ctx context.Context, s *admin.Client, d api.Directory) []prose.Text
}

func newMirrorPromote(c *cli) *cobra.Command {
	var force bool
	var keep string
	cmd := &cobra.Command{
		Use: "promote POOL[/DIR]", Short: "Make this site the primary of a directory, or of all that it follows of a pool", Args: takes(1, 1),
		Long: `Promote makes this site the primary of a directory. It refuses while another site is
primary or has changes that have not arrived here, and if the replica is known to differ
from another copy. With --force it promotes anyway, and prints what is lost.

POOL alone means every replica of the pool. POOL/ means only the pool's root
directory, which holds the images named POOL/IMAGE. POOL/TREE/... is a tree.

"tidemark failover" demotes and promotes in one command, and checks both sites first.`,
	}
	cmd.Flags().BoolVar(&force, "force", false, "promote even if the present primary is not demoted; writes that only it has will be missing here")
	cmd.Flags().StringVar(&keep, "keep", "", "the `site` that is to be primary: any other site refuses the command, and nothing changes if it is primary already")
	cmd.RunE = c.changeRoles(&roleCommand{
		role: events.Master, done: "promoted",
		change: func(ctx context.Context, s *admin.Client, name events.DirectoryName) (roleChange, error) {
			if keep != "" {
				d, err := s.ResolveAtSite(ctx, name, keep)
				if err != nil {
					return roleChange{Directory: d}, err
				}
				if d.Role == events.Master && s.Replacement(ctx, d) == nil { // this site is primary already
					return roleChange{Directory: d}, nil
				}
			}

			// A certain loss is printed before the promotion, and a doubtful one only once the promotion has succeeded.
			var lost *admin.Loss
			notes, err := c.checkCopy(ctx, s, name, force)
			if err != nil {
				return roleChange{}, err
			}
			if force {
				lost = s.PromotionLoss(ctx, name)
			}
			if lost != nil && !lost.Doubtful {
				c.InfoAbout(name, "%s", lost)
			}
			d, err := s.Promote(ctx, name, force)
			if lost != nil && lost.Doubtful && err == nil {
				c.InfoAbout(name, "%s", lost)
			}
			if err != nil {
				notes = nil
			}
			return roleChange{Directory: d, Lost: lost, Notes: lists.Map(notes, prose.Plain)}, err
		},
		notes: localImageNotes,
	})
	return cmd
}

// checkCopy refuses to promote a replica that is known to differ from another copy, unless this site only takes back
// what it has given up. With force it returns a note on that instead, and one on what the promotion of an ended replica
// does to its images, because a script is not asked about that.
func (c *cli) checkCopy(ctx context.Context, s *admin.Client, name events.DirectoryName, force bool) (notes []string, _ error) {
	host := s.Host
	if force { // a note must not use up the promotion's time
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, c.timeouts.Details)
		defer cancel()
		host = s.HostOnce
	}
	d, err := s.Resolve(ctx, name)
	if err != nil && !force {
		return nil, err
	}
	if err != nil || d.Role == events.Master {
		return nil, nil // the promotion reports the error
	}
	status, err := api.DirectoryStatus.Call(ctx, host(d), api.Nothing{}) // heldBackLoss assumes the worst without it
	switch text := overview.DifferenceText(&status); {
	case err != nil && !force:
		return nil, fault.New(fault.Busy, "%show far its copy here has come is unknown, and whether it differs from another: %s",
			prose.Subject(name.String()), err)
	case err != nil:
		notes = append(notes, "its host did not say whether its copy is known to differ from another")
	case text == "":
	case force:
		notes = append(notes, text)
	case !demotedHere(ctx, s, status):
		return nil, fault.New(fault.Corrupt, "%s%s; settle that first, as `%s` says, or promote with --force",
			prose.Subject(name.String()), text, hints.Command("status"))
	}
	if force && d.Ended != nil {
		if loss := heldBackLoss(d, status); loss != "" {
			notes = append(notes, loss)
		}
	}
	return notes, nil
}

// demotedHere reports whether a replica's history ends with this site's own demotion.
func demotedHere(ctx context.Context, s *admin.Client, status api.Status) bool {
	site, err := api.SiteInfo.Call(ctx, s, api.Nothing{})
	return err == nil && status.Demoted && status.Tag.Site() == site.Number
}

// changeRoles returns the run function of `mirror promote` or `mirror demote`, as v describes it. That function changes
// the role of one directory, or of each directory in a pool or a tree that does not have the new role yet.
func (c *cli) changeRoles(v *roleCommand) func(*cobra.Command, []string) error {
	return c.request(named(admin.ParsePoolScope, func(ctx context.Context, s *admin.Client, scope admin.Scope, _ []string) error {
		if scope.Tree {
			return c.changeTreeRoles(ctx, s, v, scope)
		}
		change, err := c.changeRole(ctx, s, v, scope.DirectoryName)
		if err != nil {
			return err
		}
		return c.Show(change, func(t *term.Table) { directoryRows(t, change.Directory) })
	}))
}

// changeTreeRoles promotes or demotes, as v says, each directory in a pool or a tree that does not have the new role
// yet. It changes several directories at a time, and prints the results. It continues after a failure, and returns an
// error that counts the failures and wraps the first.
func (c *cli) changeTreeRoles(ctx context.Context, s *admin.Client, v *roleCommand, scope admin.Scope) error {
	all, err := api.DirectoryList.Call(ctx, s, api.PoolFilter{Pool: scope.Pool})
	if err != nil {
		return err
	}
	all = slices.DeleteFunc(all, func(d api.Directory) bool { return !scope.Has(events.DirectoryName{Pool: d.Pool, Path: d.Path}) })
	if len(all) == 0 && scope.Path != "/" { // scripts rely on success for an empty pool
		return fault.New(fault.NotFound, "%s matches no directory at this site", scope)
	}

	// A primary that another site has replaced needs the promotion again, although it has the role.
	var replaced map[events.DirectoryID]bool
	if v.role == events.Master {
		replaced = s.ReplacedAmong(ctx, all)
	}
	needsNoChange := func(d api.Directory) bool { return d.Role == v.role && !replaced[d.ID] }
	dirs := c.withoutEnded(slices.DeleteFunc(slices.Clone(all), needsNoChange))

	changes := make([]roleChange, len(dirs))
	errs := make([]error, len(dirs))
	slots := make(chan struct{}, roleChangesMax)
	var changing sync.WaitGroup
	for i, d := range dirs {
		slots <- struct{}{}
		changing.Go(func() {
			defer func() { <-slots }()
			change, err := c.changeRole(ctx, s, v, events.DirectoryName{Pool: d.Pool, Path: d.Path})
			if err != nil {
				change.Directory = d
				change.Code = fault.CodeOf(err)
				change.Error = term.OneLine(prose.Of(err))
			}
			changes[i] = change
			errs[i] = err
		})
	}
	changing.Wait()

	if err := c.Show(term.List(changes), func(t *term.Table) { roleRows(t, changes) }); err != nil {
		return err
	}
	err = c.reportTreeRoles(v, scope, errs)
	if v.role == events.Slave {
		c.Warn(withoutSuccessor(scope, changes)...)
		return err
	}

	// After a promotion, warn of the directories that only the peers have.
	ctx, cancel := context.WithTimeout(ctx, c.timeouts.Details)
	defer cancel()
	available, listErr := api.MirrorAvailable.Call(ctx, s, api.PoolFilter{Pool: scope.Pool})
	c.Warn(notPromoted(scope, all, available, listErr == nil)...)
	return err
}

// withoutEnded returns dirs without the ended replicas, whose primary has removed the directory, and prints a note that
// names them. Promoting such a replica would bring a removed directory back, so the user has to name it explicitly.
func (c *cli) withoutEnded(dirs []api.Directory) (living []api.Directory) {
	var ended []string
	for _, d := range dirs {
		if d.Ended == nil {
			living = append(living, d)
		} else {
			ended = append(ended, d.Name)
		}
	}
	if ended != nil {
		c.Infof("note: ended replicas are left out: %s. To revive one, see `%s`",
			overview.Some(ended, leftOutShown), hints.Command("mirror", "status", hints.Directory(ended[0])))
	}
	return living
}

// withoutSuccessor warns of the demoted directories that no other site can promote.
func withoutSuccessor(scope admin.Scope, changes []roleChange) []string {
	var names []string
	for _, change := range changes {
		if change.noSuccessor {
			names = append(names, change.Name)
		}
	}
	if names == nil {
		return nil
	}
	return []string{fmt.Sprintf("PRIMARY NOWHERE, and no other site has a replica to promote: %s. Run `%s` at the site that is to take over: it copies them first",
		overview.Some(names, leftOutShown), prose.Words("failover", scope.String()))}
}

// notPromoted returns warnings about the directories in a scope that are still not primary here after `mirror promote`,
// because this site has no replica of them or because no site is their primary. here lists this site's directories, and
// peers lists those of the other sites. complete is false if the other sites' directories could not be listed.
func notPromoted(scope admin.Scope, here []api.Directory, peers api.Available, complete bool) (warnings []prose.Text) {
	bySite := map[string][]string{} // by their primary site, or "" for none
	for _, row := range peers.Directories {
		if row.Directory == "" { // the row is about a peer that does not answer
			complete = false
		}
		name, err := admin.ParseDirectory(row.Directory)
		if err != nil || !scope.Has(name) {
			continue
		}
		isHere := slices.ContainsFunc(here, func(d api.Directory) bool { return d.Path == name.Path && d.Ended == nil })
		if row.Site == "" || !isHere {
			bySite[row.Site] = append(bySite[row.Site], row.Directory)
		}
	}

	for _, site := range slices.Sorted(maps.Keys(bySite)) {
		state := "ONLY AT SITE " + site
		if site == "" {
			state = "PRIMARY NOWHERE"
		}
		warnings = append(warnings, prose.Sprintf("%s: %s. `%s` moves what is left",
			state, overview.Some(bySite[site], leftOutShown), hints.Command("failover", scope.String())))
	}
	if !complete {
		warnings = append(warnings, "a peer does not answer: directories that only it has are not promoted, and cannot be listed")
	}
	return warnings
}

// changeRole promotes or demotes one directory, as v says, and prints the notes for the operator about that change.
func (c *cli) changeRole(ctx context.Context, s *admin.Client, v *roleCommand, name events.DirectoryName) (roleChange, error) {
	change, err := v.change(ctx, s, name)
	if err == nil && v.notes != nil {
		change.Notes = append(change.Notes, v.notes(ctx, s, change.Directory)...)
	}
	for _, note := range change.Notes {
		c.Infof("note: %s: %s", name, note)
	}
	return change, err
}

func roleRows(t *term.Table, changes []roleChange) {
	dirs := lists.Map(changes, func(change roleChange) api.Directory { return change.Directory })
	directoryRows(t, dirs...)
}

// reportTreeRoles prints how many directories of a pool or a tree were promoted or demoted. errs has an element for
// each directory, which is nil for a success. If any failed, reportTreeRoles returns an error with the failures' common
// code, or with fault.Internal if their codes differ.
func (c *cli) reportTreeRoles(v *roleCommand, scope admin.Scope, errs []error) error {
	var first error
	failed := 0
	code := fault.Code("")
	for _, err := range errs {
		if err == nil {
			continue
		}
		failed++
		if failed == 1 {
			first = err
			code = fault.CodeOf(err)
		}
		if fault.CodeOf(err) != code {
			code = fault.Internal
		}
	}

	where := scope.String()
	if scope.Path == "/" {
		where = "pool " + scope.Pool
	}
	total := quantity.Count(len(errs), "directory", "directories")
	c.Infof("%s %d of %s of %s", v.done, len(errs)-failed, total, where)
	if failed == 0 {
		return nil
	}
	return fault.New(code, "%d of %s of %s were not %s; the first: %w", failed, total, where, v.done, first)
}

func newMirrorDemote(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use: "demote POOL[/DIR]", Short: "Turn a primary into a replica, so that another site can be promoted", Args: takes(1, 1),
		Long: `Demote makes the directory read-only at this site and disconnects its NBD clients. It
lists those clients and the replicas that do not have all writes yet, and tells you if
the directory has no replica. "mirror promote" undoes a demotion.

POOL alone means every directory of the pool that is primary here. POOL/ means only
the pool's root directory, which holds the images named POOL/IMAGE. POOL/TREE/... is a tree.

"tidemark failover" demotes and promotes in one command, and checks both sites first.`,
	}
	cmd.RunE = c.changeRoles(&roleCommand{
		role: events.Slave, done: "demoted",
		change: func(ctx context.Context, s *admin.Client, name events.DirectoryName) (roleChange, error) {
			// The impact is queried first, because the demotion closes the copy briefly.
			var impact admin.Impact
			if d, err := s.Resolve(ctx, name); err == nil && d.Role == events.Master {
				impact = s.DemotionImpact(ctx, d)
				impact.Notes = append(impact.Notes, localImageNotes(ctx, s, d)...)
			}
			d, err := api.MirrorDemote.Call(ctx, s, name)
			if err != nil {
				return roleChange{}, err
			}
			if d.Error == "" { // otherwise the copy needs the operator, as its error explains
				d, err = s.AwaitRole(ctx, name, d, events.Slave)
			}
			return roleChange{Directory: d, Notes: impact.Notes, noSuccessor: impact.NoSuccessor}, err
		},
		notes: func(ctx context.Context, s *admin.Client, d api.Directory) []prose.Text {
			return s.LaggingSites(ctx, d)
		},
	})
	return cmd
}

func newMirrorResync(c *cli) *cobra.Command {
	var keepRefused bool
	var keep, from string
	var only []string
	var cmd *cobra.Command
	cmd = &cobra.Command{
		Use: "resync POOL/DIR", Short: "Discard this site's changes and follow the primary again", Args: takes(1, 1),
		Long: `Makes this site's copy of a directory equal to the primary's, and discards
changes that only this site has. Only differences are copied, and the old copy
stays readable until that is done. The resync runs in the background and
survives restarts; 'tidemark mirror status' shows its progress.

With --keep SITE, the command refuses unless SITE is another site and is primary. If
the directory is primary here too, the command demotes it first. If this site's copy
cannot be opened, SITE may also be a demoted site.

A replica belongs to the directory that it first followed. --from SITE switches
it to SITE's directory of this name, even an unrelated one, and implies
--keep-refused. If the directory is primary here, give --keep SITE too.`,
		RunE: c.requestDirectory(func(ctx context.Context, s *admin.Client, name events.DirectoryName) error {
			if cmd.Flags().Changed("only") && (from == "" || !isListed(only, name.String())) {
				return fault.New(fault.Usage, "--only needs --from, and must name the directory")
			}
			if keep != "" {
				if err := s.YieldTo(ctx, name, keep, from == keep); err != nil {
					return err
				}
			}
			impliedByFrom := from != "" && !cmd.Flags().Changed("keep-refused")
			d, err := api.MirrorResync.Call(ctx, s, api.Resync{DirectoryName: name, KeepRefused: keepRefused || impliedByFrom, From: from})
			if err != nil {
				return err
			}
			return c.Show(d, func(t *term.Table) { directoryRows(t, d) })
		}),
	}
	cmd.Flags().BoolVar(&keepRefused, "keep-refused", false, "keep the discarded changes as images named NAME.conflict-…")
	cmd.Flags().StringVar(&keep, "keep", "", "the `site` whose content is kept; that site refuses the command")
	cmd.Flags().StringVar(&from, "from", "", "the `site` to follow from now on, even if its directory is unrelated")
	cmd.Flags().StringSliceVar(&only, "only", nil, "with --from: take only these `directories` of the tree, as POOL/DIR with commas between")
	return cmd
}
