package cli

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/feature/backup/repo"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/overview"
)

const scopeRestoreHelp = `

With --at the arguments are SCOPE [NEWPOOL], where SCOPE is POOL, POOL/TREE/... or
POOL/DIR. Each directory in it is restored from its latest backup up to that time, under
its old name or in NEWPOOL. Run the command again after any interruption: it skips what
it has restored, and never changes a directory that has other images. It ends with the
commands that create the directories' schedules again.

A directory fails if its backup is damaged or after a gap, unless --skip-damaged allows
an older one. If it has no whole backup at all, the exit code is 1 even then.`

// scopeRestore is `backup restore --at`.
type scopeRestore struct {
	admin.RestoreOptions
	at string
}

// addTo adds --at and its related flags to the command `backup restore`. With --at the command restores many
// directories as of a time, and without it one backup by its ID. addTo therefore also replaces the check of the
// arguments with a check that accepts either form, and rejects a mix of the two.
func (s *scopeRestore) addTo(cmd *cobra.Command) {
	f := cmd.Flags()
	byID := cmd.Args
	f.StringVar(&s.at, "at", "", "restore all directories of a scope as of this `moment`: latest, or a time")
	f.StringVar(&s.From, "from", "", "with --at: use only the backups that this `site` has made")
	f.BoolVar(&s.SkipDamaged, "skip-damaged", false, "with --at: accept older data in place of a damaged backup, or of the moments after a gap")
	f.BoolVar(&s.DryRun, "dry-run", false, "with --at: show the backups that would be restored, and change nothing")
	cmd.Long += scopeRestoreHelp
	cmd.Args = func(cmd *cobra.Command, args []string) (err error) {
		if !f.Changed("at") {
			if flag, ok := lists.Find([]string{"from", "skip-damaged", "dry-run"}, f.Changed); ok {
				return fmt.Errorf("--%s needs --at", flag)
			}
			if len(args) > 0 && isTree(args[len(args)-1]) {
				return fault.New(fault.Usage, "a backup holds one directory: to restore a tree, give --at latest in place of an ID")
			}
			return byID(cmd, args)
		}
		if flag, ok := lists.Find([]string{"image", "salvage"}, f.Changed); ok {
			return fmt.Errorf("--%s is about one backup: give its ID in place of --at", flag)
		}
		return s.parse(args)
	}
}

// parse sets the options of the restore from --at and from the arguments SCOPE [NEWPOOL]. SCOPE is the pool, the tree
// or the directory to restore. NEWPOOL is the pool to restore into, by default the pool of SCOPE.
func (s *scopeRestore) parse(args []string) (err error) {
	if s.Until, err = flagvalue.ParseBackupMoment(s.at); err != nil {
		return fmt.Errorf("--at %.80q: %w", s.at, err)
	}
	if len(args) < 1 || len(args) > 2 || repo.IsID(args[0]) {
		return fault.New(fault.Usage, "with --at, name a pool, a tree or a directory, and perhaps a new pool, but no ID")
	}

	scope, err := admin.ParsePoolScope(args[0])
	s.Scope = scope.DirectoryName
	s.Tree = scope.Tree
	s.Pool = scope.Pool
	s.From = strings.TrimSpace(s.From)
	if err != nil || len(args) == 1 {
		return err
	}

	pool, err := admin.ParsePool(args[1])
	s.Pool = pool.Pool
	return err
}

// run carries out `backup restore --at`: it chooses a backup for each selected directory, starts the restores, and
// shows their states. If wait is set, it waits for the restores to end before it shows them. A dry run starts nothing,
// and checks instead whether the site could carry the restores out.
func (s *scopeRestore) run(ctx context.Context, r repoClient, bandwidth uint64, wait bool) error {
	c := r.cli
	s.Repo = r.name
	s.Bandwidth = bandwidth
	s.Timeout = c.timeout
	restore, err := r.PlanRestore(ctx, s.RestoreOptions)
	if err != nil {
		return err
	}
	c.Warn(restore.Warnings...)

	err = restore.Start(ctx)
	running := len(restore.In(admin.RestoreRunning))
	mustWait := wait && running > 0 && !s.DryRun
	if err == nil && mustWait {
		bar := c.Progress()
		bar.Begin("restoring " + quantity.Count(running, "directory", "directories"))
		err = restore.Wait(ctx, bar.Update)
		bar.End()
	}
	if err == nil {
		err = c.Show(restore, func(t *term.Table) { restoreRows(t, restore) })
	}
	if len(restore.In(admin.RestoreRunning)) > 0 {
		c.Infof("the site goes on restoring: the same command with --wait follows that")
	}
	err = cmp.Or(err, restore.Err())
	if err != nil || !s.DryRun {
		return err
	}
	return checkRestoreFits(ctx, r, append(restore.In(admin.RestorePlanned), restore.In(admin.RestoreRunning)...))
}

// checkRestoreFits fails if the site lacks the space, the quorum or the nodes for the planned restores. Only a dry run
// calls it: a real run is not refused, so that it restores what fits.
func checkRestoreFits(ctx context.Context, r repoClient, planned []*admin.DirectoryRestore) error {
	ctx, cancel := context.WithTimeout(ctx, r.cli.timeout)
	defer cancel()
	site, err := api.SiteInfo.Call(ctx, r.Client, api.Nothing{})
	if err != nil {
		return err
	}
	b, err := r.Connect()
	if err != nil {
		return err
	}
	disks := overview.FetchReports(ctx, b.Conn(), site.Instances, false).Disks // false asks for full reports
	if err := checkRoom(planned, disks); err != nil {
		return err
	}
	if len(planned) == 0 || b.Conn().ConnectedClusterName() == "" {
		return nil
	}

	// A cluster also needs a quorum, and enough nodes for the journals of the restores that have not started.
	if site.NoQuorum {
		return fault.New(fault.NoQuorum, "this site has no quorum, so it can restore nothing: see `%s`", hints.Command("status"))
	}
	if !slices.ContainsFunc(planned, func(d *admin.DirectoryRestore) bool { return d.State == admin.RestorePlanned }) {
		return nil
	}
	// The nodes that have reported a disk count as the running ones. A failure of this query does not fail the dry run.
	if lacks, _ := b.LacksServer(ctx, len(disks)); lacks {
		return fault.New(fault.NotReady, "this cluster cannot create a journal: start the node that is away, or replace it")
	}
	return checkNodesHaveRoom(disks)
}

// checkNodesHaveRoom fails if full disks leave a cluster too few nodes for a new journal. disks holds the disk of each
// node, by the node's name.
func checkNodesHaveRoom(disks map[string]api.Disk) error {
	const copies = 3 // the fewest of a replicated journal
	hasRoom := func(node string) bool { return disks[node].FreeBytes > disks[node].ReserveBytes }
	full := slices.DeleteFunc(slices.Sorted(maps.Keys(disks)), hasRoom)
	if len(full) > 0 && len(disks)-len(full) < copies {
		return fault.New(fault.NoSpace, "a new journal needs %d nodes with room, and the disk of %s is full: see `%s`", copies, full[0], hints.Command("df"))
	}
	return nil
}

// checkRoom fails if the planned restores need more space than the site's disks have together.
func checkRoom(planned []*admin.DirectoryRestore, disks map[string]api.Disk) error {
	var needed, room uint64
	for _, d := range planned {
		needed += max(d.BytesToAdd(), 1) // an empty directory needs space too
	}
	for _, d := range disks {
		kept := d.ReserveBytes * 3 / 2 // background work stops at this much free space
		room += d.FreeBytes - min(d.FreeBytes, kept)
	}
	if len(disks) > 0 && needed > room {
		return fault.New(fault.NoSpace, "the data to restore take up to %s, and this site has room for %s: free space, or restore fewer directories",
			quantity.Size(needed), quantity.Size(room))
	}
	return nil
}

// notedAgeMin is the age from which the row of a restore says how old its backup is.
const notedAgeMin = 10 * time.Minute

// restoreNotes returns the NOTES cell for a backup that is being restored, and adds the backup's age if the backup is
// old. The age matters because no backup records that its directory was removed later. An old backup may therefore
// bring back a directory that was removed on purpose.
func restoreNotes(b api.Backup) string {
	notes := backupNotes(b)
	if age := time.Since(b.Time.Time()); age >= notedAgeMin {
		return strings.TrimPrefix(notes+"; "+quantity.Age(age.Seconds())+" old", "; ")
	}
	return notes
}

// restoreRows prints the table of `backup restore --at`: a row for each directory that is restored or left out, then
// the errors of the failed restores, and then the commands that create the directories' schedules again.
func restoreRows(t *term.Table, r *admin.Restore) {
	t.Row("DIRECTORY", "STATE", "BACKUP", "TIME", "DATA", "SITE", "NOTES")
	for _, d := range r.Directories {
		b := d.Backup.Backup
		state := strings.ReplaceAll(string(d.State), "_", " ")
		t.Row(d.Directory, state, b.ID, b.Time.Time().Format(time.RFC3339), quantity.Size(b.Bytes), b.Site, restoreNotes(b))
	}
	for _, out := range r.LeftOut {
		t.Row(cmp.Or(out.Directory, "(unknown)"), "left out", out.Damaged, "", "", "", out.Reason)
	}
	for _, d := range r.In(admin.RestoreFailed) {
		t.Gap()
		t.Message(prose.Sprintf("%s: %s", d.Directory, term.OneLine(d.Error)))
	}
	if len(r.Schedules) > 0 {
		t.Gap()
		t.Line("The directories had schedules. Once they are restored, create those again:")
	}
	for _, command := range r.Schedules {
		t.Line("  " + command)
	}
}
